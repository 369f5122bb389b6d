"""Warns about settings `loader.*` that have no effect."""

from harness.core.contract.loading import Loader
from harness.runner.program.making import make_program
from harness.runner.setup import Setup


def check_loader(setup: Setup) -> list[str]:
    """Return a one-line warning if a `loader.*` setting has no effect."""
    loader = setup.settings.loader
    if not loader.num_workers:
        unused = f"loader.prefetch_factor={loader.prefetch_factor} has no effect: set loader.num_workers too"
        return [unused] if loader.prefetch_factor != Loader().prefetch_factor else []
    reason = why_no_loaders(setup)
    return [f"loader.num_workers={loader.num_workers} has no effect, since {reason}"] if reason else []


def why_no_loaders(setup: Setup) -> str:
    """Return why loader processes cannot read the batches of a run ahead; "" if they can."""
    return make_program(setup).why_no_loaders(setup.num_workers + setup.num_servers)
