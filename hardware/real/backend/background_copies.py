"""Sends and receives CUDA tensors over gloo while the GPU computes, for messages marked by `copy_in_background`.

Each direction has a thread with a stream of its own, which copies one message at a time through pinned memory. A copy
waits for the kernels that were issued before its message began, and no kernel waits for a copy. The simulator's model
of this is hardware/simulated/devices/background_copies.py.
"""
# mypy: disable-error-code="override, call-arg"

from collections.abc import Callable
from concurrent.futures import Future
from datetime import timedelta
from functools import cache
from queue import SimpleQueue
from threading import Thread
from typing import Any

import torch
import torch.distributed as dist

Job = Callable[[], dist.Work | None]  # returns gloo's handle if the message is still in flight


class _Copier:
    """Runs jobs in their order. Its thread is a daemon, so that a failed rank does not wait for messages at exit."""

    def __init__(self, device: torch.device, name: str) -> None:
        self._stream = torch.cuda.Stream(device)
        self._jobs = SimpleQueue[tuple[Job, Future]]()
        Thread(target=self._run_jobs, args=(device,), name=name, daemon=True).start()

    def submit_job(self, job: Job) -> Future:
        future: Future = Future()
        self._jobs.put((job, future))
        return future

    def copy_tensor(self, target: torch.Tensor, source: torch.Tensor, ready: torch.cuda.Event) -> None:
        copied = torch.cuda.Event(blocking=True)  # a thread that spins would take its worker's core
        self._stream.wait_event(ready)
        with torch.cuda.stream(self._stream):
            target.copy_(source, non_blocking=True)
        copied.record(self._stream)
        copied.synchronize()

    def _run_jobs(self, device: torch.device) -> None:
        torch.cuda.set_device(device)
        while True:
            _run_job(*self._jobs.get())


def _run_job(job: Job, future: Future) -> None:
    try:
        future.set_result(job())
    except Exception as error:
        future.set_exception(error)


_find_copier = cache(_Copier)  # one copier for each device and direction


class _CopiedMessage(dist.Work):
    """The handle of a message and its copy, which can only be waited for."""

    def __init__(self, job: Future) -> None:
        super().__init__()
        self._job = job

    def wait(self, timeout: timedelta = timedelta(0)) -> bool:
        try:
            work = self._job.result(timeout.total_seconds() or None)  # for torch, a timeout of 0 means none
        except TimeoutError:
            raise dist.DistBackendError(f"Timed out waiting {timeout} for a message and its copy") from None
        return work is None or work.wait(timeout)


def start_message(call: Callable[..., dist.Work], receives: bool, tensor: torch.Tensor, *arguments: Any) -> dist.Work:
    """Start gloo's send or receive `call` for a CUDA tensor, without waiting for the GPU."""
    copier = _find_copier(tensor.device, "copies to the GPU" if receives else "copies to the host")
    values = tensor.detach()
    pinned = torch.empty(values.shape, dtype=values.dtype, device="cpu", pin_memory=True)
    ready = torch.cuda.current_stream(values.device).record_event()

    def copy_and_send() -> dist.Work:
        copier.copy_tensor(pinned, values, ready)
        return call([pinned], *arguments)

    if not receives:
        return _CopiedMessage(copier.submit_job(copy_and_send))
    arrival = call([pinned], *arguments)

    def receive_and_copy() -> None:
        arrival.wait()
        copier.copy_tensor(values, pinned, ready)

    return _CopiedMessage(copier.submit_job(receive_and_copy))
