"""python -m harness.fidelity: how far off is the simulator on this machine?"""

import sys
import time
from argparse import ArgumentParser
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path

from harness.commands.fidelity.suites import SUITES, Suite
from harness.errors import UserError
from harness.settings.mistakes import MISTAKES, sentence
from harness.terminal.commands import typed
from harness.terminal.console import Terminal, status_of


def main(arguments: Sequence[str]) -> int:
    """Run a suite; return the exit status."""
    known = _parser().parse_intermixed_args(arguments)
    try:
        _run(SUITES[known.suite].changed(known.settings), time.monotonic())
    except MISTAKES as error:
        raise UserError(sentence(error)) from error
    return 0


def _run(suite: Suite, begin_s: float) -> None:
    from harness.commands.fidelity import errors, measuring  # noqa: PLC0415 - import torch, which --help does without
    from harness.compare import runs, table  # noqa: PLC0415
    from harness.records import accuracy  # noqa: PLC0415 - these import torch, which --help must not wait for
    from harness.terminal.progress import Progress  # noqa: PLC0415

    console, folder = Terminal(), Path("runs", "fidelity", f"{datetime.now():%Y-%m-%d_%H-%M-%S}")
    results = measuring.measure(suite, folder, Progress(console), begin_s)
    twins = folder / "real", folder / "stored"
    table.show(*runs.read_runs(twins), console)
    again = f"the first tables again: {typed('compare')} {twins[0]} {twins[1]}"
    console.say("\n".join(["", *errors.table(results), "", *errors.summary(results), again]))
    accuracy.keep(
        [accuracy.Case(it.case.algorithm, it.case.problem, it.num_workers, it.error("stored")) for it in results]
    )


def _parser() -> ArgumentParser:
    parser = ArgumentParser(typed("fidelity"), description="How far off is the simulator on this machine?")
    times = "quick takes about three minutes, full twenty (default: %(default)s)"
    parser.add_argument("--suite", choices=SUITES, default="quick", help=times)
    settings = "a setting of every run; algorithm=zero1,gossip chooses the algorithms"
    parser.add_argument("settings", nargs="*", metavar="key=value", help=settings)
    return parser


if __name__ == "__main__":
    sys.exit(status_of(lambda: main(sys.argv[1:])))
