"""Record the ranks that a script starts itself. They are real processes, started as the script asks."""
# mypy: disable-error-code="attr-defined, method-assign"

import multiprocessing
import multiprocessing.spawn
import os
import signal
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial, wraps
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any, NamedTuple, NoReturn
from unittest.mock import patch

import torch.distributed as dist
from torch.distributed import distributed_c10d as c10d

from hardware.launcher.common import spawning
from hardware.launcher.common.steps import Stopped
from harness.errors import UserError
from twinclock_imports.shared_names import BEGIN

STOP = signal.SIGRTMAX - 1  # tells the parent that a rank has taken the steps of --steps
_START = BaseProcess.start
_AGENT_STORE = "TORCHELASTIC_USE_AGENT_STORE"
_PARENT, _RANKS = "parent", "ranks"
_LOOK_S, _END_S = 0.005, 30.0  # between two looks at rank 0's decision; for stopped ranks to end


class Seat(NamedTuple):
    """The arguments with which a spawned process becomes a rank.

    Args:
        folder: the launcher's folder.
        attempt, number: the numbers of the attempt and of its spawn.
        variables: the environment variables to change; None removes one.
        parent: the process id of the parent.
    """

    folder: str
    attempt: int
    number: int
    rank: int
    variables: dict[str, str | None]
    parent: int


