"""Let the script in a rank's process become a parent, and turn the processes that it starts into spawns."""
# mypy: disable-error-code="attr-defined"

import multiprocessing
import multiprocessing.spawn
import os
import re
import signal
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from multiprocessing.connection import wait
from multiprocessing.process import BaseProcess
from typing import Any, NoReturn

from hardware.launcher.common import spawning
from hardware.launcher.common.options import Options
from hardware.launcher.common.steps import Stopped
from hardware.launcher.simulated.ranks.engine import RankEngine
from hardware.launcher.simulated.ranks.store import RankStore
from hardware.launcher.simulated.spawns.child import Child, send_any_tensor
from hardware.launcher.simulated.spawns.server import STOP, Ending, Request, Server
from hardware.launcher.simulated.spawns.spawn import Context, Handle, Spawn
from hardware.launcher.simulated.timing.notes import note
from harness.errors import UserError

_GO = signal.SIGRTMAX - 2  # lets the main thread begin a spawn while it waits for something else, such as a queue
_START = BaseProcess.start
_LOOKS, _LOOK_S = 20, 0.05  # a spawn begins at the latest when no process has been started for so many looks
NOT_A_RANK = (
    "init_process_group in a process that is not a rank: only they are simulated, so start it with "
    "torch.multiprocessing.spawn, from a script that has made no process group"
)
_SLEPT = (
    "the parent slept while its ranks ran, so the times that it reads include time of this machine: wait with join(), "
    "or read the time in a rank"
)
_REFUSES = f"""
from torch.distributed import distributed_c10d
def refuse(*arguments, **options):
    raise ValueError({NOT_A_RANK!r})
distributed_c10d.rendezvous = distributed_c10d._new_process_group_helper = refuse
"""


