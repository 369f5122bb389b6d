"""Decide whether a script starts its own ranks (a parent), or expects torchrun to start it in every rank.

A spawn is a set of processes that the script starts together. It holds either the script's ranks, or mere helpers.
Only running a script shows which role it has, so rank 0 begins alone, and the other ranks begin when it needs them.

    alone ── joins a group, waits, or ends as a rank ───▸ rank     the other ranks go on; its spawns were helpers
      └───── a process of its spawns makes a group ─────▸ parent   the other ranks end

If a rank starts processes that may make a group, the question is open again: the other ranks wait at that call, and
rank 0 is alone once more. `waiting.py` notices that a script waits.

A script that ends alone is a parent if its spawns took steps, or if it spawned and neither read its rank nor trained.
Simulated ranks lose no virtual time by beginning later. Real ones import while rank 0 waits in `init_process_group`,
which adds to `time/run_s` and counts against that call's timeout.
"""

import os
import threading
from collections.abc import Callable
from typing import Protocol

import torch.distributed as dist

from hardware.launcher.common.spawning import PARENT_JOINS, has_peers
from hardware.launcher.common.waiting import Waiting, runs_tests
from harness.errors import UserError

Stage = tuple[int, int]  # how often a script has joined a group, and how often it has since started possible ranks
START: Stage = (0, 0)


class Spawned(Protocol):
    """The processes that a script has started together.

    Attributes:
        may_group: whether their code can make a process group.
        is_awaited: whether the call that has started them waits for their end.
    """

    may_group: bool
    is_awaited: bool

    def is_running(self) -> bool:
        """Return whether the script has not yet seen all of them end."""

    def has_group(self) -> bool:
        """Return whether one of them is known to have made a process group."""

    def has_stepped(self) -> bool:
        """Return whether one of them is known to have taken a step."""


class Role:
    """Decides whether the script in this process is a rank or a parent.

    Args:
        is_alone: whether the other ranks have yet to begin.
        num_ranks: the number of the launcher's ranks.
        knows_rank: whether the script counts as having read its rank from the start.
        release: lets the other ranks go on up to a stage. Any thread may call it.

    Attributes:
        is_rank: whether the other ranks run the script too.
        stage: how far the script has come.
        waiting: watches the script's sleeps, usage and reads of variables, and calls `note_wait` if it seems to wait.
        lock: keeps the thread of `waiting` from deciding while the script starts a spawn.
    """

    def __init__(self, is_alone: bool, num_ranks: int, knows_rank: bool, release: Callable[[Stage], None]) -> None:
        self.is_rank = not is_alone
        self.stage = START
        self.waiting = Waiting(self.note_wait, lambda: self.is_alone, knows_rank)
        self.lock = threading.RLock()
        self._num_ranks = num_ranks
        self._release = release
        self._spawns: list[Spawned] = []  # the spawns since the script was last a rank
        self._has_trained = False  # whether the script itself has taken a step, or made a group as a rank
        self._was_rank = False  # whether it was a rank until a spawn opened the question again
        self._pid = os.getpid()

    @property
    def is_parent(self) -> bool:
        """Whether the script has started ranks of its own."""
        return any(spawn.has_group() for spawn in self._spawns)

    @property
    def is_alone(self) -> bool:
        """Whether it is still undecided if the script is a rank or a parent."""
        return not self.is_rank and not self.is_parent

    @property
    def has_begun_as_rank(self) -> bool:
        """Whether the script ran in several ranks before it went on as a parent."""
        return self._was_rank and not self.is_rank and self._num_ranks > 1

    def watch(self) -> None:
        """Begin to watch the script, which is about to run."""
        self.waiting.watch_variables()
        self._watch_progress()

    def note_start(self, may_group: bool) -> bool:
        """Note that the script starts processes, and return whether they may be its ranks, and not plain helpers."""
        if has_peers() or (self.is_rank and not may_group):
            return False
        self.stage = self.stage[0], self.stage[1] + may_group  # only a start that may make a group is counted
        return True

    def add_spawn(self, spawn: Spawned) -> None:
        """Add a spawn that is about to begin."""
        with self.lock:
            self._spawns.append(spawn)
            if self.is_rank:
                self.is_rank = False
                self._was_rank = True
                self._watch_progress()

    def join_group(self, size: int | None) -> None:
        """Let the other ranks go on, unless the default group that the script is making has the size 1.

        Raises:
            UserError: if the script has started ranks of its own.
        """
        if dist.is_initialized():
            return
        with self.lock:
            if size == 1:
                self._has_trained |= self._num_ranks == 1
                return
            if self.is_parent or any(spawn.may_group and spawn.is_running() for spawn in self._spawns):
                raise UserError(PARENT_JOINS)
            self._has_trained = True
            self.stage = self.stage[0] + 1, 0  # one more group, and no starts since
            self.waiting.ignore_variables()
            self._become_rank()

    def note_step(self) -> None:
        """Note that the script itself has taken a step."""
        self._has_trained = True
        if not self.is_rank and self.waiting.knows_rank:
            self.note_wait()

    def note_wait(self) -> None:
        """Let the other ranks go on, unless the script may be waiting for a spawn of its own."""
        if os.getpid() != self._pid:  # a forked copy of the script decides nothing
            return
        with self.lock:
            is_busy = any(spawn.is_running() and (spawn.may_group or spawn.is_awaited) for spawn in self._spawns)
            if self._num_ranks > 1 and self.is_alone and not is_busy and not self._has_left_work_to_spawns():
                self._become_rank()

    def finish(self) -> None:
        """Let the other ranks go on at the end of the script, unless its spawns have done its work."""
        with self.lock:
            if self.is_alone and not self._has_left_work_to_spawns():
                self._become_rank()

    def _has_left_work_to_spawns(self) -> bool:
        """Return whether spawns without a process group count as the script's ranks, and not as its helpers."""
        if not self._spawns:
            return False
        acts_as_rank = (self.waiting.knows_rank or self._has_trained) and not runs_tests()
        return not acts_as_rank or any(spawn.has_stepped() for spawn in self._spawns)

    def _watch_progress(self) -> None:
        if self.is_alone and self._num_ranks > 1:
            self.waiting.watch_progress()

    def _become_rank(self) -> None:
        self.is_rank = True
        self._spawns = []
        self._release(self.stage)
