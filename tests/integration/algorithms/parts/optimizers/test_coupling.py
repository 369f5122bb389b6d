"""Optimizers that combine parameters, or that have an evaluation point, give the weights of a plain loop."""

from itertools import product
from pkgutil import resolve_name

import pytest
import torch
from extras import needs
from own_models import LEARNING_RATE, assert_equal, by_twinclock, checked, job
from split_models import PIPEDREAM, PLAN, SPLITS, Split, frozen_start, hard_chain, made, mesh
from torch.nn.functional import cross_entropy

from harness.errors import UserError
from tests.integration.algorithms.test_algorithms_resume import assert_same, saved_and_resumed

SYNCHRONOUS = "algorithm=parameter_server", "algorithm.consistency=synchronous"
ROUTES = SPLITS | {name: Split((f"algorithm={name}",), 2, 2) for name in ("ddp", "zero1", "zero1_plain")}
ROUTES |= {"sgd": Split(("algorithm=sgd",), 1), "servers": Split((*SYNCHRONOUS, "algorithm.num_servers=2"), 2, 2)}
ROUTES["distributed"] = mesh(2, 1, 2, "algorithm.distributed_optimizer=true")
INNER = "algorithm=local_sgd", "algorithm/inner=parallel_3d", "algorithm.inner.micro_batches=2", "algorithm.period=2"
ROUTES["inner"] = Split((*INNER, "algorithm.inner.mesh={data: 1, tensor: 1, pipeline: 2}"))
WITH_MODES = sorted(ROUTES.keys() - {"servers", "distributed", "inner"})


class LateNorm(torch.optim.Optimizer):
    """SGD with weight decay that divides by the global norm from its fourth step on, and assigns to `.data`."""

    def __init__(self, parameters, lr, begin=4):
        super().__init__(parameters, {"lr": lr, "begin": begin, "steps": 0})

    def step(self):
        (group,) = self.param_groups
        group["steps"] += 1
        used = [each for each in group["params"] if each.grad is not None]
        norm = sum(each.grad.square().sum() for each in used) ** 0.5 if group["steps"] >= group["begin"] else 1
        for each in used:
            each.data = 0.99 * each.data - group["lr"] * each.grad / norm


class Averaging(torch.optim.SGD):
    """SGD that is evaluated at a moving average of its weights, and whose `train` has a rounding error."""

    is_training = False

    @torch.no_grad()
    def step(self):
        assert self.is_training
        super().step()
        for each in self.param_groups[0]["params"]:
            self.state[each].setdefault("mean", each.clone()).lerp_(each, 0.3)

    def train(self):
        self._move(-1.0 if not self.is_training else 0.0)
        self.is_training = True

    def eval(self):
        self._move(0.5 if self.is_training else 0.0)
        self.is_training = False

    @torch.no_grad()
    def _move(self, weight):
        for each, state in self.state.items():
            each.lerp_(state["mean"], weight)


LATE, AVERAGING = f"{__name__}.LateNorm", f"{__name__}.Averaging"


def named(name):
    return "algorithm/optimizer=torch", f"algorithm.optimizer.name={name}"


def by_pytorch(problem, name):
    model, batches = job(problem)
    optimizer = resolve_name(name)([each for each in model.parameters() if each.requires_grad], lr=LEARNING_RATE)
    getattr(optimizer, "train", int)()
    for inputs, labels in batches:
        optimizer.zero_grad()
        cross_entropy(model(inputs), labels).backward()
        optimizer.step()
    getattr(optimizer, "eval", int)()
    return model.state_dict()


def name_class(value):
    return value.rpartition(".")[2]


@pytest.mark.slow(
    except_for=[
        "zero1-LateNorm",
        "zero1_plain-LateNorm",
        "fsdp-Averaging",
    ]
)
@pytest.mark.parametrize(
    ("route", "name"), [*product(ROUTES, [LATE]), *product(WITH_MODES, [AVERAGING])], ids=name_class
)
def test_optimizers_that_couple_parameters_give_the_weights_of_a_plain_loop(route, name):
    problem = made(hard_chain, PLAN)
    assert_equal(ROUTES[route](by_twinclock, problem, *named(name), "budget.observations=3"), by_pytorch(problem, name))