class Parent:
    """The part of a rank that starts ranks.

    Args:
        environments: those of all ranks of the launcher's simulation.
        is_alone: whether the other ranks wait until rank 0 has shown whether it is a parent.
        began_s: what `time.time` says at virtual time 0.
    """

    def __init__(
        self,
        engine: RankEngine,
        server: Server,
        options: Options,
        environments: Sequence[Mapping[str, str]],
        is_alone: bool,
        began_s: float,
    ) -> None:
        self._engine, self._server, self._options, self._began_s = engine, server, options, began_s
        self._nodes = [int(each["GROUP_RANK"]) for each in environments]
        self._is_alone, self._parents = is_alone and engine.current.rank == 0, list[int]()
        self._running: dict[Spawn, float] = {}  # the spawns that have begun and not ended, and when they began
        self._gathering: Spawn | None = None
        self._count, self._spawned_s, self._looks, self._is_starting = 0, 0.0, 0, False
        self._environment: dict[str, str] = {}
        self._sleeps = spawning.Sleeps()

    @property
    def has_spawned(self) -> bool:
        """Whether the script has started ranks."""
        return bool(self._parents)

    @property
    def has_no_peers(self) -> bool:
        """Whether no other rank runs the script beside this one."""
        return self._is_alone or self.has_spawned

    def install(self) -> None:
        """Replace the calls that start processes, just before the script begins."""
        self._environment = dict(os.environ)
        spawning.take_over(self._start_processes, self._start_rank)
        signal.signal(_GO, lambda *_: None if self._is_starting else self._begin())
        signal.signal(STOP, _stop)

    def become_rank(self) -> None:
        """Let the other ranks begin, if they wait."""
        if self._is_alone:
            self._is_alone = False
            self._engine.ask("decide", None)

    def before_sleep(self, seconds: float) -> None:
        """Give the ranks for which the script may be waiting their turn: spawned ones get as many host seconds."""
        if self._running:
            note(_SLEPT)
            wait([spawn.connection for spawn in self._running], seconds)
        elif self._is_alone:
            self._sleeps.add()
            if self._sleeps.has_looped:
                self.become_rank()

    def finish(self) -> None:
        """Wait for the ranks that are still running, as Python does at its end."""
        for process in multiprocessing.active_children():
            if isinstance(process._popen, Handle) and not process.daemon:
                process.join()

    def _start_processes(
        self,
        of_torch: Callable[..., Any],
        fn: Callable[..., Any],
        args: Sequence[Any] = (),
        nprocs: int = 1,
        join: bool = True,
        daemon: bool = False,
        start_method: str = "spawn",
    ) -> Context | None:
        __tracebackhide__ = True  # from pytest
        if spawning.has_peers():
            refuse_spawn()
        if nprocs < 1:
            return of_torch(fn, args, nprocs, join, daemon, start_method)
        self._become_parent(nprocs)
        self._begin()
        make, spawn = multiprocessing.get_context(start_method).Process, Spawn(self._submit, self._ended)
        processes = [make(target=fn, args=(index, *args), daemon=daemon) for index in range(nprocs)]
        for process in processes:
            self._add(spawn, process)
        spawn.begin()
        context = Context(processes, spawn)
        if not join:
            return context
        context.join()
        return None

    def _start_rank(self, process: BaseProcess, start: Callable[[BaseProcess], None]) -> None:
        """Add a process to those that were started just before. They begin when the script first asks about one."""
        self._become_parent(None)
        self._is_starting = True
        if self._gathering is None or self._gathering.has_begun:
            self._gathering = Spawn(self._submit, self._ended_unasked)
            threading.Thread(target=self._begin_late, args=(self._gathering,), daemon=True).start()
        self._add(self._gathering, process)

    def _add(self, spawn: Spawn, process: BaseProcess) -> None:
        def popen(process: BaseProcess) -> Handle:
            del process._Popen
            method = process._start_method or multiprocessing.get_start_method()
            pack = Child.forked if method == "fork" and len(self._parents) == 1 else Child.pickled
            spawn.children.append(pack(process, spawning.changes_since(self._environment)))
            return Handle(spawn, len(spawn.children) - 1, lambda: self._is_starting)

        self._is_starting, process._Popen = True, popen
        try:
            _START(process)
        finally:
            self._is_starting, self._looks = False, 0

    def _begin(self) -> None:
        if self._gathering is not None and self._gathering.children:
            self._gathering.begin()

    def _begin_late(self, spawn: Spawn) -> None:
        while not spawn.has_begun:
            time.sleep(_LOOK_S)
            self._looks += 1
            if self._looks > _LOOKS and spawn.children:
                signal.pthread_kill(threading.main_thread().ident or 0, _GO)

    def _become_parent(self, nprocs: int | None) -> None:
        """Let one rank go on as the parent, or one of each node if the script is one for several nodes."""
        if self._parents:
            return
        options, nodes = self._options, self._nodes
        fills_node = nprocs == nodes.count(0) and _is_for_all_nodes(options)
        self._parents = [*map(nodes.index, dict.fromkeys(nodes))] if options.num_nodes or fills_node else [0]
        if self._engine.current.rank not in self._parents:
            os._exit(0)
        if self._engine.current.rank == 0 and not self._is_alone and len(nodes) > len(self._parents):
            note(self._sleeps.note())
        self._is_alone, self._engine.current.dies_s = False, float("inf")
        self._engine.ask("decide", self._parents)

    def _submit(self, spawn: Spawn) -> int:
        self._count += 1
        node, num_nodes = self._parents.index(self._engine.current.rank), len(self._parents)
        now_s = self._running[spawn] = self._engine.now_s()
        for stream in (sys.stdout, sys.stderr):
            stream.flush()
        times_s = self._spawned_s, self._began_s + now_s
        request = Request(self._count, spawn.children, node, num_nodes, os.getpid(), *times_s)
        self._server.submit(request, spawn.connection, spawn.other)
        if num_nodes == 1:
            return 0
        store = RankStore(self._engine, space=f"spawn {self._count}")  # lets the other parents have their turns
        store.set(str(node), str(len(spawn.children)))
        return sum(map(int, store.multi_get([*map(str, range(num_nodes))])[:node]))

    def _ended(self, spawn: Spawn, ending: Ending) -> None:
        self._spawned_s += ending.end_s
        self._engine.sleep(max(0.0, self._running.pop(spawn) + ending.end_s - self._engine.now_s()))

    def _ended_unasked(self, spawn: Spawn, ending: Ending) -> None:
        """Print the failure of a `Process`, as it would itself, since nothing raises it in the parent."""
        self._ended(spawn, ending)
        if ending.failure is not None:
            _, message, details, _ = ending.failure
            print(details or message, file=sys.stderr)


def _is_for_all_nodes(options: Options) -> bool:
    """Return whether the command line sets the number of ranks, or the script names the variable of its node."""
    if options.num_workers is not None or any("hardware.num_workers=" in each for each in options.overrides):
        return True
    source = options.source()
    return source is not None and re.search(rb"\b(NODE|GROUP)_RANK\b", source.read_bytes()) is not None


def _stop(*_: object) -> NoReturn:
    raise Stopped


def refuse_spawn(*_: Any, **__: Any) -> NoReturn:
    """Refuse to start ranks from a rank."""
    raise UserError(
        "torch.multiprocessing.spawn cannot be simulated in a process that is a rank already: call it before "
        "init_process_group, or start a multiprocessing.Process for work without a process group"
    )


def guard_other_processes() -> None:
    """Let tensors pass to the processes that this one starts, and refuse process groups in those that are no ranks."""
    send_any_tensor()
    data = multiprocessing.spawn.get_preparation_data
    added = {"twinclock": spawning.OnArrival(_REFUSES)}
    multiprocessing.spawn.get_preparation_data = lambda name: {**data(name), **added}
