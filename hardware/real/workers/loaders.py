"""The loader processes of a real worker, which read its batches ahead.

They are forked, as those of torch's `DataLoader` are, before the worker reads a sample or connects to the others. Each
answers its requests in order, and leaves the rows in a slot of its `RowsFile`. They are killed when their worker
ends, however that happens.

A loader works in one of two ways. Usually it reads by index (`_serve_requests`), and `get_worker_info()` is None in it.
If the workers divide an iterable dataset (a "stream") as `program.division` says, it reads the next samples of its own
`Part` of the stream (`_serve_chunks`), which the worker collates. A loader has one thread of torch and no GPU.
"""

import fcntl
import gc
import os
import pickle
import signal
import stat
import sys
import time
from collections import deque
from collections.abc import Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count, cycle
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from typing import Any, NoReturn

import torch

from hardware.real.cores.rows_file import RowsFile
from hardware.real.workers.crew import as_failure
from hardware.real.workers.rank_place import RankPlace
from harness.core.program.program import Program
from harness.environment.blas_threads import set_blas_threads
from harness.environment.child_signals import ignore_sigterm
from harness.environment.parent import die_with_parent
from harness.environment.processes import describe_exit, find_open_files
from harness.environment.system import allowed_cpus, pin
from harness.environment.wandb_calls.receivers import RefusingReceiver
from harness.environment.wandb_calls.routing import send_calls_to
from harness.errors import RanOutOfMemory, TwinclockError, WorkerFailed
from harness.problems.base import Problem
from harness.problems.streams.part import Part, StreamChunk
from harness.state.random_streams import RandomStream

GRACE_S = 5.0  # seconds to wait for a killed process to end
# loaders ignore these signals, since their worker runs on until it has saved a checkpoint
FOR_THE_RUN = signal.SIGINT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2


@contextmanager
def loading(program: Program, place: RankPlace) -> Iterator[None]:
    """Give a rank its loader processes for the length of a block, if it needs any."""
    num_ranks = place.num_workers
    settings = program.loader
    is_server = place.rank >= program.workers(num_ranks)
    if not settings.num_workers or is_server or program.why_no_loaders(num_ranks):
        yield
        return
    problem = program.problem.for_loaders()
    processes = list[_LoaderProcess]()
    pins = settings.pin_memory and place.device.type == "cuda"
    # One thread copies the loaders' rows to pinned memory as they arrive.
    pinning = ThreadPoolExecutor(1, "pin_memory", torch.cuda.set_device, initargs=(place.device,)) if pins else None
    try:
        for number in range(settings.num_workers if program.division is None else program.division.loaders):
            name = f"loader {number} of {program.name_of(place.rank, num_ranks)}"
            processes.append(_LoaderProcess(name, number, problem, program, place))
        place.loaders = _Loaders(processes, pinning)
        place.loader_pids = [process.pid for process in processes]
        yield
    finally:
        place.loaders = None
        place.loader_pids = []
        for process in processes:
            process.end()
        if pinning is not None:
            pinning.shutdown(cancel_futures=True)
        for process in processes:
            process.close()


