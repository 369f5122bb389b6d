"""Decides which kind a run is of: an ordinary one, a prediction, or one that is timed as a larger model.

A prediction is a simulation with fake tensors. A run's steps ask its `RunKind` for the parts in which kinds differ.
`prediction/` has the parts of the last two kinds, and builds them from the ordinary ones.
"""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from hardware.base import Execution
from harness.errors import UserError
from harness.problems.base import Problem
from harness.records.metrics import Summary
from harness.runner.checkpoint_weights import copy_weights
from harness.runner.checks import Check, absences, sizes
from harness.runner.checks.order import CHECKS
from harness.runner.defaults import RULES, Rule
from harness.runner.prediction import checks, defaults, evaluation, timed_as
from harness.runner.prediction.replacing import replace_entries
from harness.runner.program.evaluation_place import EvaluationPlan, plan_evaluation
from harness.runner.setup import Setup


class RunKind(NamedTuple):
    """The parts in which the kinds of runs differ, in the order of their use.

    Args:
        copy_weights: returns a file with the weights of the checkpoint that `weights.load` names, or None.
        rules: replace the defaults that do not suit the run.
        checks: refuse what cannot work.
        plan_evaluation: decides whether and where the models are evaluated.
        complete_summary: returns the summary of an execution with the entries that only this kind has.
    """

    copy_weights: Callable[[Path, Problem, Path], Path | None]
    rules: Sequence[Rule]
    checks: Sequence[Check]
    plan_evaluation: Callable[[Setup], EvaluationPlan]
    complete_summary: Callable[[Setup, Execution, Summary], Summary]


def choose_kind(problem: Problem, large_problem: Problem | None = None) -> RunKind:
    """Return the kind of a run, given its problem and the one that `timed_as` names."""
    if problem.is_fake:
        return PREDICTION
    return ORDINARY if large_problem is None else TIMED_AS


def _check_large_kind(setup: Setup) -> list[str]:
    """Refuse a model in `timed_as` that has real tensors, since its times must come from a prediction."""
    if setup.timed_as is not None and not setup.timed_as.is_fake:
        raise UserError(f"timed_as={setup.choices['timed_as']} must have fake tensors: set ++timed_as.fake=true")
    return []


ORDINARY = RunKind(
    copy_weights=copy_weights,
    rules=RULES,
    checks=CHECKS,
    plan_evaluation=plan_evaluation,
    complete_summary=lambda setup, execution, summary: summary,
)

PREDICTION = RunKind(
    copy_weights=lambda path, problem, runs_dir: None,  # the checks refuse `weights.load`
    rules=defaults.RULES,
    checks=checks.CHECKS,
    plan_evaluation=evaluation.plan_evaluation,
    complete_summary=evaluation.complete_summary,
)

LARGE_MODEL_CHECKS: tuple[Check, ...] = (
    checks.check_hardware_for_timed_as,
    _check_large_kind,
    timed_as.prepare_small_model,
    timed_as.check_large_model,
)
_FOR_TIMED_AS: dict[Check, list[Check]] = {  # the checks that take the place of an ordinary one
    sizes.check_simulated_ranks: [sizes.check_simulated_ranks, *LARGE_MODEL_CHECKS],
    absences.check_absences: [timed_as.refuse_absences],
}
TIMED_AS = ORDINARY._replace(checks=replace_entries(CHECKS, _FOR_TIMED_AS), complete_summary=timed_as.complete_summary)
