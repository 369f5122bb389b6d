"""A model that freezes a layer during a run trains as in a plain loop, whose optimizer then skips that layer."""

from itertools import product

import pytest
from own_models import CLASSES, assert_equal, by_pytorch, by_twinclock, checked, execute_checked
from run_models import average_snapshots
from split_models import SPLITS, Block, Split, made
from torch import nn

from harness.runner.evaluation.snapshots import evaluate_snapshots

ADAMW = "algorithm/optimizer=adamw", "algorithm.optimizer.weight_decay=0.1"
ROUTES = {name: Split((f"algorithm={name}",), 2, 2) for name in ("all_reduce", "ddp", "zero1", "zero1_plain", "fsdp")}
ROUTES |= {
    "fsdp_plain": SPLITS["fsdp_plain"],
    "accumulating": Split(("algorithm=ddp", "algorithm.accumulate=2"), 2, 2),
    "server": Split(("algorithm=parameter_server", "algorithm.consistency=synchronous"), 2, 2),
}


class Staged(nn.Module):
    """Blocks and a head. One part is frozen as soon as the head has moved, and so from the second step on."""

    def __init__(self, part, in_evaluation=False):
        super().__init__()
        self.blocks = nn.Sequential(Block(), Block(), Block())
        self.head = nn.Linear(4, CLASSES)
        self.part = part
        self.in_evaluation = in_evaluation
        self.register_buffer("first", self.head.bias.detach().clone())

    def forward(self, x):
        has_moved = not x.is_meta and (self.head.bias - self.first).abs().max() > 1e-5
        if has_moved and (self.training or self.in_evaluation):
            self.get_submodule(self.part).requires_grad_(False)
        return self.head(self.blocks(x))


@pytest.mark.slow(except_for=["ddp-blocks"])
@pytest.mark.parametrize(("route", "part"), list(product(ROUTES, ["blocks", "blocks.1", "head"])))
def test_a_layer_that_is_frozen_during_a_run_stops_moving(route, part):
    problem = made(lambda: Staged(part))
    assert_equal(ROUTES[route](by_twinclock, problem, *ADAMW), by_pytorch(problem, "adamw"))


class FrozenAtOnce(Staged):
    def forward(self, x):
        self.get_submodule(self.part).requires_grad_(False)
        return self.head(self.blocks(x))


@pytest.mark.slow(except_for=["fsdp-blocks"])
@pytest.mark.parametrize(("route", "part"), list(product(["ddp", "zero1", "fsdp"], ["blocks", "head"])))
def test_a_layer_that_the_first_pass_freezes_never_moves(route, part):
    problem = made(lambda: FrozenAtOnce(part))
    assert_equal(ROUTES[route](by_twinclock, problem, *ADAMW), by_pytorch(problem, "adamw"))


def test_a_model_that_freezes_a_layer_in_an_evaluation_gets_the_whole_of_the_next_snapshot():
    curves = []
    for in_evaluation in (False, True):
        problem = made(lambda in_evaluation=in_evaluation: Staged("blocks.1", in_evaluation))
        setup, _ = checked(problem, "algorithm=all_reduce", "budget.observations=3")
        execution, _ = execute_checked(problem, setup)
        curves.append(evaluate_snapshots(problem, 0, average_snapshots(execution.observations, 2)[0]))
    assert curves[0] == curves[1] and len(curves[0]) > 2
