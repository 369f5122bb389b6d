"""The native pass of minibatches against plain PyTorch, its fallbacks, and its cost in the simulator."""

from dataclasses import dataclass, fields
from functools import cache

import pytest
import torch
from composed import setup
from torch.utils._python_dispatch import TorchDispatchMode

from harness.kernels.minibatch import count_work, is_pass
from harness.problems.built_in.svm import LinearSVM
from harness.runner.program.making import make_program

ROWS = ["problem.synthetic_samples=200", "problem.synthetic_features=40", "problem.synthetic_nonzeros_per_sample=6"]
RATINGS = ["problem.synthetic_users=30", "problem.synthetic_items=20", "problem.synthetic_ratings=200"]
PROBLEMS = {
    "logistic": ("problem=logistic_regression", *ROWS),
    "hinge": ("problem=svm", *ROWS),
    "squared_hinge": ("problem=svm", "problem.squared=true", *ROWS),
    "squares": ("problem=least_squares", "problem.samples=200", "problem.features=37"),
    "factors": ("problem=matrix_completion", "problem.rank=19", *RATINGS),
}
KINDS = ["logistic", "squares", "factors"]  # one problem for each operator
SAMPLES = torch.tensor([3, 170, 3, 0, 99, 42, 179], dtype=torch.int32)  # with a repeat, the first and the last row
ROUNDING = {"rtol": 1e-12, "atol": 1e-14}  # float64 sums of some tens of terms, in another order
COMMON = ("problem.dtype=float64", "tracking=none")


class Passes(TorchDispatchMode):
    """Counts the native passes."""

    count = 0

    def __torch_dispatch__(self, func, types, args=(), kwargs=None):
        self.count += is_pass(func)
        return func(*args, **(kwargs or {}))

    @classmethod
    def _should_skip_dynamo(cls):
        return False


@cache
def build_problem(name, l2=0.01):
    return setup(*PROBLEMS[name], *COMMON, f"problem.l2={l2}", "algorithm=sgd", "hardware=sim_cpu").problem


def build_model(problem, scale=1.0):
    model = problem.build_model(torch.device("cpu"), 0)
    generator = torch.Generator().manual_seed(0)
    for parameter in model.parameters():
        parameter.data.normal_(0, scale, generator=generator)
    return model


def differentiate(loss, model):
    return loss.detach(), torch.autograd.grad(3 * loss, [*model.parameters()])


@pytest.mark.parametrize("name", PROBLEMS)
@pytest.mark.parametrize(("l2", "scale"), [(0.0, 1.0), (0.01, 1.0), (0.0, 30.0), (0.0, 3000.0)])
def test_loss_and_gradients_equal_plain_pytorch(name, l2, scale):
    problem = build_problem(name, l2)
    model = build_model(problem, scale)
    with Passes() as passes:
        native = differentiate(problem.loss(model, SAMPLES), model)
    assert passes.count == 1
    plain = differentiate(problem.torch_loss(model, SAMPLES), model)
    torch.testing.assert_close(native, plain, rtol=1e-12, atol=1e-14 * scale**3)


@pytest.mark.parametrize("name", KINDS)
def test_rows_of_a_data_server_and_the_pass_without_autograd_give_the_same_bits(name):
    problem = build_problem(name)
    model = build_model(problem)
    expected = torch.autograd.grad(problem.loss(model, SAMPLES), [*model.parameters()])
    for samples in (SAMPLES, SAMPLES.long(), problem.as_batch(problem.gather(SAMPLES), len(SAMPLES))):
        for parameter in model.parameters():
            parameter.grad = torch.zeros_like(parameter)
        versions = [each.grad._version for each in model.parameters()]
        assert problem.add_gradient_natively(model, samples)
        torch.testing.assert_close([each.grad for each in model.parameters()], expected, rtol=0, atol=0)
        assert all(each.grad._version > before for each, before in zip(model.parameters(), versions, strict=True))


@pytest.mark.parametrize("name", KINDS)
def test_second_derivatives_equal_plain_pytorch(name):
    problem = build_problem(name)
    model = build_model(problem)

    def differentiate_twice(loss):
        gradients = torch.autograd.grad(loss(model, SAMPLES), [*model.parameters()], create_graph=True)
        return torch.autograd.grad(sum(each.square().sum() for each in gradients), [*model.parameters()])

    if name == "logistic":  # torch has no second derivative of embedding_bag, and says so
        with pytest.raises(RuntimeError, match="_embedding_bag_backward"):
            differentiate_twice(problem.loss)
    else:
        torch.testing.assert_close(differentiate_twice(problem.loss), differentiate_twice(problem.torch_loss))


