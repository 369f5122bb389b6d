"""Runs all cases, one after the other, and rewrites the report after each case."""

import pickle
from collections.abc import Sequence
from datetime import datetime
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory

from harness.commands.fidelity.gpus.cases import ChosenCases
from harness.commands.fidelity.gpus.checking import CaseCheck, Check
from harness.commands.fidelity.gpus.isolated import isolated
from harness.commands.fidelity.gpus.machine import GpuMachine
from harness.commands.fidelity.gpus.report import report, verdict
from harness.environment.whole_files import explain_unwritable, replace_text
from harness.errors import UserError
from harness.settings.build import build
from harness.settings.composing import composed
from harness.terminal.console import Terminal


def check_gpus(settings: Sequence[str], limit_s: float) -> int:
    """Run the cases and write the report. Return the exit status: 1 if a case has failed, or its values differ.

    A run counts as hanging after `limit_s` seconds.

    Raises:
        UserError: for a mistake in the settings, or if there is no GPU.
    """
    choice = ChosenCases.of(settings)
    build(composed(["hardware=gpus", *choice.hardware]).hardware, "hardware")
    machine = _query_machine(limit_s)
    console = Terminal()
    import_module("harness.commands.run.start")  # imported once, before the runs are forked
    folder = Path("runs", "fidelity", f"{datetime.now():%Y-%m-%d_%H-%M-%S}-gpus")
    results = list[CaseCheck]()
    folder.mkdir(parents=True)
    console.say(f"{len(choice.cases)} cases on {len(machine.devices)} x {machine.devices[0].name}")
    for doubt in machine.doubts():
        console.say(f"note: {doubt}")
    try:
        for number, case in enumerate(choice.cases):
            check = Check(case, choice, machine, folder / f"{number}-{case.option}", limit_s)
            results.append(check.result)
            check.run()
            console.say(f"  {case.family:<22} {verdict(check.result)}")
            _write_report(folder, machine, results)
    except KeyboardInterrupt:
        results[-1].failures.append(("it was interrupted", None))
        raise KeyboardInterrupt(f"the report so far is {_write_report(folder, machine, results)}") from None
    console.say(f"the report, to read and to attach to a bug: {_write_report(folder, machine, results)}")
    return int(any(result.is_wrong for result in results))


def _write_report(folder: Path, machine: GpuMachine, results: Sequence[CaseCheck]) -> Path:
    with explain_unwritable(folder / "report.md"):
        replace_text(folder / "report.md", report(machine, results))
    return folder / "report.md"


def _query_machine(limit_s: float) -> GpuMachine:
    """Query the GPUs in another process, so that this process does not initialise CUDA."""
    with TemporaryDirectory(prefix="twinclock-") as folder:
        answer = Path(folder, "machine")

        def write_answer() -> None:
            try:
                outcome: GpuMachine | UserError = GpuMachine.here()
            except UserError as error:
                outcome = error
            answer.write_bytes(pickle.dumps(outcome))

        ended = isolated(write_answer, Path(folder, "log"), limit_s)
        if ended.status != 0:
            raise UserError(f"torch cannot list the GPUs ({ended.reason}): see whether nvidia-smi can")
        outcome: GpuMachine | UserError = pickle.loads(answer.read_bytes())
    if isinstance(outcome, UserError):
        raise outcome
    return outcome
