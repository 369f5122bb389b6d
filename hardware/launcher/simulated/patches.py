"""Patches, in the ranks' processes, the calls that read the time, create process groups, or are not supported."""
# mypy: disable-error-code="attr-defined"

import os
import sys
import warnings
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, NoReturn

import torch.cuda.nccl
import torch.distributed.rpc
from torch import distributed as dist
from torch.distributed import distributed_c10d as c10d

from hardware.launcher.simulated import nccl
from hardware.launcher.simulated.gpu_opening import shared_by
from hardware.launcher.simulated.ranks.store import FileStore, RankStore, TCPStore, passed_on
from hardware.launcher.simulated.spawns.parent import NOT_A_RANK, Parent
from hardware.launcher.simulated.timing import compiling, loading
from hardware.launcher.simulated.virtual_time import RankClock, TimeSource, virtual_time
from hardware.simulated.torch_backend.process_group import BACKEND
from hardware.simulated.torch_backend.torch_world import current_world
from hardware.simulated.torch_tools.replaced import replaced
from harness.errors import UserError


class NoCuda(UserError, AssertionError, RuntimeError):
    """The simulated machine has no GPUs; code that can do without them catches this as one of torch's own errors."""


@dataclass
class _Here:
    """Describes this process. The process of a rank has a rank, a clock and a store."""

    rank: int | None = None
    clock: RankClock | None = None
    store: RankStore | None = None
    num_ranks: int = 0
    parent: Parent | None = None  # None in a rank that was spawned
    child: bool = False  # whether a rank has forked this process
    before_group: Callable[[], None] | None = None  # see `call_before_group`


_here = _Here()


def become(rank: int, clock: RankClock, store: RankStore, num_ranks: int = 0, parent: Parent | None = None) -> None:
    """Turn this process, which was forked within `patched`, into a rank."""
    vars(_here).update(vars(_Here(rank, clock, store, num_ranks, parent)))  # this resets the other fields


def call_before_group(function: Callable[[], None]) -> None:
    """Call a function whenever this rank is about to make the default group."""
    _here.before_group = function


def _reset_in_fork() -> None:
    """Reset the state in a process that a rank has forked, such as a DataLoader worker: it is not a rank."""
    if _is_rank():
        vars(_here).update(vars(_Here(child=True)))


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_in_fork)


def _is_rank() -> bool:
    return _here.rank is not None


def _get_clock() -> TimeSource | None:
    return _here.clock or loading.worker_clock


@contextmanager
def patched(num_ranks: int, compiles: bool) -> Iterator[None]:
    """Replace calls in this block, for the ranks that are forked in it; the launcher itself keeps torch's own.

    Args:
        compiles: whether `torch.compile` compiles.
    """
    with (
        virtual_time(_get_clock),
        _simulate_groups(),
        _simulate_stores(),
        _refuse_unsupported(compiles),
        _save_synchronously(),
        shared_by(num_ranks),
    ):
        yield


@contextmanager
def _refuse_unsupported(compiles: bool) -> Iterator[None]:
    def refuse_cuda(*arguments: Any, **options: Any) -> NoReturn:
        raise NoCuda(
            "there is no torch.cuda on a simulated machine without GPUs: choose --hardware sim_dgx, or write "
            "device = 'cuda' if torch.cuda.is_available() else 'cpu'"
        )

    def refuse_rpc(*arguments: Any, **options: Any) -> NoReturn:
        raise UserError(
            "torch.distributed.rpc cannot be simulated: it opens its own sockets, which ignore virtual time; "
            "use send and recv, or collectives"
        )

    def skip_compiling(*arguments: Any, **options: Any) -> Any:
        if compiling.regions is None:
            warnings.warn(
                "torch.compile compiles nothing here, and each operator costs time of its own "
                "(hardware/compute=measured compiles)",
                stacklevel=3,
            )
        return compiling.compiled(*arguments, **options)

    replacements: dict[str, Callable] = {"is_available": lambda: False, "device_count": lambda: 0}
    # Torch calls `_lazy_init` before it puts anything on a GPU.
    replacements |= {"set_device": refuse_cuda, "_lazy_init": refuse_cuda}
    with (
        replaced(torch.cuda, replacements, _is_rank),
        replaced(torch.distributed.rpc, {"init_rpc": refuse_rpc}, _is_rank),
        replaced(torch, {"compile": skip_compiling}, lambda: _is_rank() and not compiles),
    ):
        yield


@contextmanager
def _save_synchronously() -> Iterator[None]:
    """Let `checkpoint.async_save` save before it returns; its future then has a value.

    A thread of its own would communicate concurrently with the rank, in a different order on each rank.
    """
    submit = ThreadPoolExecutor.submit

    def submit_or_run(pool: ThreadPoolExecutor, function: Callable, /, *arguments: Any, **options: Any) -> Future:
        if pool._thread_name_prefix != "AsyncCheckpointExecutor":
            return submit(pool, function, *arguments, **options)
        future: Future = Future()
        try:
            future.set_result(function(*arguments, **options))
        except Exception as error:
            future.set_exception(error)
        return future

    with replaced(ThreadPoolExecutor, {"submit": submit_or_run}, _is_rank):
        yield


