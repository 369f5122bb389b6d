"""Run the script in a process that torchrun has started, and record its steps, operations and logged numbers."""

import json
import math
import os
import pickle
import resource
import sys
import time
from array import array
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any, override

import numpy as np
import torch
import torch.distributed as dist

from hardware.launcher.common import wandb_calls
from hardware.launcher.common.guard import descendants
from hardware.launcher.common.options import LaunchOptions
from hardware.launcher.common.output import open_standard_streams
from hardware.launcher.common.script import Script, exit_status, note_of, seed_rank
from hardware.launcher.common.spawning import apply_changes, borrow_variables
from hardware.launcher.common.steps import StepCounter, StepLimitReached
from hardware.launcher.real.collectives import Collectives
from hardware.launcher.real.files import RankFiles, RoleFiles, ScriptJob
from hardware.launcher.real.spawns import (
    STOP,
    RankArguments,
    RecordingParent,
    needs_other_ranks,
    resolve_size,
    watch_groups,
)
from hardware.real.backend import gloo_threads
from hardware.real.timing.breakdown import Details, Ledger
from hardware.real.timing.disturbance import TICK_S, CoreWatch
from hardware.real.timing.meter import CommunicationMeter
from hardware.real.timing.stopwatch import Stopwatch, stopwatch_of
from hardware.real.workers.worker_process import keep_freed_memory
from hardware.timeline import events_kept
from harness.environment.json_lines import write_line
from harness.environment.patching import patch
from harness.environment.system import pin
from harness.errors import TwinclockError


class ScriptStopwatch(Stopwatch):
    """The host's clock until the script shows which GPU it uses, and events on that GPU's stream from then on.

    Readings of the host's clock are negative, to tell them from the numbers of events.
    """

    def __init__(self) -> None:
        self.device: torch.device | None = None  # the GPU, once the script has shown it
        self._events: Stopwatch | None = None
        self._holders: list[Callable[[], Iterable[array]]] = []  # each returns readings that are still needed

    def see(self, tensors: Any) -> None:
        """Switch to the GPU of a tensor, or of the first one in nested lists, unless a GPU is in use already."""
        while isinstance(tensors, list) and tensors:
            tensors = tensors[0]
        if self.device is None and getattr(tensors, "is_cuda", False):
            self.device, self._events = tensors.device, stopwatch_of(tensors.device, "nccl")
            self._events.keep_readings(lambda: [readings for holder in self._holders for readings in holder()])

    @override
    def now(self) -> float:
        return -time.perf_counter() if self._events is None else self._events.now()

    @override
    def seconds(self, notes: np.ndarray) -> np.ndarray:
        event_times_s = notes if self._events is None else self._events.seconds(np.where(notes < 0, np.nan, notes))
        return np.where(notes < 0, -notes, event_times_s)

    @override
    def peek_seconds(self, notes: np.ndarray) -> np.ndarray:
        event_times_s = notes if self._events is None else self._events.peek_seconds(np.where(notes < 0, np.nan, notes))
        return np.where(notes < 0, -notes, event_times_s)

    @override
    def keep_readings(self, list_readings: Callable[[], Iterable[array]]) -> None:
        self._holders.append(list_readings)


class _Cores(CoreWatch):
    """Counts the processes that the script starts, such as a DataLoader's workers, as its own."""

    @override
    def _read_cpu_times(self) -> tuple[float, float]:
        ended = os.times()
        ticks = 0
        for child in descendants(os.getpid()):
            with suppress(OSError):  # it has ended; the fields below are utime, stime, cutime and cstime of proc(5)
                ticks += sum(map(int, Path(f"/proc/{child}/stat").read_text().rpartition(")")[2].split()[11:15]))
        own_s = time.process_time() + ended.children_user + ended.children_system + ticks * TICK_S
        return own_s, 0.0  # no time is counted for a parent process


