"""Gives each simulated rank its own `torch.distributed` world, by patching torch's private state.

`torch.distributed` keeps its groups in one world object per process. Here the world is looked up by thread, so that
each simulated rank has its own; threads outside the simulation keep theirs. Everything is restored on exit.

Replaced: the stream calls of `torch.cpu` (in torch_streams.py), the passes of pipelines (in phases.py), waits for
futures and works (in futures.py), for fake tensors what torch_fakes.py lists and `resize_` of storages (in
device_memory.py), `distributed_c10d._world`, `_backend` and `_default_pg_init_method`, the thread isolation mode of the
registry of group names, `sys.excepthook` (which `init_process_group` wraps anew for every rank),
`_register_process_group` and `_unregister_all_process_groups`.
"""
# mypy: disable-error-code="assignment, attr-defined"

import sys
import threading
import weakref
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from types import SimpleNamespace
from typing import Any

import torch
import torch.distributed as dist
import torch.distributed.nn.functional  # noqa: F401 - imported later, it would keep a group as its default
from torch.distributed import distributed_c10d as c10d

from hardware.simulated.costs import phases
from hardware.simulated.devices import device_memory, futures
from hardware.simulated.devices.interfaces import AnyDevice, AnyFabric
from hardware.simulated.devices.processor import AnyPart
from hardware.simulated.torch_backend import torch_streams
from hardware.simulated.torch_tools.replaced import replaced
from harness.environment.patching import patch
from harness.environment.torch_private import _distributed_c10d as native
from harness.environment.torch_private import _World, require
from harness.errors import UserError
from harness.state.random_streams import forked_generators
lazy from hardware.simulated.torch_backend import torch_fakes  # torch's pipelining takes a second to import

_thread: Any = threading.local()  # .world: that of the calling thread's rank


class RankWorld(_World):
    """The groups of one simulated rank.

    Args:
        fabric: connects the ranks; passed to groups when they are made.
        device: computes for the rank; also passed to its groups.
    """

    # The base class keeps these in module globals, behind properties.
    pg_map: Any = None
    pg_names: Any = None
    pg_group_ranks: Any = None
    pg_backend_config: Any = None
    group_count: Any = None
    tags_to_pg: Any = None
    pg_to_tag: Any = None

    def __init__[PartT: AnyPart](self, fabric: AnyFabric[PartT], device: AnyDevice[PartT]) -> None:
        super().__init__()
        self.fabric: AnyFabric[Any] = fabric
        self.device: Any = device  # typed as Any, since callers use the methods of its actual class
        self.pg_map = {}
        self.pg_names = {}
        self.pg_group_ranks = {}
        self.pg_backend_config = {}
        self.group_count = 0
        self.tags_to_pg = {}
        self.pg_to_tag = {}


class _WorldByThread:
    """Replaces `distributed_c10d._world`: every attribute is that of the calling thread's world.

    Args:
        outside: the world of the threads that existed before the simulation.
    """

    def __init__(self, outside: Any) -> None:
        vars(self).update(outside=outside, before=weakref.WeakSet(threading.enumerate()))  # avoids `__setattr__`

    def world(self) -> Any:
        """Return the calling thread's world.

        Raises:
            UserError: in a thread that a rank has started.
        """
        world = getattr(_thread, "world", None)
        if world is None and threading.current_thread() not in self.before:
            raise UserError(
                "a thread that a rank has started asks for process groups, which the rank's own thread alone has: do "
                "there what this thread does, such as checkpoint.save for async_save"
            )
        return world or self.outside

    @property
    def default_pg(self) -> Any:
        """The default group. Torch reads it seven times for each message, and `__getattr__` is slow."""
        return (getattr(_thread, "world", None) or self.world()).default_pg

    def __getattr__(self, name: str) -> Any:
        return getattr(getattr(_thread, "world", None) or self.world(), name)  # `world` would cost a call each time

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self.world(), name, value)


