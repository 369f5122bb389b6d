"""The all-gather of two hosts, as a receive and then a send.

Gloo's all-gather sends before it receives (gloo/allgather.cc), and a rank sends only once its peer has announced the
receive. Two ranks share one TCP connection. So the later rank's announcement waits behind its data, and the all-gather
takes 1.5 times as long as its bytes need. In a larger ring, data and announcements use different connections.
"""
# mypy: disable-error-code="override, call-arg"

from collections.abc import Callable, Sequence
from datetime import timedelta
from functools import partial
from threading import Thread
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from hardware.real.backend import gloo_threads
from hardware.real.backend.staging import DoneWork

TAG = 2**31 - 1  # the largest tag, since gloo has no negative ones


def gather_list(backend: Any, outputs: list[list[Tensor]], inputs: list[Tensor], opts: Any) -> dist.Work:
    """Do what the backend's `allgather` does. Unusual arguments go to the backend, which refuses invalid ones."""
    if len(outputs) != 1 or len(inputs) != 1 or not _are_parts_like(outputs[0], inputs[0]):
        return backend.allgather(outputs, inputs, opts)
    return _swap_parts(backend, outputs[0], inputs[0], opts.asyncOp)


def gather_single(backend: Any, output: Tensor, input: Tensor, opts: Any) -> dist.Work:
    """Do what the backend's `_allgather_base` does, which cuts the output along its first dimension."""
    if not output.ndim or not _are_parts_like(output.data.chunk(2), input):
        return backend._allgather_base(output, input, opts)
    return _swap_parts(backend, output.data.chunk(2), input, opts.asyncOp)


def _are_parts_like(parts: Sequence[Tensor], input: Tensor) -> bool:
    """Return whether there are two parts, which are dense tensors on the CPU with the input's dtype and shape."""
    kinds = {(tensor.shape, tensor.dtype, tensor.layout, tensor.is_cpu) for tensor in (*parts, input)}
    return len(parts) == 2 and input.numel() > 0 and kinds == {(input.shape, input.dtype, torch.strided, True)}


def _swap_parts(backend: Any, parts: Sequence[Tensor], input: Tensor, is_async: bool) -> dist.Work:
    rank = backend.rank()
    peer = 1 - rank
    # Autograd does not see writes to `data`, and FSDP gathers weights that it has saved for the backward pass.
    sent = parts[rank].data.copy_(input.data).contiguous()
    received = parts[peer].data.contiguous()
    works = [backend.recv([received], peer, TAG)]
    gloo_threads.give_way()  # the part leaves only once gloo's thread has read that the peer is ready
    works.append(backend.send([sent], peer, TAG))

    def complete() -> list[Tensor]:
        for work in works:
            work.wait()
        if not parts[peer].is_contiguous():
            parts[peer].data.copy_(received)
        return list(parts)

    return _BackgroundWork(complete) if is_async else DoneWork(complete())


class _BackgroundWork(dist.Work):
    """The handle of an asynchronous all-gather. A thread waits for its messages, since they have no futures."""

    def __init__(self, complete: Callable[[], list[Tensor]]) -> None:
        super().__init__()
        self._future: torch.futures.Future = torch.futures.Future()
        self._thread = Thread(target=partial(_fill_future, self._future, complete), daemon=True)
        self._thread.start()

    def wait(self, timeout: timedelta = timedelta(0)) -> bool:
        """Block until the all-gather has completed, and raise its error if it has failed."""
        if not self._future.done():
            self._thread.join(timeout.total_seconds() or None)
        if not self._future.done():
            raise RuntimeError("Operation timed out!")  # these are the words of torch's own handles
        self._future.value()
        return True

    def is_completed(self) -> bool:
        """Return whether the all-gather has completed."""
        return self._future.done()

    def get_future(self) -> torch.futures.Future:
        """Return the future of the output tensors."""
        return self._future

    def result(self) -> list[Tensor]:
        """Return the output tensors."""
        return self._future.value()


def _fill_future(future: torch.futures.Future, complete: Callable[[], list[Tensor]]) -> None:
    try:
        outputs = complete()
    except RuntimeError as error:
        future.set_exception(error.with_traceback(None))  # the frames would keep the connection open
    else:
        future.set_result(outputs)
