"""Runs collectives and messages of CUDA tensors through copies in host memory.

gloo sends only from host memory. It makes such copies itself for some operations, but not for messages; here all
operations are treated alike, and reductions are computed by the CPU.
"""
# mypy: disable-error-code="override, call-arg"

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import torch
import torch.distributed as dist

from hardware.real.backend import background_copies
from harness.core.declarations.headers import expects_whole, is_copied_in_background


class Staging:
    """The arguments of an operation, with host copies in place of tensors; the operation writes the first argument.

    `arguments` may be tensors, lists of them, lists of lists, and any other values, which stay as they are.
    """

    def __init__(self, arguments: tuple[Any, ...]) -> None:
        self._pairs: list[tuple[torch.Tensor, torch.Tensor]] = []  # each original tensor, with its copy on the host
        self.written: tuple[Any, ...] = tuple(self._copy_to_host(argument) for argument in arguments[:1])
        self._outputs = len(self._pairs)  # the number of pairs that belong to the first argument
        self.arguments = (*self.written, *(self._copy_to_host(argument) for argument in arguments[1:]))

    def give_back(self) -> list[torch.Tensor]:
        """Copy the results back into the original tensors, and return the original tensors."""
        for tensor, copy in self._pairs[: self._outputs]:
            tensor.copy_(copy)
        return [tensor for tensor, _ in self._pairs[: self._outputs]]

    def _copy_to_host(self, value: Any) -> Any:
        if isinstance(value, list):
            return [self._copy_to_host(part) for part in value]
        if not isinstance(value, torch.Tensor):
            return value
        # A receive buffer that every message fills (`expects_whole`) needs none of its old values.
        copy = torch.empty_like(value, device="cpu") if expects_whole(value) else value.detach().to("cpu", copy=True)
        self._pairs.append((value.detach(), copy))
        return copy


class DoneWork(dist.Work):
    """The handle of an operation that has completed, and has written the tensors `outputs`."""

    def __init__(self, outputs: list[torch.Tensor]) -> None:
        super().__init__()
        self._outputs = outputs

    def wait(self, timeout: timedelta = timedelta(0)) -> bool:
        """Return at once, since the operation has completed."""
        return True

    def is_completed(self) -> bool:
        """Return True, since the operation has completed."""
        return True

    def get_future(self) -> torch.futures.Future:
        """Return a future that is already complete."""
        devices = {tensor.device for tensor in self._outputs if tensor.is_cuda}
        future: torch.futures.Future = torch.futures.Future(devices=list(devices))
        future.set_result(self._outputs)
        return future

    def result(self) -> list[torch.Tensor]:
        """Return the output tensors."""
        return self._outputs


class StagedMessage(dist.Work):
    """The handle of a message in flight; a received tensor has its values after `wait`."""

    def __init__(self, work: dist.Work, staging: Staging, receives: bool) -> None:
        super().__init__()
        self._work = work
        self._staging = staging
        self._receives = receives

    def wait(self, timeout: timedelta = timedelta(0)) -> bool:
        """Block until the operation has completed."""
        result = self._work.wait(timeout)
        if self._receives:
            self._receives = False  # a second `wait` must not copy again
            self._staging.give_back()
        return result

    def is_completed(self) -> bool:
        """Return whether the operation has completed."""
        return self._work.is_completed()

    def source_rank(self) -> int:
        """Return the rank that sent the message."""
        return self._work.source_rank()

    def _source_rank(self) -> int:
        return self._work._source_rank()


def collective(call: Callable[..., dist.Work], *arguments: Any) -> dist.Work:
    """Run a collective on host copies of its tensors, and wait for it."""
    staging = Staging(arguments)
    call(*staging.arguments).wait()
    return DoneWork(staging.give_back())


def message(call: Callable[..., dist.Work], receives: bool, *arguments: Any) -> dist.Work:
    """Start sending or receiving a host copy of a tensor. `call` is gloo's method, and gets `arguments`."""
    tensor = arguments[0][0]  # the first argument is a list with the message's tensor
    if tensor.is_cuda and is_copied_in_background(tensor):
        return background_copies.start_message(call, receives, tensor, *arguments[1:])
    staging = Staging(arguments)
    return StagedMessage(call(*staging.arguments), staging, receives)
