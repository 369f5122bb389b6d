"""Reads the timing decisions that a run with `replay` repeats."""

from collections.abc import Sequence
from pathlib import Path

from harness.core.contract.interleaving import FILE, Interleaving, read
from harness.errors import require
from harness.runner.setup import Setup


def read_replay(setup: Setup) -> Sequence[Interleaving]:
    """Return the timing decisions of the run to replay, by rank; () if the run replays none.

    Raises:
        UserError: if there is no such run, or it had another number of ranks.
    """
    if not setup.settings.replay:
        return ()
    field = f"replay={setup.settings.replay}"
    interleavings = read(Path(str(setup.settings.replay), FILE))
    rule = f"must name a run of {setup.num_workers} workers and {setup.num_servers} servers, as this one has"
    require(len(interleavings) == setup.num_workers + setup.num_servers, field, rule, f"{len(interleavings)} ranks")
    return interleavings
