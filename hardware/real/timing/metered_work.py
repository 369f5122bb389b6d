"""The handle of an asynchronous operation, which records how long its caller waits."""
# mypy: disable-error-code="attr-defined, override, call-arg"

import math
from datetime import timedelta
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from hardware.real.timing.meter import RELEASED, Log, Meter


class MeteredWork(dist.Work):
    """Wraps the library's handle of an asynchronous operation, and times its `wait`."""

    def __init__(self, work: dist.Work, meter: Meter, log: Log, place: int) -> None:
        super().__init__()
        self._work, self._meter, self._log, self._place = work, meter, log, place

    def wait(self, timeout: timedelta = timedelta(0)) -> bool:
        """Block until the operation has completed."""
        blocked_s = self._meter.stopwatch.now()
        result = self._work.wait(timeout)
        if math.isnan(self._log.times[self._place + RELEASED]):  # only the first wait counts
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
        return self._heard_from(self._work.source_rank())

    def _source_rank(self) -> int:
        return self._heard_from(self._work._source_rank())

    def _heard_from(self, source: int) -> int:
        if self._log is self._meter.messages:
            self._meter.hear(self._place, source)
        return source
