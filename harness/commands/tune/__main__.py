"""Tune algorithms and compare them: twinclock tune algorithm=all_reduce,local_sgd hardware.num_workers=2,8."""

import argparse
import os
import signal
import sys
from pathlib import Path

from harness.errors import require
from harness.terminal.commands import typed
from harness.terminal.console import status_of

MOST_SEEDS = 100
_EPILOG = """Settings are those of `twinclock run`, and each combination of their comma-separated values is tuned.
resume=FOLDER or resume=last continues a tuning that was interrupted. hydra/launcher=NAME runs the
simulated trials through a launcher of Hydra. See docs/tune.md."""


def parsed(arguments: list[str]) -> argparse.Namespace:
    """Return the arguments, once all that can be checked without torch has been."""
    about = (
        "Tune the learning rate of each algorithm and of the sequential baseline, and compare them with fresh seeds."
    )
    parser = argparse.ArgumentParser(typed("tune"), description=about, epilog=_EPILOG, allow_abbrev=False)
    add = parser.add_argument
    add("settings", nargs="*", metavar="KEY=VALUES", help="such as algorithm=ddp,gossip hardware.num_workers=2,8")
    add("--tune", action="append", default=[], metavar="KEY", help="a further number to tune, such as algorithm.period")
    add("--seeds", type=int, default=5, metavar="N", help="fresh seeds of each winner (default: 5)")
    add("--jobs", type=int, metavar="N", help="processes for simulated trials (default: one for each core)")
    add("--json", type=Path, metavar="FILE", help="write the results, best first")
    add("--html", type=Path, metavar="FILE", help="write the report here too")
    add("--config-dir", type=Path, metavar="DIR", help="a folder with your own algorithms, problems or hardware")
    given = parser.parse_intermixed_args(arguments)
    require(1 <= given.seeds <= MOST_SEEDS, "--seeds", f"must lie between 1 and {MOST_SEEDS}", given.seeds)
    require(given.jobs is None or given.jobs >= 1, "--jobs", "must be at least 1", given.jobs)
    for flag, path in (("--json", given.json), ("--html", given.html)):
        is_free = path is None or (not path.is_dir() and os.access(path if path.exists() else path.parent, os.W_OK))
        require(is_free, flag, "must name a file in a folder that can be written", str(path))
    return given


def main() -> int:
    """Tune and print the answer; return 0, or 1 if some row has no result."""
    from harness.commands.tune.journal import continued  # noqa: PLC0415 - `--help` does without Hydra

    arguments, folder = continued(sys.argv[1:])
    given = parsed(arguments)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    from harness.commands.tune.command import tune  # noqa: PLC0415 - `--help` does without torch

    return int(not tune(given, arguments, folder)[1])


if __name__ == "__main__":
    sys.exit(status_of(main))