class _LoaderProcess:
    """A worker's side of one loader process."""

    def __init__(self, name: str, number: int, problem: Problem, program: Program, place: RankPlace) -> None:
        self._name = name
        self._timeout_s = place.crew.timeout_s
        self._file = RowsFile()
        self._stream = program.problem.training_stream
        requests, self._requests = Pipe(duplex=False)  # the local names are the loader's ends of the two pipes
        self._answers, answers = Pipe(duplex=False)  # an answer is empty; the rows are in the request's slot
        self._free = list[int]()  # the slots of `_file` that can be used again
        self._new_slots = count()
        self._numbers = count(1)  # numbers the requests
        self._answered = -1  # the number of answered requests; the first answer only reports that the loader is ready
        self._status: int | None = None  # the result of `waitpid`, once the process has ended
        parent = os.getpid()
        cpus = _choose_cpus(place)
        sys.stdout.flush()  # otherwise the child would inherit the buffered text, and print it again
        sys.stderr.flush()
        try:
            self.pid = os.fork()
        except OSError as error:
            raise WorkerFailed(f"{name} cannot be started ({error.strerror}): lower loader.num_workers") from None
        if self.pid == 0:  # this is the loader; neither of the two `_serve` functions returns
            try:
                _become_loader(parent, cpus)
                with send_calls_to(RefusingReceiver()):  # refuses a dataset's W&B calls, which cannot reach the run
                    if program.division is not None:
                        share_index, _ = program.share(place)
                        _serve_chunks(name, program, (share_index, number), self._file, requests, answers)
                    _serve_requests(name, problem, program, self._file, requests, answers)
            finally:
                os._exit(1)
        requests.close()
        answers.close()

    def ask(self, *request: Any) -> tuple[int, int]:
        """Send a request, and return its number and its slot."""
        slot = self._free.pop() if self._free else next(self._new_slots)
        with suppress(BrokenPipeError):  # the wait for the answer reports why the loader has ended
            self._requests.send((slot, *request))
        return next(self._numbers), slot

    def take(self, number: int, slot: int, pinned: bool) -> Any:
        """Wait for the answer to a request, and return the rows or the error."""
        self.wait(number)
        answer, pass_samples = self._file.read(slot, pinned)  # `pass_samples` is the length of a stream's first pass
        if self._stream is not None and pass_samples:
            self._stream.pass_samples = pass_samples
        self.release(slot)
        return answer

    def release(self, slot: int) -> None:
        """Let a later request reuse a slot. That is safe even before its answer, since a loader answers in order."""
        self._free.append(slot)

    def wait(self, number: int, is_limited: bool = True) -> None:
        """Wait until `number` requests have been answered, each within the timeout if `is_limited`."""
        while self._answered < number:
            has_started = self._answered >= 0  # like a worker's start, a loader's start has no time limit
            if not self._answers.poll(self._timeout_s if is_limited and has_started else None):
                fix = "raise it, or set loader.num_workers=0 if the dataset does not work in a forked process"
                raise WorkerFailed(f"{self._name} read no batch within hardware.timeout_s={self._timeout_s:g} s: {fix}")
            try:
                self._answers.recv_bytes()
            except EOFError:
                is_killed = self._wait_for_exit_code() == -signal.SIGKILL
                raise (RanOutOfMemory if is_killed else WorkerFailed)(self._describe_exit()) from None
            self._answered += 1

    def end(self) -> None:
        """Kill the process, unless it has ended."""
        if self._status is None:
            os.kill(self.pid, signal.SIGKILL)

    def close(self) -> None:
        """Close the loader's files once it has ended. A loader that hangs in a file system is left to the kernel."""
        self._collect_status()
        for file in (self._requests, self._answers, self._file):
            file.close()

    def _collect_status(self) -> None:
        deadline_s = time.monotonic() + GRACE_S
        while self._status is None and time.monotonic() < deadline_s:
            ended, status = os.waitpid(self.pid, os.WNOHANG)
            if ended:
                self._status = status
            else:
                time.sleep(0.001)

    def _wait_for_exit_code(self) -> int:
        if self._status is None:
            self._status = os.waitpid(self.pid, 0)[1]
        return os.waitstatus_to_exitcode(self._status)

    def _describe_exit(self) -> str:
        code = self._wait_for_exit_code()
        if code == -signal.SIGKILL:
            fix = "if memory has run out, lower loader.num_workers or loader.prefetch_factor"
            return f"{self._name} was killed by signal 9 (SIGKILL): {fix}"
        how = describe_exit(code)
        return f"{self._name} {how}: see what it printed, or set loader.num_workers=0 to read in the worker"


class _RowRequest:
    """A pending request for rows. The `pinning` thread, if there is one, takes the rows as soon as they arrive."""

    def __init__(self, process: _LoaderProcess, number: int, slot: int, pinning: ThreadPoolExecutor | None) -> None:
        self._process = process
        self._number = number
        self._slot = slot
        self._pinned: Future[Any] | None = pinning.submit(process.take, number, slot, pinned=True) if pinning else None

    def rows(self) -> Any:
        answer = self._pinned.result() if self._pinned else self._process.take(self._number, self._slot, pinned=False)
        if isinstance(answer, TwinclockError):
            raise answer
        return answer

    def cancel(self) -> None:
        if self._pinned is None:  # otherwise the pinning thread releases the slot
            self._process.release(self._slot)


class _Loaders:
    """Loader processes that get requests in turn."""

    def __init__(self, processes: list[_LoaderProcess], pinning: ThreadPoolExecutor | None) -> None:
        self._processes = processes
        self._turns = cycle(processes)
        self._pinning = pinning

    def wait_until_ready(self) -> None:
        for process in self._processes:
            process.wait(number=0)  # the answer before the first request

    def request(self, indices: torch.Tensor, stream: RandomStream | None) -> _RowRequest:
        process = next(self._turns)
        return _RowRequest(process, *process.ask(indices.numpy(), stream), self._pinning)

    def read_parts(self, ahead: int) -> list[_LoadedPart]:
        return [_LoadedPart(process, ahead) for process in self._processes]


