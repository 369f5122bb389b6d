"""Let the script in a rank's process become a parent, and turn the processes that it starts into spawns."""
# mypy: disable-error-code="attr-defined"

import multiprocessing
import multiprocessing.spawn
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from math import inf
from multiprocessing.connection import wait
from multiprocessing.process import BaseProcess
from typing import Any, NoReturn

from hardware.launcher.common import spawning
from hardware.launcher.common.options import LaunchOptions
from hardware.launcher.common.role import Role, Stage
from hardware.launcher.common.steps import StepLimitReached
from hardware.launcher.simulated.ranks.engine import RankEngine
from hardware.launcher.simulated.ranks.store import RankStore
from hardware.launcher.simulated.spawns.child import Child, send_any_tensor
from hardware.launcher.simulated.spawns.server import STOP, SpawnEnding, SpawnRequest, SpawnServer
from hardware.launcher.simulated.spawns.spawn import Context, RankPopen, Spawn
from hardware.launcher.simulated.timing.notes import note
from harness.environment.patching import patch
from harness.environment.system import SIGRTMAX

_GO = SIGRTMAX - 2  # lets the main thread begin a spawn while it waits for something else, such as a queue
_START = BaseProcess.start
_LOOKS = 20  # a spawn begins at the latest when this many checks in a row have found no new process
_LOOK_S = 0.05  # seconds between two checks
NOT_A_RANK = (
    "init_process_group in a process that is not a rank: only they are simulated, so start it with "
    "torch.multiprocessing.spawn, from a script that has made no process group"
)
_SLEPT = (
    "the parent slept while its ranks ran, so the times that it reads include time of this machine: wait with join(), "
    "or read the time in a rank"
)
# A process that is not a rank runs this code before it imports the script; see `guard_other_processes`.
_REFUSES = f"""
from torch.distributed import distributed_c10d
def refuse(*arguments, **options):
    raise ValueError({NOT_A_RANK!r})
distributed_c10d.rendezvous = distributed_c10d._new_process_group_helper = refuse
"""


