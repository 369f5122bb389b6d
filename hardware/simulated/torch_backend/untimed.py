"""The collectives inside `worker.off_the_clock()`, which copy values and leave time, bytes and the network alone.

A rank that waits here keeps its own time. But the simulation's clock cannot go back, so a message that the rank sends
afterwards leaves no earlier than the last event that the other ranks have needed to get here.
"""
# mypy: disable-error-code="call-arg, override"

from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, override

import torch
import torch.distributed as dist

from hardware.simulated.communication.values import RankCall, unwatched
from hardware.simulated.engine.activity import Signal
from hardware.simulated.engine.engine import Engine
from harness.errors import WorkerFailed

_active: ContextVar[UntimedCollectives | None] = ContextVar("untimed collectives", default=None)


@dataclass
class _Meeting:
    calls: dict[int, RankCall] = field(default_factory=dict)  # by the rank in the group
    ended: Signal = field(default_factory=Signal)


class UntimedCollectives:
    """Matches the untimed collectives of all ranks. Each call blocks, so a group has only one collective at a time."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._meetings: dict[Hashable, _Meeting] = {}

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Make the collectives of this thread untimed until the context ends."""
        token = _active.set(self)
        try:
            yield
        finally:
            _active.reset(token)

    def meet(
        self, group: Any, rank: int, num_ranks: int, call: RankCall, combine: Callable[[Sequence[RankCall]], None]
    ) -> dist.Work:
        """Wait until all ranks of a group have made this call, and copy the values. Fake tensors have none."""
        if call.is_fake:
            return _EndedWork(call.outputs)
        meeting = self._meetings.setdefault(group, _Meeting())
        first = next(iter(meeting.calls.values()), call)
        if not call.agrees(first):
            self._engine.fail(f"ranks disagree in worker.off_the_clock(): one calls {first}, and another {call}")
        meeting.calls[rank] = call
        if len(meeting.calls) < num_ranks:
            reason = f"{call} in worker.off_the_clock(), which all ranks of its group must call in such a block"
            self._engine.wait(meeting.ended, reason, timed=False)
        else:
            del self._meetings[group]
            self._copy_values([meeting.calls[member] for member in range(num_ranks)], combine)
            self._engine.happen(meeting.ended)
        return _EndedWork(call.outputs)

    def _copy_values(self, calls: Sequence[RankCall], combine: Callable[[Sequence[RankCall]], None]) -> None:
        tensors: list[torch.Tensor] = []
        for call in calls:
            tensors += [*call.inputs, *call.outputs]
        with torch.no_grad(), unwatched(tensors):
            try:
                combine(calls)
            except WorkerFailed as disagreement:
                self._engine.fail(str(disagreement))


def get_untimed_collectives() -> UntimedCollectives | None:
    """Return the object that takes this thread's collectives, or None if they are on the clock."""
    return _active.get()


class _EndedWork(dist.Work):
    def __init__(self, outputs: Sequence[torch.Tensor]) -> None:
        super().__init__()
        self._outputs = list(outputs)

    @override
    def wait(self, timeout: timedelta = timedelta(0)) -> bool:
        return True

    @override
    def is_completed(self) -> bool:
        return True

    @override
    def get_future(self) -> torch.futures.Future:
        future: torch.futures.Future = torch.futures.Future()
        future.set_result(self._outputs)
        return future

    @override
    def result(self) -> list[torch.Tensor]:
        return self._outputs
