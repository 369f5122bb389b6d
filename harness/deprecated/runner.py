"""Members of `Setup` that are functions now, and checks that had other forms."""

from collections.abc import Callable, Sequence

from harness.records.metrics import Row, Summary
from harness.runner.checks import apply_checks
from harness.runner.checks.schedule import check_scheduler
from harness.runner.evaluation.warnings import find_warnings
from harness.runner.kinds import LARGE_MODEL_CHECKS, choose_kind
from harness.runner.prediction import checks as prediction_checks
from harness.runner.program.sparse_tables import find_sparse_tables
from harness.runner.setup import Setup
from harness.terminal.caveats import join_warnings

Check = Callable[[Setup], tuple[Setup, list[str]]]
SKIPPED = 0.0  # no probe is skipped before the crossing is decided
evaluates_on_workers = property(lambda setup: choose_kind(setup.problem).plan_evaluation(setup).is_on_workers)
sparse_tables = property(find_sparse_tables)


def check_large_model(setup: Setup, check: Check) -> tuple[Setup, list[str]]:
    """Refuse a run that cannot be timed as its large model. Return the setup to run, and notes."""
    if setup.problem.is_fake:
        return apply_checks(setup, [prediction_checks.refuse_timed_as])
    return apply_checks(setup, [] if setup.timed_as is None else LARGE_MODEL_CHECKS)


def try_scheduler(setup: Setup) -> tuple[Setup, list[str]]:
    """Test the scheduler. Return the setup to run, and notes."""
    return apply_checks(setup, [prediction_checks.check_scheduler if setup.problem.is_fake else check_scheduler])


def find_warning(
    setup: Setup, summary: Summary, rows: Sequence[Row], budget_samples: int | None, stall: str = ""
) -> str:
    """Return the warnings about a run as one text."""
    return join_warnings(find_warnings(setup, summary, rows, budget_samples, stall))
