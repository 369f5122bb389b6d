"""What a model does only after its dry run is trained rightly, or ends the run with a sentence."""

from copy import deepcopy
from itertools import product

import plain_loop
import pytest
import torch
import torch.distributed as dist
from own_models import CLASSES, LEARNING_RATE, assert_equal, by_pytorch, by_twinclock, checked, executed, job
from split_models import CHECKPOINTING, PIPEDREAM, PLAN, SPLITS, Block, Split, made
from torch import nn

from harness.errors import UserError
from harness.runner.program.making import make_program

ONE_CLIENT = "algorithm.num_clients=1", "algorithm.participation=1", "algorithm.local_epochs=1"
ROUTES = {name: SPLITS[name] for name in ("fsdp", "fsdp_plain", "tensor_parallel", "gpipe", "3d_sharded")}
ROUTES |= {name: Split((f"algorithm={name}",), 2, 2) for name in ("ddp", "zero1_plain", "ad_psgd", "parameter_server")}
ROUTES |= {"pipedream": PIPEDREAM, "frozen_shards": Split(("algorithm=fsdp", "algorithm.shard_frozen=true"), 2, 2)}
ROUTES |= {"federated": Split(("algorithm=federated", *ONE_CLIENT), 1)}
ROUTES |= {
    name: Split((f"algorithm={name}", "algorithm.period=2"), 2, 2) for name in ("elastic_averaging", "async_diloco")
}
ROUTES |= {"inner": Split(("algorithm=local_sgd", "algorithm/inner=fsdp"), 2, 2)}
SPLITTING = "fsdp", "fsdp_plain", "tensor_parallel", "gpipe", "3d_sharded", "pipedream", "frozen_shards", "inner"
SERVERS = "federated", "elastic_averaging", "async_diloco"


class Late(nn.Module):
    """A layer with a frozen copy, which does something in one of its forward passes, or from that one on."""

    def __init__(self, act, at=3, once=True):
        super().__init__()
        self.student, self.act, self.at, self.once, self.passes = nn.Linear(4, 4), act, at, once, 0
        self.teacher = deepcopy(self.student).requires_grad_(False)

    def forward(self, x):
        self.passes += self.training
        if self.training and (self.passes == self.at or (self.passes > self.at and not self.once)):
            self.act(self)
        return self.student(x) + self.teacher(x.detach())


def through_data(layer):
    layer.teacher.weight.data.lerp_(layer.student.weight.data, 0.5)


def assigned(layer):
    layer.teacher.weight.data = layer.teacher.weight.data.lerp(layer.student.weight.data, 0.5)


def without_grad(layer):
    with torch.no_grad():
        layer.teacher.bias.add_(1)


def through_numpy(layer):
    layer.teacher.bias.detach().numpy()[0] += 1


def clamped(layer):
    layer.student.weight.data.clamp_(-0.1, 0.1)


def replaced(layer):
    layer.student.bias.data = layer.student.bias.data + 1


def renewed(layer):
    layer.teacher.bias = nn.Parameter(layer.teacher.bias + 1, requires_grad=False)


def unfrozen(layer):
    layer.teacher.requires_grad_(True)


def cleared(layer):
    layer.zero_grad()


def chain(act, **when):
    return made(lambda: nn.Sequential(Block(), Late(act, **when), Block(), nn.Linear(4, CLASSES)), PLAN)


def failure_of(problem, *overrides, **sizes):
    setup, _ = checked(problem, *overrides, **sizes)
    return str(setup.machine.execute(make_program(setup), lambda samples: None).failure)


@pytest.mark.parametrize("act", [through_data, assigned])
def test_the_dry_run_sees_a_write_that_changes_no_value(act):
    with pytest.raises(UserError, match=r"changes the parameter 1\.teacher\.weight"):
        ROUTES["fsdp"](checked, chain(act, at=1))


@pytest.mark.slow(except_for=["through_data"])
@pytest.mark.parametrize("act", [through_data, assigned])
def test_a_teacher_that_the_forward_pass_updates_reaches_the_federated_server(act):
    """The rounds of one client with one batch are steps of gradient descent."""
    problem = chain(act, at=1, once=False)
    found = ROUTES["federated"](by_twinclock, problem, f"algorithm.batch_size={problem.num_samples}", "budget.epochs=3")
    assert_equal(found, plain_loop.train(job(problem)[0], [problem.data] * 3, "sgd", LEARNING_RATE))


@pytest.mark.slow(
    except_for=["frozen_shards-through_data", "federated-assigned", "zero1_plain-clamped", "gpipe-through_numpy"]
)
@pytest.mark.parametrize(
    ("route", "act"),
    [
        *product([*SPLITTING, *SERVERS], [through_data, assigned, without_grad]),
        *product([*SPLITTING, "zero1_plain", "ad_psgd", "parameter_server"], [clamped]),
        *product(["fsdp", "gpipe", "federated"], [through_numpy]),
    ],
)
def test_a_parameter_write_that_starts_mid_run_and_would_be_lost_ends_the_run(route, act):
    assert "after its dry run, which this algorithm would lose" in ROUTES[route](failure_of, chain(act, at=2))


@pytest.mark.parametrize(
    ("act", "message"),
    [
        (replaced, "replaces the parameter 1.student.bias"),
        (renewed, "replaces the parameter 1.teacher.bias"),
        (unfrozen, "unfreezes the parameter 1.teacher.weight"),
        (cleared, "replaces the gradient of 1.student.weight"),
    ],
)
def test_a_parameter_that_later_leaves_the_flat_vector_ends_the_run(act, message):
    assert message in failure_of(chain(act), "algorithm=sgd", workers=1)