class _LoadedPart:
    """A worker's side of the `Part` of a stream that a loader reads. It requests `ahead` chunks in advance."""

    def __init__(self, process: _LoaderProcess, ahead: int) -> None:
        self._process = process
        self._ahead = ahead
        self._pending: deque[tuple[int, int]] = deque()  # the number and the slot of each open request for a chunk
        self._resuming: tuple[int, int] | None = None  # the same for a request to resume, until `read` has awaited it

    def resume(self, state: Mapping[str, Any]) -> None:
        self._resuming = self._process.ask(Part.resume, pickle.dumps([state]))

    def read(self, size: int, with_state: bool) -> StreamChunk:
        while len(self._pending) <= self._ahead:
            self._pending.append(self._process.ask(Part.read, pickle.dumps([size, with_state])))
        if self._resuming is not None:  # a dataset that has no state resumes by reading again, which may take long
            number, slot = self._resuming
            self._process.wait(number, is_limited=False)
            _RowRequest(self._process, number, slot, pinning=None).rows()  # frees the slot, and raises any error
            self._resuming = None
        return _RowRequest(self._process, *self._pending.popleft(), pinning=None).rows()


def _choose_cpus(place: RankPlace) -> set[int]:
    """Return the CPUs to which no worker is pinned, or all CPUs if that leaves fewer than one per worker."""
    everywhere = allowed_cpus(os.getppid()) | set(place.crew.cpus[place.rank])  # the parent is not pinned
    free = everywhere.difference(*place.crew.cpus)
    return free if len(free) >= len(set(place.crew.cpus)) else everywhere


def _become_loader(parent: int, cpus: set[int]) -> None:
    """Turn a newly forked process into a loader: set its signals, threads, CPUs and files."""
    die_with_parent(parent)
    signal.set_wakeup_fd(-1)
    for number in FOR_THE_RUN:
        signal.signal(number, signal.SIG_IGN)
    ignore_sigterm()  # the processes that a dataset starts must not ignore it
    gc.freeze()  # garbage collection would copy the worker's pages, and finalize the worker's objects
    torch.set_num_threads(1)  # OpenMP's threads do not survive a fork
    pin(cpus)
    set_blas_threads(1)
    _reopen_files()


def _reopen_files() -> None:
    """Give this process its own position in every open file, or a dataset that seeks would read wrong samples."""
    for descriptor, path in find_open_files().items():
        with suppress(OSError):
            flags = fcntl.fcntl(descriptor, fcntl.F_GETFL)
            if stat.S_ISREG(os.fstat(descriptor).st_mode) and flags & os.O_ACCMODE == os.O_RDONLY:
                reopened = os.open(path, os.O_RDONLY)
                os.lseek(reopened, os.lseek(descriptor, 0, os.SEEK_CUR), os.SEEK_SET)
                os.dup2(reopened, descriptor, inheritable=os.get_inheritable(descriptor))
                os.close(reopened)


def _serve_chunks(
    name: str, program: Program, reader: tuple[int, int], file: RowsFile, requests: Connection, answers: Connection
) -> NoReturn:
    """Answer each request by calling `Part.read` or `Part.resume` on this loader's part, until this process is killed.

    The arguments come as plain pickles, since a connection would move tensors to shared memory.

    Args:
        reader: the index of the worker's share of the stream, and the index of this loader among the worker's loaders.
    """
    stream = program.problem.training_stream
    assert stream is not None and program.division is not None
    part = None
    with suppress(Exception):  # the first request hits the same error, and reports it
        part = Part(stream.source, program.division, *reader)
    while True:
        answers.send_bytes(b"")  # reports that the last request is answered, or at first that the loader is ready
        slot, method, arguments = requests.recv()
        try:
            part = part or Part(stream.source, program.division, *reader)
            file.write(slot, (method(part, *pickle.loads(arguments)), None))
        except BaseException as error:
            file.write(slot, (as_failure(name, error), None))
        sys.stdout.flush()


def _serve_requests(
    name: str, problem: Problem, program: Program, file: RowsFile, requests: Connection, answers: Connection
) -> NoReturn:
    """Read the rows at the indices of each request into its slot, until this process is killed."""
    stream = problem.training_stream
    with suppress(Exception):  # the first request hits the same error, and reports it
        if stream is not None:
            stream.begin_anew()
        # a first read makes datasets open their files now
        problem.read(problem._pick_first(2), RandomStream(0))
        program.prepare_stream()
    while True:
        answers.send_bytes(b"")  # reports that the last request is answered, or at first that the loader is ready
        slot, indices, random = requests.recv()
        try:
            rows = problem.read(torch.from_numpy(indices), random)
            file.write(slot, (rows, None if stream is None else stream.pass_samples))
        except BaseException as error:
            file.write(slot, (as_failure(name, error), None))
        sys.stdout.flush()