class ScriptRecorder:
    """Records what the script of this process does from now on, and calls `after_step` at each step's end."""

    def __init__(self, job: ScriptJob, rank: int, files: RankFiles) -> None:
        self._job = job
        self._files = files
        self._pid = os.getpid()
        self.after_step: Callable[[], None] = lambda: None
        self._journal = os.open(files.journal, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        self._stopwatch = ScriptStopwatch()
        self._meter = CommunicationMeter(self._stopwatch)
        self._meter.calls_left = self._kept = events_kept(int(os.environ.get("WORLD_SIZE", 1)))  # for the timeline
        self._collectives = Collectives(self._meter, rank, self._stopwatch.see)
        self._steps = StepCounter(self._record_step, job.options.steps)
        self._ends = array("d")  # the stopwatch's reading at the end of each step
        self._stopwatch.keep_readings(lambda: [self._ends])
        # (CPU seconds, bytes sent) at the end of the first step, at the end of the latest one, and at the start
        self._first = self._last = self._start = time.thread_time(), 0
        self._cores = _Cores(os.sched_getaffinity(0))
        self._peak_bytes = 0  # on the GPU, before the script last reset torch's counter
        patch(torch.cuda, "reset_peak_memory_stats", self._wrap_peak_reset())
        patch(torch.cuda.memory, "reset_peak_memory_stats", torch.cuda.reset_peak_memory_stats)
        wandb_calls.listen(lambda values: self.write("logged", self._steps.count, values))
        self.write("started")

    def write(self, event: str, *details: Any) -> None:
        """Append an event to the journal, which the launcher can read even if this process is killed."""
        if os.getpid() == self._pid:
            write_line(self._journal, json.dumps([event, time.perf_counter(), *details]))

    def close(self) -> None:
        """Stop recording."""
        self._collectives.detach()
        self._steps.close()

    def _wrap_peak_reset(self) -> Callable[..., None]:
        reset = torch.cuda.reset_peak_memory_stats

        def keep_and_reset(device: Any = None) -> None:
            self._peak_bytes = max(self._peak_bytes, torch.cuda.max_memory_allocated(device))
            reset(device)

        return keep_and_reset

    def _record_step(self, parameters: list[Any]) -> None:
        if not self._ends:  # the measured span begins at the end of the first step
            self._stopwatch.see(parameters)
            if self._job.cpus is not None:
                gloo_threads.keep_quiet(self._job.everywhere, shared=self._job.shares_cores)
            self._cores = _Cores(os.sched_getaffinity(0))
            self._first = time.thread_time(), self._meter.sent_bytes
        if self._stopwatch.device is not None:  # the stream of the optimizer is the one that computes
            self._meter.stream = torch.cuda.current_stream(self._stopwatch.device)
        self._ends.append(self._stopwatch.now())
        self._last = time.thread_time(), self._meter.sent_bytes
        self._collectives.release()
        self._collectives.sent.cut()
        write_line(self._journal, f'["stepped", {time.perf_counter():.9f}]')
        self.after_step()

    def finish(self) -> None:
        """Write the ledger, whose CPU time and bytes cover the same span as `ScriptAttempt.workers`."""
        meter = self._meter
        seconds = self._stopwatch.seconds
        device = self._stopwatch.device
        finish_s = float(seconds(np.array([self._stopwatch.now()]))[0])
        has_two_steps = len(self._ends) > 1  # otherwise the span is the whole script
        first_cpu_s, first_bytes = self._first if has_two_steps else self._start
        last_cpu_s, last_bytes = self._last if has_two_steps else (time.thread_time(), meter.sent_bytes)
        logs = dict(meter.collectives)
        calls = {name: log.calls for name, log in logs.items()}
        tables = {name: seconds(log.table()) for name, log in logs.items()}
        ledger = Ledger(
            finish_s=finish_s,
            busy_s=last_cpu_s - first_cpu_s if device is None else math.inf,
            pauses=[],
            collectives=tables,
            messages=seconds(meter.messages.table()),
            waits=np.zeros((0, 2)),
            sent_bytes=last_bytes - first_bytes,
            peak_bytes=resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024,
            device_peak_bytes=max(self._peak_bytes, torch.cuda.max_memory_allocated(device)) if device else None,
            details=Details(self._kept, seconds(np.array(self._ends)), None, calls, meter.messages.calls, []),
            cores=self._cores.usage(),
            thinned=meter.describe_thinning(),
            routes=meter.messages.routes.describe(),
        )
        self._files.sent.write_bytes(pickle.dumps(self._collectives.sent.steps))
        self._files.ledger.write_bytes(pickle.dumps(ledger))
        self.write("finished", meter.sent_bytes)


def main() -> None:
    """Run the job in the folder that the command line names, as the rank that torchrun's environment names."""
    folder = Path(sys.argv[1])
    rank = int(os.environ["RANK"])
    job = ScriptJob.read(folder)
    attempt = int(os.environ["TORCHELASTIC_RESTART_COUNT"])
    options = job.options
    parent = RecordingParent(folder, attempt, rank, is_alone=rank == 0, knows_rank=bool(options.rank_flag))
    if not parent.is_needed():
        os._exit(0)  # rank 0 has turned out to be a parent, which starts all ranks itself
    seed_rank(options.seed, rank)
    recorder = _begin_recording(job, rank, RankFiles(folder, attempt, rank))

    def record_forked_rank(seat: RankArguments) -> None:
        recorder.close()
        _take_seat(seat, job)

    recorder.after_step = parent.role.note_step
    parent.install(record_forked_rank, partial(recorder.write, "note"))
    try:
        _make_script(options).run(rank)
    except TwinclockError as error:
        recorder.write("failed", note_of(error, rank))
        sys.exit(getattr(error, "status", 1))
    except KeyboardInterrupt:
        sys.exit(130)  # the launcher says so, once for all ranks
    parent.finish()
    _end_recording(recorder, options)


def arrive(*fields: Any) -> None:
    """Set up a process that was spawned without a fork, before it imports the script; `fields` are `RankArguments`."""
    seat = RankArguments(*fields)
    job = ScriptJob.read(Path(seat.folder))
    seed_rank(job.options.seed, seat.rank, seat.number)
    _take_seat(seat, job)
    _make_script(job.options).prepare()


def _take_seat(seat: RankArguments, job: ScriptJob) -> None:
    """Begin to record in this spawned process, and wrap the `Process.run` that it is about to call."""
    apply_changes(seat.variables)
    saved_stderr = os.dup(2)
    bootstrap = BaseProcess._bootstrap  # type: ignore[attr-defined]  # the method that calls `run` in a new process
    recorder = _begin_recording(job, seat.rank, RankFiles(Path(seat.folder), seat.attempt, seat.rank, seat.number))
    open_standard_streams()
    _watch_first_group(seat, recorder)

    def run_and_record(run: Callable[[], None]) -> None:
        try:
            run()
        except StepLimitReached:
            os.kill(seat.parent, STOP)
        except BaseException as error:
            if not isinstance(error, SystemExit) or exit_status(error):
                recorder.write("failed", note_of(error, seat.rank))
                if seat.rank not in job.outputs:
                    os.dup2(saved_stderr, 2)  # Python prints the traceback, and nothing raises it in the parent
                raise
        _end_recording(recorder, job.options)

    def begin(process: Any, *arguments: Any, **options: Any) -> int:
        bootstrap_patch.undo()
        process.run = partial(run_and_record, process.run)
        return bootstrap(process, *arguments, **options)

    bootstrap_patch = patch(BaseProcess, "_bootstrap", begin)


def _watch_first_group(seat: RankArguments, recorder: ScriptRecorder) -> None:
    """Tell the other processes, at a spawned process's first group, whether its parent is a rank of torchrun."""
    files = RoleFiles(Path(seat.folder), seat.attempt)
    restore_variables = borrow_variables({} if seat.may_group else seat.inherited)
    is_first = True

    def note_group(size: int | None) -> None:
        nonlocal is_first
        if not is_first:
            return
        is_first = False
        restore_variables()
        if needs_other_ranks(seat, resolve_size(size)):  # each of torchrun's ranks trains in a child
            recorder.close()  # the children of the other ranks do not record either
            unchanged = [name for name, value in seat.variables.items() if os.environ.get(name) == value]
            apply_changes({name: seat.inherited[name] for name in unchanged})
            files.spawned.unlink(missing_ok=True)
            files.shared.touch()
        else:  # the spawn makes a group of its own, so the script is a parent
            files.grouped.touch()

    watch_groups(note_group)


def _make_script(options: LaunchOptions) -> Script:
    return Script(options.script, options.arguments_of_rank(), options.is_module)


def _begin_recording(job: ScriptJob, rank: int, files: RankFiles) -> ScriptRecorder:
    _redirect_output(job.outputs.get(rank))
    if job.cpus is not None:
        pin(job.cpus[rank % len(job.cpus)])
        keep_freed_memory()
    return ScriptRecorder(job, rank, files)


def _end_recording(recorder: ScriptRecorder, options: LaunchOptions) -> None:
    recorder.finish()
    gloo_threads.release()
    if options.steps is not None and dist.is_initialized():  # a script that was stopped has not done it
        dist.destroy_process_group()


def _redirect_output(outputs: tuple[str, str] | None) -> None:
    """Send this rank's output and errors to the launcher's files, or nowhere."""
    for number, path in enumerate(outputs or (os.devnull, os.devnull), 1):
        descriptor = os.open(path, os.O_WRONLY | os.O_APPEND)
        os.dup2(descriptor, number)
        os.close(descriptor)
