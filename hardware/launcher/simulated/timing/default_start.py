"""Lets a simulated rank fork the processes that Python would start from a fork server, such as a DataLoader's workers.

Only a forked process inherits virtual time and the simulated GPUs. A fork pickles nothing, so it would accept a lambda
that Python refuses. Each process is therefore pickled first, and the bytes are dropped. A script that sets a start
method gets that method.
"""
# mypy: disable-error-code="attr-defined"

import multiprocessing
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from multiprocessing import context, reduction
from multiprocessing.process import BaseProcess
from multiprocessing.synchronize import SemLock
from types import FunctionType, SimpleNamespace
from typing import Any
from weakref import WeakValueDictionary

import numpy as np
import torch
from torch.utils.data import DataLoader, Dataset

from harness.environment.patching import patch
from twinclock_imports.users_modules import is_ours

_KEEPS_FILES = SimpleNamespace(duplicate_for_child=int, DupFd=int)  # stands in for a `Popen` while pipes are pickled
_NOWHERE = SimpleNamespace(write=lambda data: None)
_starting_loader = ContextVar[DataLoader | None]("starting_loader", default=None)
# These have passed a trial, by id. Large data would otherwise slow the start of every worker in every epoch.
_passed = WeakValueDictionary[int, Dataset | DataLoader]()


def fork_by_default() -> None:
    """Let this process fork by default, under the name of Python's own default, by which scripts may decide."""
    multiprocessing.set_start_method(None, force=True)
    forking = _ForkingContext()
    forking._name = multiprocessing.get_all_start_methods()[0]
    patch(context._default_context, "_default_context", forking)


def fork_in_child() -> None:
    """Let a rank that the script has started fork too. It inherits a start method, and only `fork` pickles nothing."""
    if multiprocessing.get_start_method(allow_none=True) != "fork":
        fork_by_default()


@contextmanager
def start_workers_of(loader: DataLoader) -> Iterator[None]:
    """Let a loader start its workers in this block. Only its very first worker is pickled, since all are alike.

    Its locks have no names, so only forks can share them. A named one would stay in /dev/shm if its rank is killed.
    """
    with _starting_loader.set(loader):
        yield


class _DefaultProcess(BaseProcess):
    _start_method = None  # the child keeps its parent's default

    @staticmethod
    def _Popen(process: BaseProcess) -> Any:
        loader = _starting_loader.get()
        if id(loader) not in _passed:
            _try_pickling(process)
        if loader is not None:
            _passed[id(loader)] = loader
        return context.ForkProcess._Popen(process)


class _ForkingContext(context.BaseContext):
    Process = _DefaultProcess

    def get_context(self, method: str | None = None) -> Any:  # each new lock asks this for its context
        return super().get_context(method or (None if _starting_loader.get() is None else "fork"))


def _try_pickling(process: BaseProcess) -> None:
    """Raise what Python raises if it cannot pickle a process for the fork server."""
    pickler = _TrialPickler()
    context.set_spawning_popen(_KEEPS_FILES)  # type: ignore[arg-type]
    try:
        pickler.dump(process)
    finally:
        context.set_spawning_popen(None)
    _passed.update(pickler.datasets)


class _TrialPickler(reduction.ForkingPickler):
    """Pickles as `multiprocessing` does, but copies no values and moves no tensor into shared memory."""

    def __init__(self) -> None:
        super().__init__(_NOWHERE)
        self.datasets: dict[int, Dataset] = {}  # those that it has met, by id

    def reducer_override(self, value: Any) -> Any:
        """Pickle an empty tuple in place of an object that needs no trial."""
        if _needs_no_trial(value):
            return tuple, ()
        if issubclass(type(value), Dataset):
            self.datasets[id(value)] = value
        return NotImplemented


def _needs_no_trial(value: Any) -> bool:
    """Return whether an object is known to pickle, or is a stand-in of the simulator, which a real run lacks."""
    kind = type(value)
    if issubclass(kind, torch.Tensor):
        return value.is_leaf or not value.requires_grad  # torch refuses any other
    if issubclass(kind, np.ndarray):
        return not value.dtype.hasobject
    if issubclass(kind, torch.UntypedStorage | torch.TypedStorage | SemLock) or id(value) in _passed:
        return True
    if value is torch.manual_seed:  # importing Dynamo, which a real run may not have done yet, makes it unpicklable
        return True
    if kind is FunctionType:
        return is_ours(str(value.__globals__.get("__name__")))
    return kind is not _DefaultProcess and is_ours(str(kind.__module__))
