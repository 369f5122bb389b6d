"""Runs one case on the GPUs, on the CPU and on the simulated twin, and compares the results.

If a case has more ranks than the machine has GPUs, the ranks share these, and still use NCCL. That shows wrong values
and hangs, but no times. On a single GPU every case has at least two ranks, and is timed with one worker if it can be.
"""

import shlex
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from safetensors.torch import load_file

from hardware.real.cores.cuda import SHARING_VARIABLE
from harness.commands.fidelity.gpus.cases import ChosenCases, GpuCase
from harness.commands.fidelity.gpus.isolated import EndedProcess, run_command
from harness.commands.fidelity.gpus.machine import GpuMachine
from harness.core.checkpoints.folder import CheckpointFolder
from harness.core.contract.interleaving import FILE as DECISIONS
from harness.errors import describe_error
from harness.records.record import Record

TOLERANCE = 1e-9  # the allowed difference of a float64 weight; another order of summation changes it by about 1e-15
INTERRUPTED = 130  # the exit status of a run that has saved and stopped
USUAL = "baseline=none", "tracking=files", "target.loss=null"  # the settings of every run
TIMEOUT = "hardware.timeout_s=60"


class _Failed(Exception):
    """Raised when a run has failed. The message names the run and the reason."""


@dataclass
class CaseCheck:
    """The result of one case.

    Args:
        num_gpus, num_ranks: those of the run whose values are compared. With more ranks than GPUs, they share these.
        skipped: why the case has not run, or "".
        commands: its commands, in order.
        losses: the final train/loss on the GPUs and on the CPU.
        difference: the largest difference of a final weight between the GPUs and the CPU.
        rates: the samples per second of the real GPUs and of their twin, by "real" and "predicted".
        shares: the fractions of time in computing, communication and so on, by the same keys.
        failures: one sentence for each run that has failed, with its process.
    """

    case: GpuCase
    num_gpus: int = 0
    num_ranks: int = 0
    skipped: str = ""
    commands: list[str] = field(default_factory=list)
    losses: tuple[float, float] | None = None
    difference: float | None = None
    rates: dict[str, float] = field(default_factory=dict)
    shares: dict[str, dict[str, float]] = field(default_factory=dict)
    failures: list[tuple[str, EndedProcess | None]] = field(default_factory=list)

    @property
    def shares_gpus(self) -> bool:
        """Whether the values come from ranks that have shared a GPU."""
        return self.num_ranks > self.num_gpus

    @property
    def is_wrong(self) -> bool:
        """Whether a run has failed, or the values differ. A wrong prediction of time is only reported."""
        return bool(self.failures) or (self.difference is not None and not self.difference <= TOLERANCE)


