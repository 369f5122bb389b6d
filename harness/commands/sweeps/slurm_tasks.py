"""Does the work of a job on its nodes, which is a run, a calibration or a baseline, and writes its end to a journal."""

import os
import signal
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from copy import copy
from dataclasses import replace
from pathlib import Path
from typing import Any, override

from hydra._internal.callbacks import Callbacks
from hydra.core.singleton import Singleton
from omegaconf import DictConfig
lazy from submitit import JobEnvironment  # an optional package
lazy from submitit.core.utils import UncompletedJobError  # an optional package
lazy from submitit.helpers import DelayedSubmission  # an optional package

from harness.calibration.in_use import share_calibration
from harness.commands.slurm.submitting import TIME_LIMIT
from harness.commands.sweeps import baseline_jobs, journal
from harness.commands.sweeps.job import share_claims_of_sweep
from harness.commands.sweeps.journal import EndedJob, Status
from harness.commands.sweeps.log import LOG, redirect_output
from harness.commands.sweeps.plan import SweepJob
from harness.environment.hidden import scrubbed
from harness.environment.interrupts import interrupt
from harness.environment.user_signals import as_sigterm
from harness.errors import UserError
from harness.runner.build import build_setup
from harness.settings.invocation import BASELINE_PART, RUN_PART
from harness.settings.mistakes import MISTAKES, sentence
from harness.settings.own_folder import keep_runs_together

_PART = "++hydra.callbacks.report.part="  # tells a job whether to do only its run, or only its baselines


class Task(ABC):
    """A function that submitit pickles, and calls in each task of a job.

    Args:
        launcher: Hydra's launcher, which composes and runs one job when it is called.
        directory: the folder of the journal.
        entry: the job's line in that journal.
        jobs: the jobs of the sweep that it runs or serves.
    """

    def __init__(self, launcher: Any, directory: Path, entry: EndedJob, jobs: Sequence[SweepJob]) -> None:
        self._launcher = launcher
        self._directory = directory
        self._entry = entry
        self._jobs = jobs
        self._hydra_state = Singleton.get_state()  # Hydra's global state, which the launcher restores on the node

    def record_submission(self, job_id: str) -> None:
        """Add the job to its journal."""
        (self._directory / self._entry.folder).mkdir(parents=True, exist_ok=True)
        journal.add(self._directory, replace(self._entry, result=f"as Slurm's job {job_id}", job_id=job_id))

    def __call__(self) -> None:
        """Do the work. An error is recorded, and raised again so that Slurm starts no job that needs this one."""
        signal.signal(signal.SIGTERM, interrupt)  # submitit would ignore scancel until Slurm kills the job
        self._start_s = time.monotonic()
        try:
            self._work()
        except UncompletedJobError:  # submitit raises this shortly before Slurm's time limit, if it will not requeue
            if journal.read(self._directory).get(self._entry.number, self._entry).status != "finished":
                self._record_end("failed", TIME_LIMIT)
            raise
        except KeyboardInterrupt as signalled:
            print(f"interrupted {signalled}", file=sys.stderr)
            sys.exit(130)
        except Exception as error:
            self._record_end("failed", sentence(error) if isinstance(error, MISTAKES) else repr(error))
            raise

    def checkpoint(self) -> Any:
        """Return what submitit runs again after a preemption or a time limit."""
        return DelayedSubmission(self)

    @abstractmethod
    def _work(self) -> None: ...

    def _launch(self, launcher: Any, job: SweepJob, *overrides: str) -> Any:
        """Run a job in this process. The launcher takes its overrides, its folder's key, number and id, and a state."""
        return launcher([*job.for_launcher(), *overrides], "hydra.sweep.dir", job.number, "", self._hydra_state)

    def _record_end(self, status: Status, result: str) -> None:
        task = JobEnvironment()
        if task.global_rank == 0:
            entry = replace(self._entry, status=status, result=scrubbed(result), job_id=task.job_id)
            journal.add(self._directory, replace(entry, took_s=time.monotonic() - self._start_s))


class RunTask(Task):
    """Runs one job of the sweep, which records its usual ends itself."""

    @override
    def _work(self) -> None:
        (job,) = self._jobs
        overrides = [_PART + RUN_PART] if job.needs.baseline else []
        _ = self._launch(self._launcher, job, *overrides).return_value  # this raises the job's error


class SupportTask(Task):
    """Measures something that several jobs need, in a job of one task."""

    @override
    def _work(self) -> None:
        folder = self._directory / self._entry.folder
        folder.mkdir(parents=True, exist_ok=True)
        with as_sigterm(), redirect_output(folder / LOG):
            result = self._measure()
        self._record_end("finished", result)

    @abstractmethod
    def _measure(self) -> str:
        """Do the work, and return its result in a few words."""

    def _call_as(self, job: SweepJob, function: Callable[[DictConfig], Any], *overrides: str) -> Any:
        """Call a function with a job's configuration. Hydra writes no file for it, and runs no callback."""

        def call(config: DictConfig) -> Any:
            with keep_runs_together(config), share_claims_of_sweep():
                return function(config)

        launcher = copy(self._launcher)
        launcher.task_function = call
        launcher.hydra_context = replace(launcher.hydra_context, callbacks=Callbacks())
        return self._launch(launcher, job, "hydra.output_subdir=null", *overrides).return_value


class CalibrationTask(SupportTask):
    """Calibrates a compute node for the twins of the sweep."""

    @override
    def _measure(self) -> str:
        with share_calibration(self._directory.parent) as calibrate:
            for job in self._jobs:
                self._call_as(job, build_setup)
            calibrate()
        return f"on {os.uname().nodename}"


class BaselineTask(SupportTask):
    """Trains the baseline that some jobs share, and their runs on one worker."""

    @override
    def _measure(self) -> str:
        failures = []
        served = 0
        for job in self._jobs:
            folder = self._directory.parent / job.folder
            # A baseline that depends on its run's length can train only once the run has finished (`is_waiting`).
            if baseline_jobs.lacks_baseline(folder) and (baseline_jobs.is_waiting(folder) or not job.needs.length):
                try:
                    self._call_as(job, baseline_jobs.train_baselines, _PART + BASELINE_PART)
                    served += 1
                except MISTAKES as error:  # the other jobs still need their baseline
                    failures.append(f"for job {job.number}, {sentence(error)}")
        if failures:
            raise UserError(failures[0])
        return f"on {os.uname().nodename}" if served else "no finished run needs it"