class Parent:
    """The part of a torchrun rank that starts ranks.

    Args:
        is_alone: whether the other ranks wait until rank 0 has shown whether it is a parent.
    """

    def __init__(self, folder: Path, attempt: int, rank: int, is_alone: bool) -> None:
        self._folder, self._attempt, self._rank, self._is_alone = folder, attempt, rank, is_alone
        self._role, self._is_parent = folder / f"{attempt}.role", False
        self._environment = dict(os.environ)
        self._processes: list[BaseProcess] = []  # those of the last spawn
        self._size: int | None = None  # that of the last spawn; None if its processes were started one by one
        self._number, self._port, self._sleeps = 0, "", spawning.Sleeps()

    def is_needed(self) -> bool:
        """Return whether this rank runs the script, after waiting for rank 0 if that begins alone."""
        if self._is_alone and self._rank == 0:
            self._say(str(os.getpid()))
        while self._is_alone and self._rank:
            with suppress(FileNotFoundError):
                if not (role := self._role.read_text()).isdecimal() or not Path("/proc", role).exists():
                    return role != _PARENT
            time.sleep(_LOOK_S)
        return True

    def install(self, seated: Callable[[Seat], None], note: Callable[[str], None]) -> None:
        """Replace the calls that start processes, and in a rank 0 that begins alone those that make groups or sleep.

        Args:
            seated: makes a forked process a rank.
            note: adds a sentence to the report.
        """
        self._seated, self._note = seated, note
        spawning.take_over(self._start_processes, self._start_rank)
        signal.signal(STOP, self._stop)
        if self._is_alone and self._rank == 0:
            dist.TCPStore.__init__ = self._meeting(dist.TCPStore.__init__, 3)
            dist.FileStore.__init__ = self._meeting(dist.FileStore.__init__, 2)
            c10d.rendezvous = self._meeting(c10d.rendezvous, 2, is_group=True)
            c10d._new_process_group_helper = self._meeting(c10d._new_process_group_helper, 0, is_group=True)
            time.sleep = self._sleeping(time.sleep)

    def _sleeping(self, sleep: Callable[[float], None]) -> Callable[..., None]:
        """Return a function that first lets the other ranks begin, if the script may be waiting for them."""
        owner = os.getpid(), threading.get_ident()

        @wraps(sleep)
        def call(seconds: float) -> None:
            if self._is_alone and (os.getpid(), threading.get_ident()) == owner:
                self._sleeps.add()
                if self._sleeps.has_looped:
                    self.become_rank()
            sleep(seconds)

        return call

    def _meeting(self, function: Callable[..., Any], size_at: int, is_group: bool = False) -> Callable[..., Any]:
        """Return a function that first lets the other ranks begin, unless its argument of the world size is 1."""
        pid = os.getpid()

        @wraps(function)
        def call(*arguments: Any, **options: Any) -> Any:
            if options.get("world_size", arguments[size_at] if arguments[size_at:] else None) != 1:
                if is_group and self._is_parent and os.getpid() == pid:
                    raise UserError(spawning.PARENT_JOINS)
                self.become_rank()
            elif "MASTER_PORT" in spawning.changes_since(self._environment):  # where torchrun's store is not
                os.environ.pop(_AGENT_STORE, None)
            return function(*arguments, **options)

        return call

    def become_rank(self) -> None:
        """Let the other ranks begin, if they wait."""
        if self._is_alone and self._rank == 0:
            self._is_alone = False
            self._say(_RANKS)

    def _say(self, role: str) -> None:
        (unfinished := self._role.with_suffix(".new")).write_text(role)
        unfinished.rename(self._role)

    def _begin_spawn(self, size: int | None) -> None:
        if self._rank:
            os._exit(0)
        if not self._is_parent:
            if not self._is_alone and self._environment["WORLD_SIZE"] != "1":
                self._note(self._sleeps.note())
            self._is_parent, self._is_alone = True, False
            self._say(_PARENT)
        with socket.create_server(("127.0.0.1", 0)) as free:
            self._port = str(free.getsockname()[1])
        self._number, self._size, self._processes = self._number + 1, size, []

    def _start_processes(
        self, of_torch: Callable[..., Any], fn: Any, args: Any = (), nprocs: int = 1, *others: Any, **options: Any
    ) -> Any:
        __tracebackhide__ = True  # from pytest
        if spawning.has_peers():
            return of_torch(fn, args, nprocs, *others, **options)
        self._begin_spawn(nprocs)
        with patch.object(BaseProcess, "start", lambda process: self._seat(process, _START)):
            join = others[0] if others else options.pop("join", True)
            context = of_torch(fn, args, nprocs, False, *others[1:], **options)
        while join and not context.join():
            pass
        return None if join else context

    def _start_rank(self, process: BaseProcess, start: Callable[[BaseProcess], None]) -> None:
        """Start a rank. It begins a new spawn if the parent has seen all earlier ones end."""
        if self._size is not None or all(
            each._closed or each._popen.returncode is not None for each in self._processes
        ):
            self._begin_spawn(None)
        self._seat(process, start)

    def _seat(self, process: BaseProcess, start: Callable[[BaseProcess], None]) -> None:
        rank = len(self._processes)
        own: dict[str, str | None] = dict.fromkeys(("RANK", "LOCAL_RANK", "ROLE_RANK"), str(rank))
        own |= {"MASTER_PORT": self._port, _AGENT_STORE: None}
        if self._size is not None:
            own |= dict.fromkeys(("WORLD_SIZE", "LOCAL_WORLD_SIZE", "ROLE_WORLD_SIZE"), str(self._size))
        own |= {name: value for name, value in spawning.changes_since(self._environment).items() if name in own}
        seat = Seat(str(self._folder), self._attempt, self._number, rank, own, os.getpid())
        if (process._start_method or multiprocessing.get_start_method()) == "fork":
            process._bootstrap = partial(self._forked, process, seat)
            start(process)
            del process._bootstrap
        else:
            arrival = spawning.OnArrival(f"{BEGIN}; from hardware.launcher.real.rank import arrive; arrive{(*seat,)}")
            data = multiprocessing.spawn.get_preparation_data
            with patch.object(multiprocessing.spawn, "get_preparation_data", lambda name: data(name) | {"": arrival}):
                start(process)
        self._processes.append(process)

    def _forked(self, process: BaseProcess, seat: Seat, *arguments: Any, **options: Any) -> int:
        BaseProcess.start = _START
        self._seated(seat)
        return BaseProcess._bootstrap(process, *arguments, **options)

    def _stop(self, *_: object) -> NoReturn:
        """End the script when its ranks have written their records."""
        signal.signal(STOP, signal.SIG_IGN)
        give_up_s = time.monotonic() + _END_S
        for process in self._processes:
            process.join(max(0.0, give_up_s - time.monotonic()))
        raise Stopped
