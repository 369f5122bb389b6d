"""The handle of an operation in shared memory, with the methods of torch's `Work`."""

import math
import time
from collections.abc import Callable, Sequence
from datetime import timedelta

import torch

from hardware.real.transport.messages import MessageOperation
from hardware.real.transport.operation import Operation
from hardware.real.transport.progress import SPIN_S, ProgressEngine, describe_timeout


class Handle:
    """Waits for an operation. It does not subclass torch's `Work`, which is slow to create; `MeteredWork` wraps it.

    Args:
        outputs: the tensors that the operation writes.
        members: the group's ranks in the run.
    """

    _future: torch.futures.Future | None = None
    _trigger: torch.futures.Future | None = None  # setting its result completes `_future`; None once that is under way

    def __init__(
        self, progress: ProgressEngine, operation: Operation, outputs: list[torch.Tensor], members: Sequence[int]
    ) -> None:
        self._progress = progress
        self._operation = operation
        self._outputs = outputs
        self._members = members

    @property
    def is_done(self) -> bool:
        """Whether the operation is known to have ended."""
        return self._operation.is_done

    def wait(self, timeout: timedelta | None = None) -> bool:
        """Block until the operation has ended. As with gloo, a message's timeout counts from this call.

        Raises:
            RuntimeError: if the operation has failed, or the timeout has passed.
        """
        operation = self._operation
        longest_s = timeout.total_seconds() if timeout else math.inf
        if not operation.is_done:
            if isinstance(operation, MessageOperation) and not timeout:
                operation.deadline_s = time.perf_counter() + operation.timeout_s
            self._progress.wait(operation, longest_s)
        if not operation.is_done:
            raise describe_timeout(longest_s)
        self._complete_future()
        if operation.error is not None:
            raise operation.error
        return True

    def is_completed(self) -> bool:
        """Advance the operation without waiting, and return whether it has ended."""
        self._progress.poll()
        return self._operation.is_done

    def is_success(self) -> bool:
        """Return whether the operation has had no error."""
        return self._operation.error is None

    def exception(self) -> Exception | None:
        """Return the error with which the operation has failed."""
        return self._operation.error

    def result(self) -> list[torch.Tensor]:
        """Return the output tensors, or raise the operation's error."""
        if self._operation.error is not None:
            raise self._operation.error
        return self._outputs

    def source_rank(self) -> int:
        """Return the rank in the group that has sent the message."""
        assert isinstance(self._operation, MessageOperation)
        return self._members.index(self._operation.peer)

    _source_rank = source_rank  # torch's `recv` calls it by this name

    def call_when_done(self, callback: Callable[[], None]) -> None:
        """Call a function that does not block, when the operation ends or now if it has ended."""
        with self._progress.lock:
            if self._operation.is_done:
                callback()
            else:
                self._operation.callbacks += (callback,)

    def get_future(self) -> torch.futures.Future:
        """Return a future of a collective's outputs.

        DDP waits for its futures in C++ at the end of the backward pass, and cannot advance a collective meanwhile. A
        progress thread would have to wake up for that, and then wake DDP's thread. To avoid both, autograd is told to
        call `_wait_briefly` just before DDP waits, which usually ends the collective.

        Raises:
            RuntimeError: for a message, as with gloo.
        """
        operation = self._operation
        if isinstance(operation, MessageOperation):
            raise RuntimeError("a send or a receive has no future: call wait() on its handle")
        if self._future is not None:
            return self._future
        self._future = torch.futures.Future()
        if operation.is_done and operation.error is None:
            self._future.set_result(self._outputs)
            return self._future
        # C++ would mistake an error from `set_exception` for a result. So `_future` follows a second future, by a
        # callback that returns the outputs or raises the error.
        self._trigger = self._future
        self._future = self._trigger.then(lambda _: self.result())
        self.call_when_done(self._hand_future_over)
        if torch._C._current_graph_task_id() != -1 and self._progress.may_spin():  # -1 is outside of a backward pass
            torch.autograd.Variable._execution_engine.queue_callback(self._wait_briefly)
        return self._future

    def _wait_briefly(self) -> None:
        """Advance the collective until it has ended, or has not taken a step for `SPIN_S` seconds."""
        operation = self._operation
        last_deadline_s = None
        while not operation.is_done and last_deadline_s != operation.deadline_s:  # every step sets a new deadline
            last_deadline_s = operation.deadline_s
            self._progress.wait(operation, SPIN_S)
        if operation.is_done:
            self._complete_future()

    def _hand_future_over(self) -> None:
        """Let a progress thread complete the future, whose callbacks may block, unless a waiting thread will do it."""
        if not self._operation.num_waiters:
            self._progress.hand_over(self._complete_future)

    def _complete_future(self) -> None:
        """Complete the future if it is pending. Of several threads, only the one that takes `_trigger` does so."""
        if self._trigger is None:
            return
        with self._progress.lock:
            trigger = self._trigger
            self._trigger = None
        if trigger is not None:
            trigger.set_result(None)
