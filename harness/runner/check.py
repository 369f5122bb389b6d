"""Step 2 of a run: refuses what cannot work before a worker starts. `checks/order.py` lists the checks."""

from harness.environment.interrupts import remember_interrupts
from harness.environment.wandb_calls.routing import EARLY, send_calls_to
from harness.runner.checks import apply_checks
from harness.runner.kinds import choose_kind
from harness.runner.setup import Setup


@remember_interrupts()
@send_calls_to(EARLY)  # receives the calls to wandb that the user's code makes before the run begins
def check_setup(setup: Setup) -> tuple[Setup, list[str]]:
    """Refuse a run that cannot work, and leave out workers that the algorithm cannot use.

    Returns:
        the setup that will run, and notes of one line each.

    Raises:
        UserError: with a sentence that names what would work.
    """
    return apply_checks(setup, choose_kind(setup.problem, setup.timed_as).checks)
