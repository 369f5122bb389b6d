"""Workers that divide experts train the weights of the plain loop, whatever else splits the model."""

from dataclasses import replace

import pytest
from lasting import outcome_of, weights_of
from own_models import ADAMW, CLASSES, OPTIMIZERS, assert_equal, by_pytorch, by_twinclock, checked
from safetensors.torch import load
from split_models import CHECKPOINTING, PLAN, SHARD, Block, Split, made, mesh
from torch import nn

from harness.errors import UserError
from harness.problems.experts.modules import RoutedExperts

ZERO, CLIPPED = "algorithm.distributed_optimizer=true", "algorithm.max_grad_norm=0.1"
PER_EXPERT, FROZEN_TOO = "algorithm.expert_dispatch=per_expert", "algorithm.shard_frozen=true"
TWO_HOSTS = "hardware=sim_dgx", "hardware.network.devices_per_host=2"
slow = pytest.mark.slow


class Mixture(nn.Module):
    """A layer whose router chooses two experts, and never the last `idle` ones."""

    def __init__(self, experts=4, idle=0):
        super().__init__()
        self.router, self.experts = nn.Linear(4, experts - idle), RoutedExperts(experts, 4, 6)

    def forward(self, x):
        weights, chosen = self.router(x).softmax(1).topk(2)
        return x + self.experts(x, chosen, weights)


def mixtures():
    """Some workers get no token in the second mixture."""
    return nn.Sequential(Block(), Mixture(8), Block(), Mixture(idle=2), nn.Linear(4, CLASSES))


def with_frozen_experts():
    model = mixtures()
    model[1].experts.requires_grad_(False)
    return model


def divided(experts, *layout):
    split = mesh(*layout)
    return replace(split, settings=(*split.settings, f"algorithm.mesh.expert={experts}"))


LAYOUTS = {
    "plain": divided(2, 2, 1, 1),
    "replicas": divided(2, 4, 1, 1, PER_EXPERT),
    "zero1": divided(2, 4, 1, 1, ZERO),
    "fsdp": divided(2, 6, 1, 1, SHARD, CHECKPOINTING),
    "fsdp without replicas": divided(2, 2, 1, 1, SHARD, "algorithm.checkpointing=selective"),
    "two hops": divided(4, 4, 1, 1, *TWO_HOSTS),
    "tensor": divided(4, 2, 2, 1, ZERO),
    "tensor alone": divided(2, 1, 2, 1),
    "tensor with fsdp": divided(2, 2, 2, 1, SHARD),
    "pipeline": divided(2, 2, 1, 2, ZERO, CHECKPOINTING),
    "zero bubble": divided(2, 2, 1, 2, "algorithm/pipeline_schedule=zero_bubble"),
    "interleaved": divided(2, 2, 1, 2, SHARD, "algorithm/pipeline_schedule=interleaved"),
    "everything": divided(4, 2, 2, 2, SHARD, CHECKPOINTING),
    "real": divided(2, 2, 1, 1, ZERO, "hardware=cpu"),
    "real fsdp": divided(2, 2, 1, 1, SHARD, "hardware=cpu"),
}


def cases(names, usual):
    return [name if name in usual else pytest.param(name, marks=slow) for name in names]


@pytest.mark.slow(except_for=["tensor alone"])
@pytest.mark.parametrize("name", cases(LAYOUTS, ("zero1", "tensor alone", "fsdp without replicas")))
def test_expert_parallelism_gives_the_weights_of_a_plain_loop(name):
    problem = made(mixtures, PLAN)
    found = LAYOUTS[name](by_twinclock, problem, *ADAMW, CLIPPED)
    assert_equal(found, by_pytorch(problem, "adamw", max_grad_norm=0.1))


@slow
@pytest.mark.parametrize("name", ["replicas", "fsdp", "tensor"])
@pytest.mark.parametrize("optimizer", ["sgd", "adafactor"])
def test_expert_parallelism_matches_plain_pytorch_with_each_optimizer(name, optimizer):
    problem = made(mixtures, PLAN)
    assert_equal(LAYOUTS[name](by_twinclock, problem, *OPTIMIZERS[optimizer]), by_pytorch(problem, optimizer))


@slow
@pytest.mark.parametrize("inner", [(), (ZERO,), (SHARD,)])
def test_replicas_of_an_outer_algorithm_can_use_expert_parallelism(inner):
    problem, settings = made(mixtures), [each.replace("algorithm.", "algorithm.inner.") for each in inner]
    outer = "algorithm=diloco", "algorithm.period=2", "algorithm/inner=parallel_3d", "algorithm.inner.num_workers=2"
    found, expected = (
        Split((*outer, *more), 4, 4)(by_twinclock, problem)
        for more in ([*settings, "algorithm.inner.mesh.expert=2"], [])
    )
    assert_equal(found, expected)


@slow
@pytest.mark.parametrize("make", [mixtures, with_frozen_experts])
@pytest.mark.parametrize(
    ("first", "second"), [("zero1", "zero1"), ("fsdp", "tensor"), ("pipeline", "fsdp"), ("plain", "everything")]
)
def test_an_expert_parallel_run_resumes_in_any_layout_and_workers_save_its_weights(first, second, make, tmp_path):
    problem, usual = made(make, PLAN), (*ADAMW, FROZEN_TOO, "tracking=files", "target.loss=null", "checkpoint.keep=1")
    for name, steps in ((first, 2), (second, 5)):
        budget = "budget.epochs=null", f"budget.steps={steps}", "evaluate_on=workers"
        outcome = outcome_of(LAYOUTS[name](checked, problem, *usual, *budget)[0], tmp_path)
        found = load(weights_of(outcome, tmp_path))
    assert_equal(found, dict(by_pytorch(problem, "adamw")))


class Skipping(Mixture):
    def forward(self, x):
        return super().forward(x) if x.sum() < 100 else x


@pytest.mark.slow(
    except_for=["<lambda>-6 experts.*0.experts.*got 4.*algorithm.mesh.expert=2", "Skipping-0 reads tensor values"]
)
@pytest.mark.parametrize(
    ("layer", "words"),
    [
        (Block, "needs routed experts .* has none: set algorithm.mesh.expert=1"),
        (lambda: Mixture(6), "6 experts.*0.experts.*got 4.*algorithm.mesh.expert=2"),
        (Skipping, "0 reads tensor values"),
    ],
)
def test_experts_that_cannot_be_divided_are_refused(layer, words):
    with pytest.raises(UserError, match=words):
        divided(4, 4, 1, 1)(checked, made(lambda: nn.Sequential(layer(), nn.Linear(4, CLASSES))))
