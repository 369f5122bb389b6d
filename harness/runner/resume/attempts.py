"""Executes a program, and restarts it from its last checkpoint after each fault, as torchrun restarts all ranks."""

import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from types import FrameType

from hardware.base import Execution
from harness.core.checkpoints.attempt import LOAD_S, SAVE_S, Attempt, Killed, Stopped
from harness.core.checkpoints.folder import CheckpointFolder
from harness.core.checkpoints.spent import PARTS, Spent
from harness.core.program.program import Program
from harness.errors import TooManyFaults, UserError, unwritable
from harness.records.metrics import Summary
from harness.runner.evaluation.live import Live
from harness.runner.resume.counts import add_counts_, restore_counts
from harness.runner.setup import Setup

Execute = Callable[[Program, Live], Execution]


class Attempts:
    """The executions of one run. An injected fault ends an execution, and the next one starts from a checkpoint.

    Args:
        folder: the run's checkpoint folder, which may hold a checkpoint to resume from; None if the run saves none.

    Attributes:
        attempt: the latest attempt that has begun.
        spent: the run time so far, divided into productive steps, saving, lost steps, detection and restarts.
        was_told_to_stop: whether SIGTERM or Ctrl-C has asked for a last checkpoint.
    """

    def __init__(self, setup: Setup, folder: CheckpointFolder | None) -> None:
        self._setup = setup
        self._folder = folder
        self._settings = setup.settings.faults
        start = folder.latest() if folder else None
        self.spent = start.spent if start else Spent()
        self.was_told_to_stop = False
        self._schedule = self._settings.schedule(setup.settings.seed, setup.machine.hosts)
        # `_fault` is always the next fault. A resumed run skips those that it has had.
        self._fault = next((fault for fault in self._schedule if fault.time_s > self.spent.total_s), None)
        self.attempt = Attempt(setup.settings.checkpoint, folder, start, self.spent, self._fault)

    def execute(
        self, program: Program, live: Live, say: Callable[[str], None], execute: Execute | None = None
    ) -> Execution:
        """Execute the program again after each fault, and return the last execution. `live` keeps the rows of all.

        Args:
            say: prints a line.
            execute: takes the place of `Hardware.execute`.
        """
        with self._save_on_signal(live):
            while True:
                self.attempt = restore_counts(self.attempt, program, self._setup.machine.workers_offered)
                live.begin(self.attempt)
                program = replace(program, attempt=self.attempt, knows_initial_metrics=live.knows_initial_metrics)
                execution = (execute or self._setup.machine.execute)(program, live)
                ended_host_s = time.perf_counter()
                before = self.attempt.before(live.began_host_s)
                load_s = execution.metrics.pop(LOAD_S, None)
                save_s = execution.metrics.pop(SAVE_S, 0.0)
                killed = execution.failure
                if not isinstance(killed, Killed):
                    break
                self._count_lost_time(before, load_s, 0.0 if killed.host_s is None else ended_host_s - killed.host_s)
                failure = self._prepare_restart(execution, live, say)
                if failure is not None:
                    return Execution(failure=failure)
        # No fault has ended this execution, so the time beyond loading and saving was productive.
        add_counts_(execution, self.attempt.counted)
        self.spent = before.plus(restart_s=load_s or 0.0, save_s=save_s)
        self.spent = self.spent.until(before.total_s + execution.run_s, "productive_s")
        if isinstance(execution.failure, Stopped):
            execution.failure = KeyboardInterrupt("after a last checkpoint")
        return execution

    def goodput(self) -> Summary:
        """Return the breakdown of a finished run's time, by keys of docs/reference/metrics.md."""
        spent = self.spent
        if not (self._folder or self._settings.is_on) or spent.total_s <= 0:
            return {}
        latest = self._folder.latest() if self._folder else None
        entries = {"goodput/frac": spent.productive_s / spent.total_s, "goodput/faults": spent.faults}
        entries |= {f"goodput/{part}": getattr(spent, part) for part in PARTS}
        hosts = len(set(self._setup.machine.hosts))
        return entries | {"goodput/checkpoints": latest.number if latest else 0, "goodput/hosts": hosts}

    def _count_lost_time(self, before: Spent, load_s: float | None, noticed_s: float) -> None:
        """Account for the time of an execution that a fault has ended.

        Args:
            before: the run time before this execution.
            load_s: the time that loading the checkpoint took; None if the fault came before it was loaded.
            noticed_s: the time from the fault until all ranks had ended.
        """
        fault = self.attempt.fault
        latest = self._folder.latest() if self._folder else None
        assert fault is not None
        has_saved = latest != self.attempt.start
        # No step follows the run's final checkpoint. If this execution has saved it, restart from the one before.
        if self._folder and latest and latest.is_last and has_saved:
            checkpoints = self._folder.kept()
            latest = checkpoints[-2] if len(checkpoints) > 1 else None
            self._folder.go_back(latest)
        if latest is not None and latest != self.attempt.start:  # the time up to the new checkpoint is not lost
            spent = latest.spent
        elif load_s is None and latest is not None:  # the fault came while the checkpoint was loaded
            spent = before.until(fault.time_s, "restart_s")
        else:
            spent = before.plus(restart_s=load_s or 0.0)
        self.spent = spent.until(fault.time_s, "lost_s")
        self._count_fault()
        self.spent = self.spent.plus(detect_s=noticed_s)
        self.attempt = replace(self.attempt, start=latest)

    def _prepare_restart(self, execution: Execution, live: Live, say: Callable[[str], None]) -> BaseException | None:
        """Prepare the next attempt, or return the error that prevents it."""
        start = self.attempt.start
        fault = self.attempt.fault
        is_real = self._setup.hardware.clock_kind == "wall"
        assert fault is not None
        failure = live.rewind(execution.observations, start.samples if start else 0)
        if failure is not None:
            return failure
        waited_from_s = self.spent.total_s
        self._wait_for_restart()
        if len(self.spent.faults) > self._settings.max_restarts:
            limit = f"faults.max_restarts={self._settings.max_restarts}"
            fix = "raise it or faults.mtbf_s, or lower checkpoint.every_s" if self._settings.mtbf_s else "raise it"
            return TooManyFaults(f"the run has had more faults than {limit} after {self.spent.total_s:.4g} s: {fix}")
        if self._folder is not None:
            self._folder.tidy()
        if self.was_told_to_stop:
            return KeyboardInterrupt("between two attempts")
        if is_real:
            origin = f"checkpoint {start.number}" if start else "the beginning"
            say(f"note: rank {fault.rank} was killed at {fault.time_s:.4g} s: the run restarts from {origin}")
            time.sleep(self.spent.total_s - waited_from_s)
        since_host_s = time.perf_counter() if is_real else None
        self.attempt = replace(self.attempt, spent=self.spent, fault=self._fault, restart_host_s=since_host_s)
        return None

    def _wait_for_restart(self) -> None:
        """Add the time of detection and restart. A fault during them starts both again (Daly's checkpointing model)."""
        while len(self.spent.faults) <= self._settings.max_restarts:
            fault_s = self._fault.time_s if self._fault else float("inf")
            for part, seconds in (("detect_s", self._settings.detect_s), ("restart_s", self._settings.restart_s)):
                self.spent = self.spent.until(min(fault_s, self.spent.total_s + seconds), part)
            if self.spent.total_s < fault_s * (1 - 1e-12):  # the restart has ended before the next fault
                return
            self._count_fault()

    def _count_fault(self) -> None:
        assert self._fault is not None
        self.spent = replace(self.spent, faults=[*self.spent.faults, self._fault._asdict()])
        self._fault = next(self._schedule, None)

    @contextmanager
    def _save_on_signal(self, live: Live) -> Iterator[None]:
        """Within this block, SIGTERM and Ctrl-C request a last checkpoint. A Ctrl-C after that ends the run at once.

        A second SIGTERM does not, since Slurm and torchrun may each send one.
        """
        folder = self._folder
        if folder is None:
            yield
            return

        def stop(number: int, frame: FrameType | None) -> None:
            if number == signal.SIGINT and self.was_told_to_stop:
                live.forgo_evaluations()
                raise KeyboardInterrupt
            self.was_told_to_stop = True
            try:
                folder.stop_file.touch()
            except OSError:
                raise KeyboardInterrupt from None
            if number == signal.SIGINT:
                with suppress(OSError):  # `print` would fail if the signal has interrupted another `print`
                    os.write(2, b"\nsaving a checkpoint; press Ctrl-C again to end the run at once\n")
            live.stop()  # last, since it raises `Cancelled` here if the signal has interrupted an evaluation

        try:
            folder.path.mkdir(exist_ok=True)
        except OSError as error:
            raise UserError(unwritable(folder.path, error)) from error
        folder.tidy()
        previous_handlers = {}
        if threading.current_thread() is threading.main_thread():
            previous_handlers[signal.SIGTERM] = signal.signal(signal.SIGTERM, stop)
            if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:  # a shell's background jobs ignore Ctrl-C
                previous_handlers[signal.SIGINT] = signal.signal(signal.SIGINT, stop)
        try:
            yield
        finally:
            for number, handler in previous_handlers.items():
                signal.signal(number, handler or signal.SIG_DFL)
            with suppress(UserError):
                folder.tidy()