def _check_rank_and_size(rank: int, size: int) -> tuple[int, int]:
    """Return the rank and the size of the default group, given the script's arguments, which are -1 if left out.

    Raises:
        UserError: if they are not those of this process.
    """
    if _here.rank is None:
        raise UserError(NOT_A_RANK)
    if _here.parent is not None:
        _here.parent.role.join_group(size if rank == 0 else None)
        if not _here.parent.role.is_rank:
            return 0, 1  # a group of this process alone, such as a test makes without a spawn
    if rank not in (-1, _here.rank) or size not in (-1, _here.num_ranks):
        request = f"init_process_group(rank={rank}, world_size={size}) must agree with"
        actual = f"this is rank {_here.rank} of {_here.num_ranks}"
        if _here.parent is not None:
            raise UserError(f"{request} the launcher: {actual}: leave both out, or read RANK and WORLD_SIZE")
        raise UserError(
            f"{request} the order and the number of the processes that were started together: {actual}; --nnodes says "
            "on how many nodes the script starts ranks"
        )
    return _here.rank, _here.num_ranks


@contextmanager
def _simulate_groups() -> Iterator[None]:
    """Let `init_process_group` and `new_group` make simulated groups in this block, whichever backend they name."""
    new_group = c10d._new_process_group_helper
    name_counts = Counter[str]()  # torch gives the name of a destroyed group to a new one

    def rendezvous(
        url: str, rank: int = -1, world_size: int = -1, **options: Any
    ) -> Iterator[tuple[RankStore | None, int | None, int]]:
        if _here.before_group is not None:
            _here.before_group()
        if _here.parent is None or not _here.parent.role.is_rank:  # the script may have set the variables itself
            rank = int(os.environ.get("RANK", -1)) if rank < 0 else rank
            world_size = int(os.environ.get("WORLD_SIZE", -1)) if world_size < 0 else world_size
        yield _here.store, *_check_rank_and_size(rank, world_size)

    def make_simulated_group(
        size: int, rank: int, ranks: Any, backend: Any, store: Any, *arguments: Any, **options: Any
    ) -> Any:
        options.pop("backend_options", None)
        is_bound = options.pop("device_id", None) is not None
        if not ranks:  # the default group
            _check_rank_and_size(rank, size)
        if size < 0:  # torch leaves it to MPI
            size = _here.num_ranks
            rank = _here.rank or 0
            store = _here.store
        group: Any  # a simulated group, or torch's mark for a rank that is no member
        group, store = new_group(size, rank, ranks, dist.Backend(BACKEND), store, *arguments, **options)
        if group is not dist.GroupMember.NON_GROUP_MEMBER:
            c10d._world.pg_map[group] = backend, c10d._world.pg_map[group][1]  # `get_backend` returns it
            if group.rules is None and _here.rank is not None and _here.store is not None:
                name = f"{group.getGroupName()} of {list(ranks)}"
                name_counts[name] += 1
                device = current_world().device
                unique_name = f"{name}, {name_counts[name]}"
                group.rules = nccl.rules(unique_name, str(backend), _here.rank, device, _here.store, is_bound)
        return group, store

    replacements: dict[str, Callable] = {
        "rendezvous": rendezvous,
        "_new_process_group_helper": make_simulated_group,
        "_get_default_timeout": _get_default_timeout,  # torch's own refuses nccl where torch was built without it
    }
    if not hasattr(dist, "set_timeout"):  # torch 2.13 sets the timeout only of backends in C++
        replacements["_set_pg_timeout"] = _set_timeout
    version = {"version": lambda: (0, 0, 0)}  # torch asks for NCCL's version when it reports an error
    with (
        replaced(c10d, replacements, lambda: _is_rank() or _here.child),
        replaced(dist, {"split_group": _split_group}, _is_rank),
        replaced(torch.cuda.nccl, version, _is_rank),
        nccl.with_options(),
    ):
        yield


def _split_group(parent_pg: Any = None, split_ranks: Any = (), timeout: Any = None, *_: Any, **options: Any) -> Any:
    """Make only this rank's group of a split, as NCCL does."""
    parent: Any = parent_pg or dist.group.WORLD
    my_split = next((ranks for ranks in split_ranks if parent.rank() in ranks), None)
    if my_split is None:
        return None
    ranks = [dist.get_global_rank(parent, rank) for rank in my_split]
    backend = dist.get_backend(parent)
    return dist.new_group(ranks, timeout, backend, use_local_synchronization=True, sort_ranks=False)


def _get_default_timeout(backend: Any) -> timedelta:
    return timedelta(minutes=10) if backend == dist.Backend.NCCL else dist.default_pg_timeout


def _set_timeout(timeout: timedelta, group: Any = None) -> None:
    (group or c10d._get_default_group()).set_timeout(timeout)


@contextmanager
def _simulate_stores() -> Iterator[None]:
    """Replace torch's stores by simulated ones in this block. A script that makes one may wait for other ranks."""
    classes = {"TCPStore": TCPStore, "FileStore": FileStore}

    def make_factory(cls: type) -> Callable:
        def make(*arguments: Any, **options: Any) -> RankStore:
            if _here.parent is not None:
                _here.parent.role.note_wait()
            return cls(_here.store, *arguments, **options)

        return make

    stores = {name: make_factory(cls) for name, cls in classes.items()}
    with (
        replaced(dist, stores, _is_rank, classes),
        replaced(sys.modules["torch.distributed.rendezvous"], stores, _is_rank, classes),
        replaced(dist.PrefixStore, passed_on(), _is_rank),
    ):
        yield
