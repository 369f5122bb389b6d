"""A process of the script's that becomes a rank: how the parent packs it, and how the rank runs it."""
# mypy: disable-error-code="attr-defined, method-assign"

import copy
import ctypes
import io
import pickle
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from multiprocessing import context, reduction, resource_sharer, set_start_method, spawn
from multiprocessing.process import BaseProcess
from types import ModuleType, SimpleNamespace
from typing import Any

import numpy as np
import torch
from torch.multiprocessing.reductions import reduce_tensor

from hardware.launcher.common.spawning import apply_changes, borrow_variables
from hardware.launcher.simulated.cuda.library import NoGpus, library
from hardware.launcher.simulated.fake import values
from hardware.launcher.simulated.timing.notes import note
from harness.environment.torch_private import _disable_current_modes

# To pickle an open file, such as a queue's pipe, `multiprocessing` asks the `Popen` that is starting the process.
# There is none here. This stand-in lets the rank fetch the file from this process later, through a socket.
_FETCHES_FILES = SimpleNamespace(duplicate_for_child=lambda file: file, DupFd=resource_sharer.DupFd)


@dataclass(frozen=True)
class Child:
    """A process that the script has started, and whose code has not run yet.

    Args:
        load: returns the process in the rank, and prepares the rank as its start method does.
        variables: the environment variables that differ from those of a rank; None removes one.
        is_forked: whether the rank must be a fork of the parent, since nothing was pickled.
        lent: the parent's RANK and the like. A process keeps them until it makes a group, as it may be a mere helper.
    """

    load: Callable[[], BaseProcess]
    variables: Mapping[str, str | None]
    is_forked: bool
    lent: Mapping[str, str | None] = field(default_factory=dict)

    @staticmethod
    def pickled(process: BaseProcess, variables: Mapping[str, str | None]) -> Child:
        """Pack a process as the start method `spawn` does."""
        data = io.BytesIO()
        preparation = spawn.get_preparation_data(process.name)
        preparation.pop("twinclock", None)  # `parent.guard_other_processes` adds it to forbid groups; a rank needs them
        context.set_spawning_popen(_FETCHES_FILES)  # type: ignore[arg-type]
        try:
            reduction.dump(preparation, data)
            reduction.dump(process, data)
        finally:
            context.set_spawning_popen(None)
        return Child(partial(_unpickle_process, data.getvalue()), variables, is_forked=False)

    @staticmethod
    def forked(process: BaseProcess, variables: Mapping[str, str | None]) -> Child:
        """Keep a process for the start method `fork`, which passes on itself and the state of random generators."""
        process_copy = copy.copy(process)
        torch_rng_state = torch.get_rng_state()
        numpy_rng_state = np.random.get_state()

        def load() -> BaseProcess:
            torch.set_rng_state(torch_rng_state)
            np.random.set_state(numpy_rng_state)
            set_start_method("fork", force=True)
            return process_copy

        return Child(load, variables, is_forked=True)

    def run(self, before: Callable[[], None], before_group: Callable[[Callable[[], None]], None] | None = None) -> None:
        """Run the process in this one, and raise what it raises.

        Args:
            before: is called just before the process's own code.
            before_group: registers a function that is called before the process makes a process group.
        """
        apply_changes(self.variables)
        if before_group is not None:
            restore_variables = borrow_variables(self.lent)
            before_group(restore_variables)
        process = self.load()
        raised = list[BaseException]()
        run = process.run

        def run_and_keep_error() -> None:
            try:
                before()
                run()
            except BaseException as error:
                raised.append(error)

        process.run = run_and_keep_error  # `_bootstrap` would only print the error
        process._bootstrap()
        if raised:
            raise raised[0]


def _unpickle_process(data: bytes) -> BaseProcess:
    sys.modules["__main__"] = ModuleType("__main__")  # as in a new interpreter; `prepare` then imports the script
    file = io.BytesIO(data)
    current = spawn.process.current_process()
    current._inheriting = True  # Python then refuses a script that starts processes while it is imported
    try:
        spawn.prepare(pickle.load(file))
        return pickle.load(file)
    finally:
        del current._inheriting


def allow_gpus() -> None:
    """Let a rank that is a fork of its parent use GPUs, unless the parent has done more than count them."""
    if torch.cuda._is_in_bad_fork() and not torch.cuda.is_initialized():
        with suppress(NoGpus):  # clear the flag by which our simulated CUDA library refuses a forked process
            ctypes.c_bool.in_dll(library(), "twinclock_is_forked").value = False


def send_any_tensor() -> None:
    """Let tensors of a simulated GPU, and those without values, pass to other processes, which get copies."""
    for kind in (torch.Tensor, torch.nn.Parameter):
        reduction.register(kind, _reduce_any_tensor)


def _reduce_any_tensor(tensor: torch.Tensor) -> Any:
    """Return the function that rebuilds a tensor in another process, and its arguments, as `pickle` expects."""
    attributes = type(tensor), tensor.device, tensor.requires_grad
    if values.state(tensor) != values.TRUE:
        return _rebuild_without_values, (tensor.shape, tensor.dtype, *attributes)
    if not tensor.is_cuda:
        return reduce_tensor(tensor)
    note("a tensor on a GPU was copied to another process, where CUDA would share it: neither sees the other's writes")
    with _disable_current_modes():
        return _rebuild_on_device, (pickle.dumps(tensor.detach().cpu()), *attributes)


def _rebuild_without_values(
    shape: torch.Size, dtype: torch.dtype, kind: type, device: torch.device, requires_grad: bool
) -> Any:
    tensor = torch.empty(shape, dtype=dtype, device=device)
    with _disable_current_modes():
        values.skipped(tensor)
    return _restore_kind(kind, tensor, requires_grad)


def _rebuild_on_device(data: bytes, kind: type, device: torch.device, requires_grad: bool) -> torch.Tensor:
    return _restore_kind(kind, pickle.loads(data).to(device), requires_grad)


def _restore_kind(kind: type, tensor: torch.Tensor, requires_grad: bool) -> torch.Tensor:
    if kind is torch.nn.Parameter:
        return torch.nn.Parameter(tensor, requires_grad)
    return tensor.requires_grad_(requires_grad)