@pytest.mark.parametrize("name", KINDS)
@pytest.mark.parametrize("sample", [-1, 200, 2**40])
def test_an_index_outside_the_data_is_an_error(name, sample):
    problem = build_problem(name)
    with pytest.raises(IndexError, match="not in the training set"):
        problem.loss(build_model(problem), torch.tensor([0, sample]))


def test_hooks_on_the_model_and_on_its_parameters_take_effect():
    problem = build_problem("logistic")
    model = build_model(problem)
    _, (gradient,) = differentiate(problem.torch_loss(model, SAMPLES), model)
    model.weight.grad = torch.zeros_like(model.weight)
    model.weight.register_hook(lambda each: 3 * each)
    assert not problem.add_gradient_natively(model, SAMPLES)
    problem.loss(model, SAMPLES).backward()
    torch.testing.assert_close(model.weight.grad, gradient, **ROUNDING)
    before = problem.loss(model, SAMPLES)
    model.register_forward_hook(lambda module, inputs, margins: -margins)
    assert problem.loss(model, SAMPLES) == problem.torch_loss(model, SAMPLES) != before


def test_torch_computes_what_the_native_pass_cannot():
    @dataclass(frozen=True)
    class Doubled(LinearSVM):
        def pointwise(self, margins, labels):
            return 2 * super().pointwise(margins, labels)

    hinge = build_problem("hinge", 0.0)
    factors = build_problem("factors")
    doubled = Doubled(**{each.name: getattr(hinge, each.name) for each in fields(hinge)})
    frozen = build_model(factors)
    frozen.items.requires_grad_(False)
    with Passes() as passes:
        assert doubled.loss(build_model(hinge), SAMPLES) == 2 * hinge.torch_loss(build_model(hinge), SAMPLES)
        factors.loss(frozen, SAMPLES).backward()
        factors.loss(build_model(factors).bfloat16(), SAMPLES).backward()
        with torch.autocast("cpu", torch.bfloat16):
            factors.loss(build_model(factors), SAMPLES)
    assert passes.count == 0
    assert frozen.items.grad is None


@pytest.mark.slow
def test_a_compiled_loss_has_the_same_gradients():
    problem = build_problem("squares")
    model = build_model(problem)
    compiled = torch.compile(problem.loss, backend="eager")
    expected = differentiate(problem.loss(model, SAMPLES), model)
    torch.testing.assert_close(differentiate(compiled(model, SAMPLES), model), expected, **ROUNDING)


def simulate(name, algorithm, *overrides):
    steps = ["algorithm.batch_size=10", "algorithm.learning_rate=0.1", "budget.epochs=1", "budget.observations=1"]
    chosen = setup(*PROBLEMS[name], *COMMON, f"algorithm={algorithm}", "hardware.num_workers=2", *steps, *overrides)
    execution = chosen.machine.execute(make_program(chosen), lambda samples: None)
    assert execution.failure is None, execution.failure
    return chosen, execution


@pytest.mark.parametrize("algorithm", ["all_reduce", "ddp", "fsdp", "fsdp_plain"])
def test_a_simulated_core_charges_each_native_pass_its_work(algorithm):
    runs = [
        simulate("squares", algorithm, "hardware=sim_ethernet", f"hardware.compute.nonzero_s={nonzero_s}")
        for nonzero_s in (1e-6, 2e-6)
    ]
    problem = runs[0][0].problem
    arguments = [*build_model(problem).parameters()], [], problem.data_of_pass(None), torch.arange(10), 0, 0.0
    work = count_work(problem.describe_pass().operator, arguments)
    assert runs[1][1].run_s - runs[0][1].run_s == pytest.approx(10 * work * 1e-6, rel=1e-9)


def test_the_work_of_sparse_rows_is_the_same_for_indices_and_for_gathered_rows():
    problem = build_problem("logistic")
    operator = problem.describe_pass().operator
    weights = [*build_model(problem).parameters()]
    by_index = count_work(operator, (weights, [], problem.data_of_pass(None), SAMPLES, 0, 0.0))
    assert by_index == count_work(operator, (weights, [], problem.gather(SAMPLES), None, 0, 0.0))
    assert by_index > count_work(operator, (weights, [], problem.data_of_pass(None), SAMPLES[1:], 0, 0.0))


@pytest.mark.parametrize("name", KINDS)
def test_a_simulated_gpu_runs_torchs_operators_and_trains_the_same_model(name):
    _, on_cores = simulate(name, "all_reduce", "hardware=sim_ethernet")
    _, on_gpus = simulate(name, "all_reduce", "hardware=sim_dgx")
    _, with_cost = simulate(name, "all_reduce", "hardware=sim_dgx", "hardware.compute.nonzero_s=1.0")
    assert with_cost.run_s == on_gpus.run_s
    torch.testing.assert_close(on_gpus.observations[-1].parameters, on_cores.observations[-1].parameters, **ROUNDING)