class Parent:
    """The part of a rank that starts ranks, in one of two ways.

    `torch.multiprocessing.spawn` leads to `_start_processes`, which knows all processes and begins their spawn at once.
    `Process.start` leads to `_start_rank`, which collects processes in `_gathering`. That spawn begins when the script
    asks about one of them or calls torch's `spawn`, or when `_begin_late` has seen no new process for a while.

    Args:
        environments: the environment variables of each rank of the launcher's simulation.
        is_alone: whether other ranks have yet to begin.
        began_s: what `time.time` says at virtual time 0.
        has_deaths: whether the hardware lets ranks die. A rank can die only once it has begun.
    """

    def __init__(
        self,
        engine: RankEngine,
        server: SpawnServer,
        options: LaunchOptions,
        environments: Sequence[Mapping[str, str]],
        is_alone: bool,
        began_s: float,
        has_deaths: bool = False,
    ) -> None:
        self._engine = engine
        self._server = server
        self._options = options
        self._began_s = began_s
        self._nodes = [int(environment["GROUP_RANK"]) for environment in environments]
        self._parents: list[int] = []  # the ranks whose spawns are simulated together, once that is known
        self._dies_s = engine.current.dies_s  # the time of this rank's fault, which is suspended while it is a parent
        self._running: dict[Spawn, float] = {}  # the spawns that have begun and not ended, and when they began
        self._gathering: Spawn | None = None
        self._count = 0  # the number of spawns so far
        self._spawned_s = 0.0  # the virtual seconds of the spawns that have ended
        self._looks = 0  # the checks of `_begin_late` since the last new process
        self._is_starting = False  # whether a process is being added, during which its spawn must not begin
        self._environment: dict[str, str] = {}  # the environment variables before the script began
        self.role = Role(is_alone, len(environments), bool(options.rank_flag) or has_deaths, self._release)

    def install(self) -> None:
        """Replace the calls that start processes, just before the script begins."""
        self._environment = dict(os.environ)
        spawning.take_over(self._start_processes, self._start_rank)
        signal.signal(_GO, lambda *_: None if self._is_starting else self._begin())
        signal.signal(STOP, _stop)
        self.role.watch()

    def before_sleep(self, seconds: float) -> None:
        """Let ranks run for which a sleeping script may be waiting. Spawned ranks get `seconds` of host time."""
        if self.role.is_alone:
            self.role.waiting.note_sleep()
        if self._running and not spawning.has_peers():
            note(_SLEPT)
            wait([spawn.connection for spawn in self._running], seconds)

    def _release(self, stage: Stage) -> None:
        if self._engine.current.rank in (0, *self._parents):
            self._engine.current.dies_s = self._dies_s
            self._engine.ask_aside("release", stage)

    def finish(self) -> None:
        """Wait for the ranks that are still running, as Python does at its end."""
        for process in multiprocessing.active_children():
            if isinstance(process._popen, RankPopen) and not process.daemon:
                process.join()
        self.role.finish()
        if self.role.has_begun_as_rank and len(self._nodes) > len(self._parents):
            note(spawning.RAN_IN_EVERY_RANK)

    def _start_processes(
        self,
        torch_start: Callable[..., Any],
        fn: Callable[..., Any],
        args: Sequence[Any] = (),
        nprocs: int = 1,
        join: bool = True,
        daemon: bool = False,
        start_method: str = "spawn",
    ) -> Context | None:
        __tracebackhide__ = True  # from pytest
        may_group = spawning.may_make_group(fn, args)
        with self.role.lock:
            fills_node = nprocs == self._nodes.count(0) and self._is_for_all_nodes(fn, args)
            is_spawn = nprocs > 0 and self._takes_as_spawn(may_group, fills_node)
            if is_spawn:
                spawn = self._announce(Spawn(self._submit, self._charge_spawn, may_group, join))
        if not is_spawn:
            return torch_start(fn, args, nprocs, join, daemon, start_method)
        self._begin()
        make_process = multiprocessing.get_context(start_method).Process
        processes = [make_process(target=fn, args=(index, *args), daemon=daemon) for index in range(nprocs)]
        for process in processes:
            self._add_process(spawn, process)
        spawn.begin()
        context = Context(processes, spawn)
        if not join:
            return context
        context.join()
        return None

    def _start_rank(self, process: BaseProcess, start: Callable[[BaseProcess], None]) -> None:
        """Add a process to the spawn that is being gathered, or `start` it as usual if it is not to be simulated."""
        with self.role.lock:
            is_spawn = self._takes_as_spawn(may_group=True, fills_node=False)
            self._is_starting = is_spawn
            if is_spawn and (self._gathering is None or self._gathering.has_begun):
                self._gathering = self._announce(Spawn(self._submit, self._charge_and_print_failure))
                threading.Thread(target=self._begin_late, args=(self._gathering,), daemon=True).start()
        if is_spawn and self._gathering is not None:
            self._add_process(self._gathering, process)
        else:
            start(process)

    def _add_process(self, spawn: Spawn, process: BaseProcess) -> None:
        """Call `process.start()` with a `Popen` that only packs the process as a child of the spawn."""

        def popen(process: BaseProcess) -> RankPopen:
            del process._Popen
            method = process._start_method or multiprocessing.get_start_method()
            pack = Child.forked if method == "fork" and len(self._parents) <= 1 else Child.pickled
            child = pack(process, spawning.changes_since(self._environment))
            spawn.children.append(child if spawn.may_group else replace(child, lent=spawning.read_place()))
            return RankPopen(spawn, len(spawn.children) - 1, lambda: self._is_starting)

        self._is_starting = True
        process._Popen = popen
        try:
            _START(process)
        finally:
            self._is_starting = False
            self._looks = 0

    def _begin(self) -> None:
        if self._gathering is not None and self._gathering.children:
            self._gathering.begin()

    def _begin_late(self, spawn: Spawn) -> None:
        while not spawn.has_begun:
            time.sleep(_LOOK_S)
            self._looks += 1
            if self._looks > _LOOKS and spawn.children:
                signal.pthread_kill(threading.main_thread().ident or 0, _GO)

    def _takes_as_spawn(self, may_group: bool, fills_node: bool) -> bool:
        """Return whether the processes that the script is starting are simulated. Other ranks wait here for parents.

        Rank 0 is the parent, or one rank of each node if the script is written for several nodes. Helpers, which make
        no group, need no parent on other nodes, since a script that knows its rank may start them in one rank only.
        """
        if not self.role.note_start(may_group):
            return False
        nodes = self._nodes
        if not self._parents and (may_group or not self.role.waiting.knows_rank):
            is_on_all_nodes = self._options.num_nodes or fills_node
            first_rank_of_each_node = list(map(nodes.index, dict.fromkeys(nodes)))
            self._parents = first_rank_of_each_node if is_on_all_nodes else [0]
        if not self._parents or self._engine.current.rank in self._parents:
            return True
        is_admitted, _ = self._engine.ask("admission", self.role.stage)
        if not is_admitted:
            os._exit(0)
        return False

    def _announce(self, spawn: Spawn) -> Spawn:
        """Tell the role and the launcher of a new spawn, and return it."""
        self.role.add_spawn(spawn)
        self._engine.current.dies_s = inf
        self._engine.ask("spawn", self._parents or [self._engine.current.rank])
        return spawn

    def _is_for_all_nodes(self, function: Callable[..., Any], arguments: Sequence[Any]) -> bool:
        """Return whether the command line sets the number of ranks, or the script asks for its node."""
        options = self._options
        if options.num_workers is not None or any("hardware.num_workers=" in setting for setting in options.overrides):
            return True
        return self.role.waiting.knows_node or spawning.may_read_node(function, arguments)

    def _submit(self, spawn: Spawn) -> int:
        """Send a spawn to the server, and return the number of ranks that the parents of earlier nodes have."""
        self._count += 1
        parents = self._parents or [self._engine.current.rank]
        node = parents.index(self._engine.current.rank)
        num_nodes = len(parents)
        now_s = self._running[spawn] = self._engine.now_s()
        for stream in (sys.stdout, sys.stderr):
            stream.flush()
        times_s = self._spawned_s, self._began_s + now_s
        request = SpawnRequest(self._count, spawn.children, node, num_nodes, os.getpid(), *times_s)
        self._server.submit(request, spawn.connection, spawn.other)
        if num_nodes == 1:
            return 0
        store = RankStore(self._engine, space=f"spawn {self._count}")  # lets the other parents have their turns
        store.set(str(node), str(len(spawn.children)))
        sizes = store.multi_get(list(map(str, range(num_nodes))))
        return sum(map(int, sizes[:node]))

    def _charge_spawn(self, spawn: Spawn, ending: SpawnEnding) -> None:
        self._spawned_s += ending.end_s
        self._engine.sleep(max(0.0, self._running.pop(spawn) + ending.end_s - self._engine.now_s()))

    def _charge_and_print_failure(self, spawn: Spawn, ending: SpawnEnding) -> None:
        """Print the failure of a `Process`, as it would itself, since nothing raises it in the parent."""
        self._charge_spawn(spawn, ending)
        if ending.failure is not None:
            _, message, details, _ = ending.failure
            print(details or message, file=sys.stderr)


def _stop(*_: object) -> NoReturn:
    raise StepLimitReached


def guard_other_processes() -> None:
    """Let tensors pass to the processes that this one starts, and refuse process groups in those that are no ranks."""
    send_any_tensor()
    get_data = multiprocessing.spawn.get_preparation_data
    guard = {"twinclock": spawning.OnArrival(_REFUSES)}
    patch(multiprocessing.spawn, "get_preparation_data", lambda name: {**get_data(name), **guard})
