"""Measures the overhead of training steps on top of their operators: passes, batches, and torch's library code.

Two workers of `hardware=cpu` take steps of several kinds on models of several depths. Their matmuls are so
small that dispatch and Python take nearly all the time. No problem of conf/ has a model of these sizes.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial

from algorithms.parts.pipeline.schedules import GPipe, OneFOneB
from hardware.simulated.machine import Simulated
from harness.calibration import loops, parts, step_kinds, twins
from harness.calibration.constant import MeasuredConstant
from harness.calibration.fit import Seconds

UNITS = 48  # the width of each hidden layer
# Maps a description to a kind of step, and to the depths (numbers of layers) of the models on which it is timed.
Kinds = Mapping[str, tuple[step_kinds.Kind, Sequence[int]]]
PLAIN: Kinds = {
    "forward passes": (step_kinds.forward, (1, 2, 5)),
    "steps": (step_kinds.whole, (1, 2, 3, 5)),
    "steps with views": (step_kinds.viewed, (1, 3)),
}
OPTIMIZER: Kinds = {"steps of an optimizer": (step_kinds.optimized, (1, 3))}
FSDP: Kinds = {"steps of FSDP": (step_kinds.sharded, (1, 3))}
DDP: Kinds = {"steps of DDP": (step_kinds.replicated, (1, 3))}
PIPELINES: Kinds = {
    "steps of 1F1B with 2 micro-batches": (partial(step_kinds.piped, OneFOneB(), 2), (3,)),
    "steps of 1F1B with 4 micro-batches": (partial(step_kinds.piped, OneFOneB(), 4), (2,)),
    "steps of GPipe with 1 micro-batch": (partial(step_kinds.piped, GPipe(), 1), (3,)),
    "steps of GPipe with 4 micro-batches": (partial(step_kinds.piped, GPipe(), 4), (2,)),
}
LIBRARIES: Kinds = {**OPTIMIZER, **FSDP, **DDP, **PIPELINES}
# Maps a part of the calibration to a library's steps and the constants of its phases, on which no other steps depend.
PHASES = {
    parts.STEPS: (OPTIMIZER, ["own_phase_s.optimizer_step"]),
    parts.FSDP: (FSDP, ["phase_s"]),
    parts.DDP: (DDP, ["own_phase_s.ddp"]),
    parts.PIPELINES: (PIPELINES, [f"own_phase_s.{kind}" for kind in ("pipeline_step", "pipeline_pass", "gpipe_pass")]),
}
FORWARD = "operator_overhead_s"
BACKWARD = "backward_overhead_s"


def cases(kinds: Kinds) -> dict[str, loops.Loop]:
    """Return the loops of some kinds of steps, by name."""
    by_name: dict[str, loops.Loop] = {}
    for name, (kind, depths) in kinds.items():
        for layers in depths:
            by_name[f"{name}, depth {layers}"] = partial(step_kinds.loop, kind, twins.small_network(layers - 1, UNITS))
    return by_name


def plain(rounds: Sequence[Seconds], twin: Simulated) -> Iterator[MeasuredConstant]:
    """Fit the costs of operators, views, passes and batches on a simulated machine with the fitted operator costs."""

    def simulated(costs: Mapping[str, float]) -> Seconds:  # the fit uses a backward operator's whole cost
        alone = replace(twin, num_workers=1)
        return loops.seconds(twins.changed(alone, {**costs, BACKWARD: costs[BACKWARD] - costs[FORWARD]}), cases(PLAIN))

    guess = {FORWARD: 1e-5, BACKWARD: 1e-5, "view_s": 3e-6, "backward_start_s": 3e-5, "batch_overhead_s": 3e-5}
    fit = loops.fitted(rounds, simulated, guess, passes=1)
    for constant in fit.described():
        if constant.name == BACKWARD:  # hardware has only the part beyond a forward operator's cost
            constant = replace(constant, value=constant.value - fit.constants[FORWARD])
        yield constant


def phases(
    rounds: Sequence[Seconds], twin: Simulated, libraries: Iterable[str] = PHASES, passes: int | None = None
) -> Iterator[MeasuredConstant]:
    """Fit what the phases of FSDP and the like cost beyond their operators, on a twin that knows all other costs.

    Args:
        libraries: keys of `PHASES`.
        passes: see `loops.fitted`.
    """

    earlier_costs: dict[str, float] = {}  # the steps of a later library include earlier phases, such as the optimizer's

    def simulated(kinds: Kinds, costs: Mapping[str, float]) -> Seconds:
        return loops.seconds(twins.changed(twin, {**earlier_costs, **costs}), cases(kinds))

    for kinds, names in (PHASES[library] for library in libraries):
        guess = dict.fromkeys(names, 1e-4)
        fit = loops.fitted(rounds, partial(simulated, kinds), guess, passes=passes)
        yield from fit.described()
        earlier_costs.update(fit.constants)
