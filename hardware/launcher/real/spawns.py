"""Record the ranks that a script starts itself. They are real processes, started as the script asks."""
# mypy: disable-error-code="attr-defined, method-assign"

import multiprocessing
import multiprocessing.spawn
import os
import signal
import socket
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial, wraps
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

import torch.distributed as dist
from torch.distributed import distributed_c10d as c10d

from hardware.launcher.common import spawning
from hardware.launcher.common.role import Role, Stage
from hardware.launcher.common.steps import StepLimitReached
from hardware.launcher.real.files import RankFiles, RoleFiles
from harness.environment.patching import patch
from harness.environment.system import SIGRTMAX
from twinclock_imports.shared_names import BEGIN

STOP = SIGRTMAX - 1  # tells the parent that a rank has taken the steps of --steps
_START = BaseProcess.start
_AGENT_STORE = "TORCHELASTIC_USE_AGENT_STORE"  # the variable that makes a rank connect to torchrun's store
_LOOK_S = 0.02  # the time between two checks of the decision of rank 0
_END_S = 30.0  # the time that stopped ranks get to end


class RankArguments(NamedTuple):
    """The arguments with which a spawned process becomes a rank.

    Args:
        folder: the launcher's folder.
        attempt, number: the numbers of the attempt and of its spawn.
        variables: the environment variables to change; None removes one.
        parent: the process id of the parent.
        inherited: the parent's values of `variables`, which the process would inherit under plain torchrun.
        may_group: whether its code can make a process group. If not, it gets `variables` only once it does make one.
        num_ranks: the number of torchrun's ranks.
    """

    folder: str
    attempt: int
    number: int
    rank: int
    variables: dict[str, str | None]
    parent: int
    inherited: Mapping[str, str | None] = {}
    may_group: bool = True
    num_ranks: int = 1


@dataclass
class _Spawn:
    """The processes that the script has started together; `role.Spawned` documents the methods.

    Args:
        size: their number; None if they are started one by one.
    """

    folder: Path
    attempt: int
    number: int
    size: int | None
    may_group: bool
    is_awaited: bool
    processes: list[BaseProcess] = field(default_factory=list)

    def is_running(self) -> bool:
        if not self.processes:
            return True  # its first process is about to start
        return any(not process._closed and process._popen.returncode is None for process in self.processes)

    def has_group(self) -> bool:
        return RoleFiles(self.folder, self.attempt).grouped.exists()

    def has_stepped(self) -> bool:
        files = (RankFiles(self.folder, self.attempt, rank, self.number) for rank in range(len(self.processes)))
        return any(rank_files.events()["stepped"] for rank_files in files)