@pytest.mark.slow(except_for=["ddp-assigned"])
@pytest.mark.parametrize(
    ("route", "act"),
    [*product(["ddp", "zero1_plain"], [through_data, assigned]), ("ddp", clamped)],
)
def test_a_supported_parameter_write_that_starts_mid_run_matches_a_plain_loop(route, act):
    problem = chain(act, once=False)
    assert_equal(ROUTES[route](by_twinclock, problem), by_pytorch(problem, "sgd"))


class LateCodebook(nn.Linear):
    """A layer whose buffer changes once its weights have moved."""

    def __init__(self):
        super().__init__(4, 4)
        self.register_buffer("code", torch.zeros(4))
        self.register_buffer("first", self.bias.detach().clone())

    def forward(self, x):
        self.code += (self.bias.detach() - self.first).abs() > 1e-6
        return (super().forward(x) + 0.1 * self.code.clone()).tanh()


def test_checkpointing_does_not_update_a_buffer_twice_if_it_starts_changing_mid_run():
    problem = made(lambda: nn.Sequential(LateCodebook(), nn.Linear(4, CLASSES)))
    assert_equal(ROUTES["fsdp"](by_twinclock, problem, CHECKPOINTING), by_pytorch(problem, "sgd"))


@pytest.mark.slow
def test_a_buffer_that_two_stages_start_changing_mid_run_ends_the_run():
    def model():
        first, second = LateCodebook(), LateCodebook()
        second.code = first.code = first.code.double()
        return nn.Sequential(first, second, nn.Linear(4, CLASSES))

    assert "several pipeline stages would update the buffer" in ROUTES["gpipe"](failure_of, made(model))


class ByRank(nn.Module):
    """From its third pass on, each rank calls the two blocks in another order."""

    def __init__(self):
        super().__init__()
        self.blocks, self.head, self.passes = nn.ModuleList([Block(), Block()]), nn.Linear(4, CLASSES), 0

    def forward(self, x):
        self.passes += 1
        for block in self.blocks[:: -1 if self.passes > 2 and dist.is_initialized() and dist.get_rank() else 1]:
            x = block(x)
        return self.head(x)


def test_workers_that_start_calling_different_blocks_mid_run_end_the_run():
    assert "FSDP has mixed up their shards" in ROUTES["fsdp"](failure_of, made(ByRank))


class NoisyLater(nn.Sequential):
    passes = 0

    def forward(self, x):
        self.passes += 1
        return super().forward(x) * (2 if self.passes > 2 else 1)


def test_a_pipeline_refuses_a_model_that_counts_its_forward_passes():
    with pytest.raises(UserError, match="counts its passes or branches"):
        ROUTES["gpipe"](checked, made(lambda: NoisyLater(Block(), Block(), nn.Linear(4, CLASSES))))


class CentredInTraining(nn.Module):
    def forward(self, x):
        return x - x.mean(-1, keepdim=True) if self.training else x


def test_a_tensor_plan_is_tried_in_train_mode():
    problem = made(lambda: nn.Sequential(Block(CentredInTraining()), nn.Linear(4, CLASSES)), PLAN)
    with pytest.raises(UserError, match="tensor_plan does not work"):
        ROUTES["tensor_parallel"](checked, problem)


class CentredLater(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("passes", torch.tensor(0))

    def forward(self, x):
        self.passes += 1
        return x - x.mean(-1, keepdim=True) if self.passes > 3 else x


def test_a_tensor_plan_that_stops_matching_the_model_ends_the_run():
    problem = made(lambda: nn.Sequential(Block(CentredLater()), nn.Linear(4, CLASSES)), PLAN)
    assert "and now the problem's tensor_plan does not work" in ROUTES["tensor_parallel"](failure_of, problem)


class CentredLaterInTraining(CentredLater):
    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return super().forward(x) if self.training else x


def test_a_model_that_counts_its_steps_under_a_tensor_plan_gets_a_warning() -> None:
    problem = made(lambda: nn.Sequential(Block(CentredLaterInTraining()), nn.Linear(4, CLASSES)), PLAN)
    execution, _ = ROUTES["tensor_parallel"](executed, problem)
    assert ".passes, but only the first steps" in execution.metrics["run/unchecked_plan"]
    assert "run/unchecked_plan" not in ROUTES["fsdp"](executed, problem)[0].metrics


class Cached(nn.Module):
    """Fills a buffer in its first pass, as rotary embeddings do, and notes that in a number."""

    def __init__(self):
        super().__init__()
        self.length = 0
        self.register_buffer("table", None, persistent=False)

    def forward(self, x):
        if x.shape[1] > self.length or self.table.device != x.device:
            self.length = x.shape[1]
            self.register_buffer("table", torch.arange(self.length).to(x).cos(), persistent=False)
        return x * self.table


@pytest.mark.slow(except_for=["fsdp"])
@pytest.mark.parametrize("route", ["ddp", "fsdp", "gpipe", "tensor_parallel"])
def test_a_model_that_fills_a_cache_is_not_refused_for_counting_its_passes(route):
    problem = made(lambda: nn.Sequential(Block(), Cached(), Block(), nn.Linear(4, CLASSES)), PLAN)
    assert_equal(ROUTES[route](by_twinclock, problem), by_pytorch(problem, "sgd"))


def test_a_subclass_of_sequential_may_have_a_layer_that_counts_its_calls():
    class Chain(nn.Sequential):
        pass

    problem = made(lambda: Chain(Block(), Late(lambda layer: None), Block(), nn.Linear(4, CLASSES)), PLAN)
    assert_equal(ROUTES["gpipe"](by_twinclock, problem), by_pytorch(problem, "sgd"))