class Check:
    """The runs that check one case: on the GPUs, on the CPU and simulated.

    Args:
        folder: the parent of the runs' folders and logs.
        limit_s: the time after which a run counts as hanging.
    """

    def __init__(self, case: GpuCase, choice: ChosenCases, machine: GpuMachine, folder: Path, limit_s: float) -> None:
        self.result = CaseCheck(case)
        self._case = case
        self._choice = choice
        self._machine = machine
        self._folder = folder
        self._limit_s = limit_s

    def run(self) -> None:
        """Run the case and fill in the result. If one run fails, the other runs are still tried."""
        case = self._case
        count = len(self._machine.devices)
        requested = self._choice.num_workers
        workers = requested or case.workers(max(count, case.least_gpus, 1 if self._machine.is_exclusive else 2))
        ranks = workers + case.servers
        if ranks < case.least_gpus:
            self.result.skipped = f"needs hardware.num_workers={case.least_gpus - case.servers} or more"
            return
        if ranks > count and self._machine.is_exclusive:
            self.result.skipped = f"needs {ranks} GPUs, and there {f'are {count}' if count > 1 else 'is 1'}"
            return
        self.result.num_ranks = ranks
        self.result.num_gpus = min(ranks, count)
        parts = [(self._compare_values, workers)]
        timed_workers = requested or case.workers(max(count, case.least_gpus))
        if case.timed and timed_workers + case.servers <= count:  # the times of ranks that share a GPU mean nothing
            parts += [(self._time_gpus, timed_workers), (self._predict, timed_workers)]
        for part, num_workers in parts:
            try:
                part([*f"algorithm={case.algorithm}".split(), f"hardware.num_workers={num_workers}", *USUAL])
            except _Failed as failure:
                self.result.failures.append(failure.args)
            except Exception as error:  # for example, a run has not written an expected file
                self.result.failures.append((f"its results cannot be read: {describe_error(error)}", None))

    @property
    def _gpus(self) -> list[str]:
        return ["hardware=gpus", TIMEOUT, *self._choice.hardware]

    def _compare_values(self, common: Sequence[str]) -> None:
        """Compare the final weights in float64. The CPU repeats the order in which the GPUs took their batches."""
        settings = [*common, *self._case.values.split(), "problem.dtype=float64", "budget.observations=2"]
        if self._case.resumes:
            on_gpus = self._stop_and_resume([*settings, *self._gpus])
            replay = []
        else:
            on_gpus = self._run("values", "the run on GPUs", [*settings, *self._gpus])
            has_recorded_order = (on_gpus / DECISIONS).exists()
            replay = [f"replay={on_gpus}"] if has_recorded_order else []
        on_cpu = self._run("cpu", "the run on the CPU", [*settings, "hardware=sim_cpu", *replay])
        actual, expected = (load_file(folder / "model.safetensors") for folder in (on_gpus, on_cpu))
        differences = [(actual[name] - expected[name]).abs().nan_to_num(float("inf")).max() for name in expected]
        self.result.difference = float(max(differences))
        self.result.losses = Record(on_gpus).summary()["train/loss"], Record(on_cpu).summary()["train/loss"]

    def _stop_and_resume(self, settings: Sequence[str]) -> Path:
        """Ask a run to save and stop after its first step, as SIGTERM would, and resume it."""
        folder = self._folder / "values"

        def ask_to_stop() -> None:
            with suppress(FileNotFoundError):  # until the run has made its folder
                CheckpointFolder(folder).stop_file.touch()

        self._run("values", "the run that saves", [*settings, "checkpoint.every_s=3600"], INTERRUPTED, ask_to_stop)
        CheckpointFolder(folder).stop_file.unlink(missing_ok=True)
        self._run_command("resumed", "the resumed run", [f"resume={folder}"])
        return folder

    def _list_timed_settings(self, common: Sequence[str]) -> list[str]:
        return [*common, *self._case.timed.split(), "budget.observations=3", "weights.save=false", *self._choice.timed]

    def _time_gpus(self, common: Sequence[str]) -> None:
        """Measure the throughput after the first evaluation point, since the first steps load kernels."""
        record = Record(self._run("timed", "the timed run", [*self._list_timed_settings(common), *self._gpus]))
        rows = [row for row in record.rows() if row["progress/sample"] > 0]
        start = rows[0] if len(rows) > 1 else {"progress/sample": 0, "time/run_s": 0.0}  # one point: use the whole run
        samples = rows[-1]["progress/sample"] - start["progress/sample"]
        seconds = rows[-1]["time/run_s"] - start["time/run_s"]
        self._record_rate("real", samples / seconds, record)

    def _predict(self, common: Sequence[str]) -> None:
        tf32 = [setting for setting in self._choice.hardware if setting.startswith("hardware.tf32=")]
        settings = [*self._list_timed_settings(common), "++problem.fake=true", *self._machine.twin(), *tf32]
        record = Record(self._run("predicted", "the prediction", settings))
        summary = record.summary()
        if "predicted/step_s" not in summary:
            raise _Failed(f"there is no prediction: {summary.get('predicted/unknown')}", None)
        self._record_rate("predicted", summary["predicted/step_samples"] / summary["predicted/step_s"], record)

    def _record_rate(self, clock: str, samples_per_s: float, record: Record) -> None:
        self.result.rates[clock] = samples_per_s
        self.result.shares[clock] = {key: value for key, value in record.summary().items() if key.startswith("perf/")}

    def _run(
        self, name: str, title: str, settings: Sequence[str], status: int = 0, meanwhile: Callable[[], object] = tuple
    ) -> Path:
        """Run a command in the folder `name`, and return that. Raise `_Failed` unless the exit status is `status`.

        `title` names the run in errors. `meanwhile` is called repeatedly during the run; the default does nothing.
        """
        places = f"runs_dir={self._folder}", f"hydra.run.dir={self._folder / name}"
        self._run_command(name, title, [*_drop_repeats(settings), *places], status, meanwhile)
        return self._folder / name

    def _run_command(
        self, name: str, title: str, settings: Sequence[str], status: int = 0, meanwhile: Callable[[], object] = tuple
    ) -> None:
        variables = {SHARING_VARIABLE: "1"} if self.result.shares_gpus and name in ("values", "resumed") else {}
        assignments = [f"{variable}={value}" for variable, value in variables.items()]
        self.result.commands.append(shlex.join([*assignments, "twinclock", "run", *settings]))
        ended = run_command(settings, variables, self._folder / f"{name}.log", self._limit_s, meanwhile)
        if ended.status is None:
            raise _Failed(f"{title} did not end within {self._limit_s:g} s", ended)
        if ended.status != status:
            raise _Failed(f"{title} failed: {ended.reason}", ended)


def _drop_repeats(settings: Sequence[str]) -> list[str]:
    """Return the last setting of each key. Choosing another problem drops the earlier problem's settings.

    >>> _drop_repeats(["problem=cnn", "problem.hidden=8", "seed=1", "problem=svm", "seed=2"])
    ['seed=2', 'problem=svm']
    """
    last: dict[str, str] = {}
    for setting in settings:
        if (key := setting.partition("=")[0]) == "problem":
            last = {name: earlier for name, earlier in last.items() if name.partition(".")[0] != "problem"}
        last[key] = setting
    return list(last.values())
