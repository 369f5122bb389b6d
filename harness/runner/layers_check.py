"""Leaves out the workers among which a model cannot be split, unless the user has chosen their number."""

from harness.errors import UserError
from harness.runner.default_workers import WORKERS
from harness.runner.setup import Setup


def fit_workers_to_layers(setup: Setup) -> tuple[Setup, list[str]]:
    """Return the setup with the most workers that can split its model, and a note if these are fewer than offered."""
    offered = setup.num_workers
    whole = setup.with_workers(offered)
    if not setup.has_default_workers or not _refuses_workers(whole):
        return whole, []
    for num_workers in reversed(range(2, offered)):
        fewer = setup.with_workers(num_workers)
        if not _refuses_workers(fewer):
            return fewer, [f"{WORKERS}={num_workers} replaces the default, since {offered} cannot split this model"]
    return whole, []


def _refuses_workers(setup: Setup) -> bool:
    try:
        _ = setup.preflight
    except UserError as error:
        return str(error).startswith(WORKERS)
    return False