@contextmanager
def isolated(seed: int, fake: bool = False) -> Iterator[None]:
    """Let threads have worlds of their own until the context ends.

    In the meantime torch computes in one thread, so that results do not depend on the number of cores, and its global
    random numbers begin at `seed`.

    Args:
        fake: whether the ranks' tensors are fake.
    """
    require("simulation")
    num_threads = torch.get_num_threads()
    native._set_thread_isolation_mode(True)
    torch.set_num_threads(1)
    try:
        with (
            patch(c10d, "_world", _WorldByThread(c10d._world)),
            patch(c10d, "_backend", c10d._backend),  # `init_process_group` overwrites this and the next two
            patch(c10d, "_default_pg_init_method", c10d._default_pg_init_method),
            patch(sys, "excepthook", sys.excepthook),
            forked_generators(),
            torch_streams.simulated(_get_device),
            phases.of_pipelines(is_rank),
            futures.simulated(_get_futures),
            _disable_monitors(),
            _adapt_to_fakes() if fake else nullcontext(),
            device_memory.resizes_seen(_get_memory) if fake else nullcontext(),
        ):
            torch.manual_seed(seed)
            yield
    finally:
        torch.set_num_threads(num_threads)
        native._set_thread_isolation_mode(False)


@contextmanager
def _disable_monitors() -> Iterator[None]:
    """Keep torch 2.15 from attaching its health check and flight recorder, which need a backend in C++, to groups."""
    monitors = (getattr(c10d, "HealthCheckHook", None), "attach"), (c10d, "_maybe_attach_flight_recorder")
    with ExitStack() as stack:
        for owner, name in monitors:
            if hasattr(owner, name):
                stack.enter_context(replaced(owner, {name: lambda *_: None}, is_rank))
        yield


def _adapt_to_fakes() -> AbstractContextManager[None]:
    require("a model of fake tensors")
    return torch_fakes.adapted()


def is_rank() -> bool:
    """Return whether the calling thread belongs to a simulated rank."""
    return hasattr(_thread, "world")


def _get_device() -> Any:
    """Return the device on which the calling thread's rank computes; None outside the simulation."""
    return _thread.world.device if hasattr(_thread, "world") else None


def _get_memory() -> Any:
    """Return the memory of the calling thread's rank; None outside the simulation."""
    return _thread.world.device.memory if hasattr(_thread, "world") else None


def _get_futures() -> Any:
    """Return the futures of the calling thread's rank; None outside the simulation."""
    return _thread.world.device.futures if hasattr(_thread, "world") else None


@contextmanager
def entered(world: RankWorld) -> Iterator[None]:
    """Let this thread and its backward passes belong to the rank of `world` until the context ends."""
    _thread.world = world
    torch.set_num_threads(1)  # `isolated` did so for its own thread alone
    threaded = torch.autograd.is_multithreading_enabled()
    torch.autograd.set_multithreading_enabled(False)
    for group, name in list(world.pg_names.items()):
        native._register_process_group(name, group)
    try:
        yield
    finally:
        if _is_simulating():
            native._unregister_all_process_groups()
        torch.autograd.set_multithreading_enabled(threaded)
        del _thread.world


def belong_to(world: RankWorld) -> None:
    """Make the whole process the rank of `world` permanently, if it was forked within `isolated`."""
    global _thread
    _thread = SimpleNamespace(world=world)
    patch(c10d, "_world", world)
    native._set_thread_isolation_mode(False)
    torch.autograd.set_multithreading_enabled(False)


@contextmanager
def default_group(backend: str, rank: int, num_ranks: int, store: dist.Store) -> Iterator[None]:
    """Provide a default process group of all ranks, in the world entered, until the context ends."""
    hook = sys.excepthook
    dist.init_process_group(backend, rank=rank, world_size=num_ranks, store=store)
    sys.excepthook = hook  # `init_process_group` has wrapped it
    try:
        yield
    finally:
        if _is_simulating():
            dist.destroy_process_group()


def _is_simulating() -> bool:
    """Return whether the simulation still runs. It may be over for a rank that was given up and ends late.

    Such a rank must leave the process groups alone: they now belong to the program that has run the simulation.
    """
    return isinstance(c10d._world, _WorldByThread)


def current_world() -> RankWorld:
    """Return the calling thread's world.

    Raises:
        RuntimeError: outside a simulation.
    """
    world: RankWorld | None = getattr(_thread, "world", None)
    if world is None:
        raise RuntimeError("the simulated backend exists only inside a simulation: run with a simulated hardware")
    return world
