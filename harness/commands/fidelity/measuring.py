"""Runs the cases of a suite for real and on the simulated twin of this machine.

Cases take turns, so that a temporary disturbance of the machine affects all cases equally. Each is predicted twice:
- "stored": like any run of `hardware=sim_here`, the twin times a real step, and uses the stored calibration.
- "meanwhile": the twin times no step, and only uses the operators' prices from a new calibration. The rounds of that
  calibration alternate with the real runs.
"""

import io
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, cast

from omegaconf import OmegaConf
from rich.console import Console

from hardware.real.transport.choice import find_default_transport
from harness.calibration import everything, parts
from harness.calibration.in_use import open_calibration, prepare_calibration
from harness.commands.fidelity.errors import CaseRuns
from harness.commands.fidelity.suites import Suite, SuiteCase
from harness.records import stored_calibration
from harness.records.accuracy import TWIN
from harness.records.metrics import Summary
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.identity import describe_run
from harness.runner.run import execute_and_record
from harness.runner.twin.measuring import add_own_steps
from harness.settings.composing import composed
from harness.terminal.progress import Progress

SPARE = 1.3  # safety factor when the time of the next round is estimated from the last one


class Runs:
    """The runs of one case on one kind of hardware, which share their data.

    Args:
        folder: the parent of the runs' folders.
        number: the index of the case in its suite.
        transport: the value of `hardware.transport`, unless the case has its own.
    """

    def __init__(self, case: SuiteCase, hardware: str, folder: Path, number: int, transport: str = "auto") -> None:
        fixed = f"hardware={hardware}", "tracking=files", f"runs_dir={folder}"
        config = composed([f"hardware.transport={transport}", *case.overrides(), *fixed], as_hydra=True)
        setup, self._notices = check_setup(build_setup(config))
        self.setup = add_own_steps(setup, Progress(Console(file=io.StringIO())))
        settings = OmegaConf.masked_copy(config, [str(key) for key in config if key != "hydra"])
        self._config = cast(dict[str, Any], OmegaConf.to_container(settings, resolve=True))
        self._folder = folder / f"{number}-{case.algorithm}"
        self.summaries: list[Summary] = []  # one for each run so far

    def add(self) -> Summary:
        """Run the case once more without printing anything, and return the run's summary."""
        info = describe_run(self.setup, self._config, None)
        folder = self._folder / str(len(self.summaries))
        outcome = execute_and_record(self.setup, info, self._notices, folder, Progress(Console(file=io.StringIO())))
        if outcome.failure is not None:
            raise outcome.failure
        self.summaries.append(outcome.summary)
        return outcome.summary


def measure(suite: Suite, folder: Path, progress: Progress, begin_s: float) -> list[CaseRuns]:
    """Run a suite, and write the runs to the subfolders `real`, `stored` and `meanwhile` of `folder`.

    Args:
        begin_s: the `time.monotonic` from which `suite.limit_s` counts. The time of a first calibration is not counted.
    """
    real = [Runs(case, "cpu", folder / "real", number) for number, case in enumerate(suite.cases)]
    left_s = suite.limit_s - (time.monotonic() - begin_s) - everything.FITTING_S  # reserves time for the final fit
    open_calibration(progress)
    transport = stored_calibration.value("transport.auto")  # how the calibration's workers exchanged tensors
    prepare_calibration(parts.replace_gloo(set(parts.WITH_GLOO), transport), progress)
    if transport != find_default_transport():
        progress.say(f"note: the calibration is of hardware.transport={transport}, so the real runs use that")
        real = [Runs(case, "cpu", folder / "real", number, transport) for number, case in enumerate(suite.cases)]
    calibrated_s = time.monotonic()  # `left_s` counts from here, so the time of calibrating is not charged
    stored = _predict_cases(suite.cases, folder / "stored", transport, progress)
    predicting_s = time.monotonic() - calibrated_s
    until_s = calibrated_s + left_s - SPARE * predicting_s  # leaves time to predict all cases again
    calibration = everything.Calibration()
    _take_turns(suite, real, calibration, until_s, progress)
    with stored_calibration.at(folder / "calibration.yaml"):
        progress.say("fitting the calibration that was measured between the real runs")
        calibration.write()
        meanwhile = _predict_cases(suite.cases, folder / "meanwhile", transport, progress)
    rows = zip(suite.cases, real, stored, meanwhile, strict=True)
    return [
        CaseRuns(case, runs.setup.num_workers, runs.summaries, {"stored": twin, "meanwhile": priced})
        for case, runs, twin, priced in rows
    ]


def _predict_cases(cases: Sequence[SuiteCase], folder: Path, transport: str, progress: Progress) -> list[Summary]:
    summaries = []
    with progress.phase(f"predicting ({folder.name})", len(cases), of="cases", rate="") as update:
        update(0)
        for number, case in enumerate(cases):
            summaries.append(Runs(case, TWIN, folder, number, transport).add())
            update(number + 1)
    return summaries


def _take_turns(
    suite: Suite, real: Sequence[Runs], calibration: everything.Calibration, until_s: float, progress: Progress
) -> None:
    """Alternate between running all cases and one round of the calibration, for as long as time allows."""
    begin_s = time.monotonic()
    with progress.phase("running for real", 100, of="%", rate="") as update:
        update(0)
        for rounds_done in range(1, suite.most_runs + 1):
            calibration.rounds.measure()
            for runs in real:
                runs.add()
            round_s = (time.monotonic() - begin_s) / rounds_done
            rounds_that_fit = int((until_s - begin_s) / round_s)
            rounds_planned = min(suite.most_runs, max(suite.least_runs, rounds_done, rounds_that_fit))
            update(100 * rounds_done // rounds_planned)
            if rounds_done == rounds_planned:
                break
