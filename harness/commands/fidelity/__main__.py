"""twinclock fidelity: how far off is the simulator on this machine?"""

import sys
import time
from argparse import ArgumentParser
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path

from harness.commands.fidelity.suites import SUITES, Suite
from harness.environment.devices import hide_devices
from harness.errors import UserError, require
from harness.settings.mistakes import MISTAKES, sentence
from harness.terminal.commands import typed
from harness.terminal.console import Terminal, status_of
lazy from harness.commands.fidelity import errors, measuring  # imports torch, unlike --help
lazy from harness.commands.fidelity.gpus.command import check_gpus  # imports torch
lazy from harness.compare.reading import runs
lazy from harness.compare.text import table
lazy from harness.records import accuracy  # imports torch
lazy from harness.terminal.progress import Progress


def main(arguments: Sequence[str]) -> int:
    """Run a suite; return the exit status."""
    options = _make_parser().parse_intermixed_args(arguments)
    try:
        if "hardware=gpus" in options.settings:
            return _check_gpus(options.settings, options.suite, options.timeout)
        hide_devices()
        _run_suite(SUITES[options.suite].changed(options.settings), time.monotonic())
    except MISTAKES as error:
        raise UserError(sentence(error)) from error
    return 0


def _check_gpus(settings: Sequence[str], suite: str, timeout_s: float) -> int:
    require(suite == "quick", "--suite", "must be left out with hardware=gpus, which has one set of cases", suite)
    require(timeout_s > 0, "--timeout", "must be > 0", timeout_s)
    return check_gpus(settings, timeout_s)


def _run_suite(suite: Suite, begin_s: float) -> None:
    """Measure a suite, print its tables and errors, and store the errors of its predictions."""
    console = Terminal()
    folder = Path("runs", "fidelity", f"{datetime.now():%Y-%m-%d_%H-%M-%S}")
    results = measuring.measure(suite, folder, Progress(console), begin_s)
    twins = folder / "real", folder / "stored"
    table.show(*runs.read_runs(twins), console)
    again = f"the first tables again: {typed('compare')} {twins[0]} {twins[1]}"
    console.say("\n".join(["", *errors.table(results), "", *errors.summary(results), again]))
    cases = []
    for result in results:
        if result.is_prediction:
            error = result.error("stored")
            case = result.case
            cases.append(accuracy.TwinCase(case.algorithm, case.problem, result.num_workers, error, result.spread))
    accuracy.keep(cases)


def _make_parser() -> ArgumentParser:
    about = "How far off is the simulator on this machine? With hardware=gpus: do its GPUs compute what its CPU does,"
    parser = ArgumentParser(typed("fidelity"), description=f"{about} and how far off are the predicted times?")
    times = "quick takes about three minutes, full twenty (default: %(default)s)"
    parser.add_argument("--suite", choices=SUITES, default="quick", help=times)
    hangs = "with hardware=gpus, the seconds after which a run counts as hanging (default: %(default)g)"
    parser.add_argument("--timeout", type=float, default=300.0, metavar="S", help=hangs)
    settings = "a setting of every run; algorithm=zero1,gossip chooses the algorithms"
    parser.add_argument("settings", nargs="*", metavar="key=value", help=settings)
    return parser


if __name__ == "__main__":
    sys.exit(status_of(lambda: main(sys.argv[1:])))