def needs_other_ranks(seat: RankArguments, size: int) -> bool:
    """Return whether a spawned process asks for a group that has the spawns of all of torchrun's ranks.

    That is so in a script whose ranks each train in a child process. The call waits until the parent has started a
    whole group, or all of its processes.
    """
    files = RoleFiles(Path(seat.folder), seat.attempt)
    num_ranks = seat.num_ranks
    if num_ranks == 1 or size < num_ranks or size % num_ranks:
        return False
    counts = range(1, size)
    while not files.name_count(seat.number, size, is_final=False).exists():
        final_counts = [count for count in counts if files.name_count(seat.number, count, is_final=True).exists()]
        if final_counts:  # the spawn is complete, and has fewer processes than the group
            return final_counts == [size // num_ranks]
        time.sleep(_LOOK_S)
    return False


def resolve_size(size: int | None) -> int:
    """Return the size of the default group, given the argument of the script."""
    return size if size is not None and size > 0 else int(os.environ.get("WORLD_SIZE", 1))


def watch_groups(before: Callable[[int | None], None]) -> None:
    """Call a function with the size that the script asks for, whenever this process is about to make a group."""
    patch(c10d, "rendezvous", _wrap_to_report_size(c10d.rendezvous, 2, before))
    patch(c10d, "_new_process_group_helper", _wrap_to_report_size(c10d._new_process_group_helper, 0, before))


def _wrap_to_report_size(
    function: Callable[..., Any], size_at: int, before: Callable[[int | None], None]
) -> Callable[..., Any]:
    """Return a function that first passes its argument of the world size to `before`, but not in a forked process."""
    pid = os.getpid()

    @wraps(function)
    def call(*arguments: Any, **options: Any) -> Any:
        if os.getpid() == pid:
            before(options.get("world_size", arguments[size_at] if arguments[size_at:] else None))
        return function(*arguments, **options)

    return call


class RecordingParent:
    """Starts and records the ranks that a script spawns. Each of torchrun's ranks has one, even if it spawns none.

    Its `role` decides whether the script is a parent. `Role` documents `is_alone` and `knows_rank`.
    """

    def __init__(self, folder: Path, attempt: int, rank: int, is_alone: bool, knows_rank: bool = False) -> None:
        self._folder = folder
        self._attempt = attempt
        self._rank = rank
        self._files = RoleFiles(folder, attempt)
        self._environment = dict(os.environ)
        self._spawn = _Spawn(folder, attempt, 0, 0, may_group=False, is_awaited=False)  # the last one
        self._port = ""  # a free port, which is MASTER_PORT in the last spawn
        self.role = Role(is_alone, int(os.environ["WORLD_SIZE"]), knows_rank, self._release)

    def is_needed(self) -> bool:
        """Return whether this rank goes on with the script, after waiting for the decision of rank 0."""
        files = self._files
        if self._rank == 0:
            files.pid.write_text(f"{os.getpid()}\n")
            return True
        while not files.has_released(self.role.stage):
            if files.grouped.exists():  # the script is a parent
                return False
            with suppress(FileNotFoundError):
                pid, is_whole, _ = files.pid.read_text().partition("\n")
                if files.finished.exists() or (is_whole and not Path("/proc", pid).exists()):  # rank 0 has ended
                    return not files.spawned.exists()
            time.sleep(_LOOK_S)
        return True

    def install(self, seated: Callable[[RankArguments], None], note: Callable[[str], None]) -> None:
        """Replace the calls that start processes or make groups, and in rank 0 those that make stores or sleep.

        Args:
            seated: makes a forked process a rank.
            note: adds a sentence to the report.
        """
        self._seated = seated
        self._note = note
        spawning.take_over(self._start_processes, self._start_rank)
        signal.signal(STOP, self._stop)
        watch_groups(self._before_group)
        if self._rank == 0:
            patch(dist.TCPStore, "__init__", _wrap_to_report_size(dist.TCPStore.__init__, 3, self._before_store))
            patch(dist.FileStore, "__init__", _wrap_to_report_size(dist.FileStore.__init__, 2, self._before_store))
            patch(time, "sleep", self._wrap_sleep(time.sleep))
            self.role.watch()

    def finish(self) -> None:
        """Decide what the script was, now that it has ended."""
        self.role.finish()
        if self._rank == 0:
            self._files.finished.touch()
        if self.role.has_begun_as_rank:
            self._note(spawning.RAN_IN_EVERY_RANK)

    def _wrap_sleep(self, sleep: Callable[[float], None]) -> Callable[..., None]:
        """Return a function that first lets the other ranks begin, if the script may be waiting for them."""
        owner = os.getpid(), threading.get_ident()

        @wraps(sleep)
        def call(seconds: float) -> None:
            if not self.role.is_rank and (os.getpid(), threading.get_ident()) == owner:
                self.role.waiting.note_sleep()
            sleep(seconds)

        return call

    def _before_store(self, size: int | None) -> None:
        if size != 1:
            self.role.note_wait()

    def _before_group(self, size: int | None) -> None:
        size = resolve_size(size)
        self.role.join_group(size)
        if size == 1 and not self.role.is_rank and "MASTER_PORT" in spawning.changes_since(self._environment):
            os.environ.pop(_AGENT_STORE, None)  # torchrun's store is not at that port

    def _release(self, stage: Stage) -> None:
        if self._rank == 0:
            self._files.release_ranks(stage)

    def _takes_as_spawn(self, may_group: bool) -> bool:
        """Return whether the processes that the script is starting are recorded. Other ranks wait here for rank 0."""
        if self._files.shared.exists() or not self.role.note_start(may_group):
            return False
        if self._rank and not self.is_needed():
            os._exit(0)
        return self._rank == 0

    def _begin_spawn(self, size: int | None, may_group: bool, is_awaited: bool) -> None:
        self._spawn = _Spawn(self._folder, self._attempt, self._spawn.number + 1, size, may_group, is_awaited)
        self.role.add_spawn(self._spawn)
        self._files.spawned.touch()
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self._port = str(listener.getsockname()[1])

    def _start_processes(
        self, of_torch: Callable[..., Any], fn: Any, args: Any = (), nprocs: int = 1, *more_args: Any, **options: Any
    ) -> Any:
        """Replace `start_processes` of torch, which is `of_torch`, so that each process gets a `RankArguments`."""
        __tracebackhide__ = True  # from pytest
        may_group = spawning.may_make_group(fn, args)
        join = more_args[0] if more_args else options.pop("join", True)
        with self.role.lock:
            is_spawn = nprocs > 0 and self._takes_as_spawn(may_group)
            if is_spawn:
                self._begin_spawn(nprocs, may_group, join)
        if not is_spawn:
            return of_torch(fn, args, nprocs, join, *more_args[1:], **options)
        with patch(BaseProcess, "start", lambda process: self._start_with_seat(process, _START)):
            context = of_torch(fn, args, nprocs, False, *more_args[1:], **options)
        while join and not context.join():  # as torch would, but only now that `start` is no longer patched
            pass
        return None if join else context

    def _start_rank(self, process: BaseProcess, start: Callable[[BaseProcess], None]) -> None:
        """Start a rank. It begins a new spawn if the parent has seen all earlier ones end."""
        with self.role.lock:
            is_spawn = self._takes_as_spawn(may_group=True)
            if is_spawn and (self._spawn.size is not None or not self._spawn.is_running()):
                self._begin_spawn(None, may_group=True, is_awaited=False)
        if is_spawn:
            self._start_with_seat(process, start)
        else:
            start(process)

    def _start_with_seat(self, process: BaseProcess, start: Callable[[BaseProcess], None]) -> None:
        """Start a process as the next rank of the current spawn; it takes its `RankArguments` before it runs."""
        spawn = self._spawn
        rank = len(spawn.processes)
        variables: dict[str, str | None] = dict.fromkeys(("RANK", "LOCAL_RANK", "ROLE_RANK"), str(rank))
        variables |= {"MASTER_PORT": self._port, _AGENT_STORE: None}
        if spawn.size is not None:
            variables |= dict.fromkeys(("WORLD_SIZE", "LOCAL_WORLD_SIZE", "ROLE_WORLD_SIZE"), str(spawn.size))
        script_changes = spawning.changes_since(self._environment)
        variables |= {name: value for name, value in script_changes.items() if name in variables}
        inherited = {name: os.environ.get(name) for name in variables} | spawning.read_place()
        location = str(self._folder), self._attempt, spawn.number, rank
        seat = RankArguments(
            *location, variables, os.getpid(), inherited, spawn.may_group, int(self._environment["WORLD_SIZE"])
        )
        if (process._start_method or multiprocessing.get_start_method()) == "fork":
            process._bootstrap = partial(self._bootstrap_forked, process, seat)
            start(process)
            del process._bootstrap
        else:  # the new process unpickles its preparation data first, which runs this code
            code = f"{BEGIN}; from hardware.launcher.real.rank import arrive; arrive{tuple(seat)}"
            arrival = spawning.OnArrival(code)
            get_data = multiprocessing.spawn.get_preparation_data
            with patch(multiprocessing.spawn, "get_preparation_data", lambda name: get_data(name) | {"": arrival}):
                start(process)
        spawn.processes.append(process)
        self._files.name_count(spawn.number, rank + 1, is_final=False).touch()
        if spawn.size is None:
            process.join = partial(self._join, spawn, process)
        elif spawn.size == rank + 1:
            self._files.name_count(spawn.number, spawn.size, is_final=True).touch()

    def _join(self, spawn: _Spawn, process: BaseProcess, timeout: float | None = None) -> None:
        """Wait for a process. A wait without a timeout shows that the parent has started all processes of the spawn."""
        if timeout is None:
            self._files.name_count(spawn.number, len(spawn.processes), is_final=True).touch()
        type(process).join(process, timeout)

    def _bootstrap_forked(self, process: BaseProcess, seat: RankArguments, *arguments: Any, **options: Any) -> int:
        patch(BaseProcess, "start", _START)
        self.role.waiting.ignore_variables()
        self._seated(seat)
        return BaseProcess._bootstrap(process, *arguments, **options)

    def _stop(self, *_: object) -> NoReturn:
        """End the script when its ranks have written their records."""
        signal.signal(STOP, signal.SIG_IGN)
        give_up_s = time.monotonic() + _END_S
        for process in self._spawn.processes:
            process.join(max(0.0, give_up_s - time.monotonic()))
        raise StepLimitReached
