"""Records how long computing waits for asynchronous operations: on their handles, or in stalls.

FSDP runs its collectives on side streams, and lets the stream that computes wait for their events. Other code waits for
a future, or synchronizes its device. None of these calls names an operation, so `breakdown.py` counts such a stall for
as long as one was pending.
"""
# mypy: disable-error-code="attr-defined, override, call-arg"

from collections.abc import Callable
from contextlib import ExitStack
from datetime import timedelta
from functools import cache, wraps
from typing import Any
from weakref import WeakKeyDictionary

import torch
import torch.distributed as dist
from torch import Tensor

from hardware.real.timing.meter import CommunicationMeter, Log
from hardware.real.transport.handle import Handle
from harness.environment.patching import patch

_patches = ExitStack()  # holds the replacements of torch's waiting functions; closing it restores the originals


class MeteredWork(dist.Work):
    """Wraps the handle of an asynchronous operation, and times its `wait`. `place` identifies its row in `log`."""

    def __init__(self, work: dist.Work | Handle, meter: CommunicationMeter, log: Log, place: int) -> None:
        super().__init__()
        self._work = work
        self._meter = meter
        self._log = log
        self._place = place

    def wait(self, timeout: timedelta = timedelta(0)) -> bool:
        """Block until the operation has completed."""
        blocked_s = self._meter.stopwatch.now()
        result = self._work.wait(timeout)
        self._meter.finish(self._log, self._place, blocked_s)
        return result

    def get_future(self) -> torch.futures.Future:
        """Return the future of the wrapped operation."""
        return self._work.get_future()

    def is_completed(self) -> bool:
        """Return whether the operation has completed."""
        return self._work.is_completed()

    def is_success(self) -> bool:
        """Return whether the operation has completed without an error."""
        return self._work.is_success()

    def exception(self) -> Any:
        """Return the error with which the operation failed."""
        return self._work.exception()

    def result(self) -> list[Tensor]:
        """Return the output tensors."""
        return self._work.result()

    def source_rank(self) -> int:
        """Return the rank that sent the message."""
        return self._record_source(self._work.source_rank())

    def _source_rank(self) -> int:
        return self._record_source(self._work._source_rank())

    def _record_source(self, source: int) -> int:
        if self._log is self._meter.messages:
            self._meter.hear(self._place, source)  # a receive from any rank learns its sender only here
        return source


@cache
def keep_works_of_reducers() -> None:
    """Patch torch, once, to keep the handle alive that DistributedDataParallel gives to its reducer under `Join`.

    A `MeteredWork` is a Python object with a C++ base. The reducer keeps only that base, whose `wait` never returns.
    """
    works = WeakKeyDictionary[dist.Reducer, dist.Work]()
    hand_over = dist.Reducer._set_forward_pass_work_handle

    def keep(reducer: dist.Reducer, work: dist.Work, *options: Any) -> None:
        works[reducer] = work
        hand_over(reducer, work, *options)

    patch(dist.Reducer, "_set_forward_pass_work_handle", keep)


def record_stalls(meter: CommunicationMeter) -> None:
    """Wrap torch's waiting functions, so that they record this process's stalls in `meter` and in no earlier one."""
    stop_recording_stalls()

    # Each of these tests gets the arguments of a wrapped call, and tells whether that call may stall the computing.
    def has_streams(*_: Any, **__: Any) -> bool:
        return meter.stream is not None

    def is_computing_stream(stream: Any, *_: Any, **__: Any) -> bool:
        return meter.stream is not None and stream == meter.stream

    def stops_computing_stream(event: Any, stream: Any = None) -> bool:
        return meter.stream is not None and (stream or torch.cuda.current_stream()) == meter.stream

    _wrap_wait(meter, torch._C.Future, "wait", lambda future: not meter.is_on_side_stream())
    _wrap_wait(meter, torch.cuda.Stream, "wait_event", is_computing_stream)
    _wrap_wait(meter, torch.cuda.Stream, "wait_stream", is_computing_stream)
    _wrap_wait(meter, torch.cuda.Event, "wait", stops_computing_stream)
    for owner in (torch.cuda, torch.accelerator, torch.cuda.Stream, torch.cuda.Event):
        _wrap_wait(meter, owner, "synchronize", has_streams)


def stop_recording_stalls() -> None:
    """Give torch its own functions back."""
    _patches.close()


def _wrap_wait(meter: CommunicationMeter, owner: Any, name: str, may_stall: Callable[..., bool]) -> None:
    """Record as stalls the calls of a function for whose arguments `may_stall` is true."""
    wait = getattr(owner, name)

    @wraps(wait)
    def record_wait(*arguments: Any, **options: Any) -> Any:
        if torch.compiler.is_compiling() or not may_stall(*arguments, **options):
            return wait(*arguments, **options)
        with meter.record_stall():
            return wait(*arguments, **options)

    vars(record_wait)["unmetered"] = wait  # the stopwatch calls the original by this name; see `stopwatch_of`
    _patches.enter_context(patch(owner, name, record_wait))