@pytest.mark.parametrize("name", ["prodigyopt.Prodigy", "schedulefree.AdamWScheduleFree"])
@needs("prodigyopt")
@needs("schedulefree")
def test_optimizers_of_other_packages_train_a_pipeline_with_a_frozen_stage(name):
    problem = made(frozen_start)
    assert_equal(ROUTES["gpipe"](by_twinclock, problem, *named(name)), by_pytorch(problem, name))


@pytest.mark.slow
def test_pipedream_takes_the_same_steps_whether_or_not_the_optimizer_is_split_by_stage():
    """Before it couples, the optimizer may get the parameters of one stage."""
    problem, chosen = made(frozen_start), (*named(LATE), "+algorithm.optimizer.options.begin=99")
    apart = PIPEDREAM(by_twinclock, problem, *chosen, "algorithm.optimizer.per_tensor=true")
    assert_equal(PIPEDREAM(by_twinclock, problem, *chosen), apart, atol=0)


@pytest.mark.slow
def test_ensemble_and_pipedream_evaluate_the_optimizers_eval_mode_weights():
    """After two steps the mean has gone 30 % of the second, and `eval` goes halfway back to it."""
    problem, sizes = made(frozen_start), ("algorithm.batch_size=60", "budget.epochs=2")
    for route in (Split(("algorithm=ensemble", "algorithm.members=1"), 1), PIPEDREAM):
        first, second = (route(by_twinclock, problem, *sizes, f"budget.epochs={n}") for n in (1, 2))
        expected = {name: first[name].lerp(second[name], 0.65) for name in first}
        assert_equal(route(by_twinclock, problem, *sizes, *named(AVERAGING)), expected)


def test_snapshots_do_not_change_the_training():
    problem, chosen = made(hard_chain), named(AVERAGING)
    once, often = (ROUTES["sgd"](by_twinclock, problem, *chosen, f"budget.observations={n}") for n in (1, 5))
    assert_equal(once, often, atol=0)


@pytest.mark.slow(except_for=["gpipe-Averaging"])
@pytest.mark.parametrize(
    ("route", "name"), [*product(["gpipe", "zero1", "fsdp"], [AVERAGING, LATE]), ("servers", LATE)], ids=name_class
)
def test_a_run_with_a_scheduler_resumes(route, name, tmp_path):
    saving = "checkpoint.every_epochs=0.5", "tracking=files", "algorithm/schedule=torch"
    setup, _ = ROUTES[route](checked, made(hard_chain), *named(name), *saving)
    assert_same(*saved_and_resumed(setup, tmp_path))


@pytest.mark.slow(except_for=["zero1_plain"])
@pytest.mark.parametrize("route", ["zero1_plain", "gpipe", "servers"])
def test_a_coupling_optimizer_gets_a_note_and_is_refused_with_per_tensor_true(route):
    problem = made(hard_chain)
    assert any("per_tensor=true" in note for note in ROUTES[route](checked, problem, *named(LATE))[1])
    with pytest.raises(UserError, match="per_tensor must be false"):
        ROUTES[route](checked, problem, *named(LATE), "algorithm.optimizer.per_tensor=true")


@pytest.mark.slow(except_for=["servers"])
@pytest.mark.parametrize("route", ["servers", "distributed", "inner"])
def test_an_optimizer_with_eval_mode_is_refused_where_its_eval_weights_would_be_lost(route):
    with pytest.raises(UserError, match=r"has train\(\) and eval\(\)"):
        ROUTES[route](checked, made(hard_chain), *named(AVERAGING))


@pytest.mark.parametrize("route", ["zero1", "zero1_plain"])
def test_a_sharded_optimizer_with_eval_mode_is_refused(route):
    with pytest.raises(UserError, match="without per_tensor=true"):
        ROUTES[route](checked, made(hard_chain), *named(AVERAGING), "algorithm.optimizer.per_tensor=true")
