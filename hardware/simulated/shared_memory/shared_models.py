"""The shared models of a run: their values, the state of their cache lines, and the chunks of samples in flight.

The chunks of all ranks advance together in virtual time, up to the next event of the rest of the simulation.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import numpy as np
import torch

from hardware.simulated.costs.compute import KernelCost
from hardware.simulated.costs.pace import Pace
from hardware.simulated.engine.activity import Died, Signal
from hardware.simulated.engine.engine import Engine
from hardware.simulated.shared_memory import memory_ledger, memory_locks, memory_loop, memory_records
from hardware.simulated.shared_memory.cache_lines import CacheLines
from hardware.simulated.shared_memory.core_cache import row_bytes, row_lines
from hardware.simulated.shared_memory.memory import SharedMemory
from hardware.simulated.shared_memory.memory_ledger import TALLY, Loaded, UpdateLedger
from hardware.simulated.shared_memory.memory_locks import LockQueues
from hardware.simulated.shared_memory.memory_records import UpdateCosts
from hardware.simulated.shared_memory.row_caches import RowCaches
from hardware.simulated.shared_memory.spans import PickedRows, list_spans
from harness.core.checkpoints.counts import Counts
from harness.errors import UserError
from harness.kernels.access import COORDINATES, Access
from harness.kernels.base import Kernel, Model, SplitModel, native_model


@dataclass(frozen=True)
class _Model:
    """The position of a shared tensor in the ledger's `versions`, in the cache lines and in the ledger's `written`."""

    index: int
    first_line: int
    first_coordinate: int
    size: int


@dataclass(frozen=True)
class _Setup:
    """The kernel and the locks that all ranks currently use."""

    kernel: Kernel
    access: Access
    like: torch.dtype | None  # the models' dtype; None if their hottest coordinates are replicated
    native: tuple  # the kernel and locks as arguments of `memory_loop.advance`


class SharedModels:
    """Tensors seen by all ranks, and the kernels that work on them.

    A rank calls `run`, which enters its chunk into its WORKER record and waits. `_schedule` sets an alarm for the next
    event of any worker. At that alarm, `_advance` runs the compiled loop, and wakes a rank whose chunk has ended.

    Args:
        memory: the costs of cache lines.
        kernel_cost: the cost of a kernel if the caches hold every line it needs.
        paces: the paces of the ranks; a chunk of samples keeps the pace at its beginning.
    """

    def __init__(
        self, engine: Engine, memory: SharedMemory, kernel_cost: KernelCost | None, paces: Sequence[Pace]
    ) -> None:
        self._engine = engine
        self._memory = memory
        self._kernel_cost = kernel_cost
        self._paces = paces
        num_ranks = len(paces)
        self._workers = np.zeros(num_ranks, memory_records.WORKER)
        self._workers["next_s"] = self._workers["since_s"] = np.inf
        siblings = [memory.sibling(rank, num_ranks) for rank in range(num_ranks)]
        self._workers["core"] = [memory.core(rank) for rank in range(num_ranks)]
        self._workers["sibling"] = [memory_records.NOBODY if other is None else other for other in siblings]
        self._lines = CacheLines(memory, num_ranks)
        # the extra cost of each rank's rows in remote memory
        self._remote_s_per_byte = [memory.remote_s_per_byte(rank, None) for rank in range(num_ranks)]
        self._sequential = [False] * num_ranks  # whether each rank visits rows in the order of storage
        self._rows = RowCaches(memory, num_ranks)
        self._samples = np.zeros((num_ranks, 0), np.int32)
        self._ledger = UpdateLedger(
            np.zeros(0, memory_ledger.COORDINATE),
            np.zeros(0, np.int64),
            np.zeros(memory_ledger.STALENESS_BINS, np.int64),
            np.zeros(1, memory_ledger.TALLY),
        )
        self._models: dict[int, _Model] = {}  # by the tensor's address
        self._setup: _Setup | None = None
        self._ends = [Signal() for _ in range(num_ranks)]  # the end of each rank's present chunk
        self._died_with_lock: list[int] = []
        self._turns: dict[int, Signal] = {}  # by hardware thread: the signal that its last queued chunk has ended
        self._alarm = 0  # the number of the latest alarm; earlier ones are ignored

    def add(self, tensor: torch.Tensor, node: int | None) -> None:
        """Register a tensor as shared; the caller keeps it alive.

        Args:
            node: the NUMA node that holds the tensor; None follows `memory_policy`.
        """
        ledger = self._ledger
        first_line = self._lines.add(tensor.nbytes, node)
        self._models[tensor.data_ptr()] = _Model(len(ledger.versions), first_line, len(ledger.written), tensor.numel())
        written = np.zeros(len(ledger.written) + tensor.numel(), memory_ledger.COORDINATE)  # unused pages cost nothing
        written[: len(ledger.written)] = ledger.written
        self._ledger = ledger._replace(written=written, versions=np.append(ledger.versions, 0))

    def warm_up(self) -> None:
        """Leave the shared tensors in the caches, as a real set-up does by writing them."""
        self._lines.warm_up()

    def adopt(self, tensor: torch.Tensor, node: int) -> None:
        """Register a private tensor whose locks cost time like those of the shared models."""
        if not self.shares_storage(tensor):
            self.add(tensor, node)

    def holds(self, tensor: torch.Tensor) -> bool:
        """Return whether `tensor` is one of the shared models."""
        model = self._models.get(tensor.data_ptr())
        return model is not None and model.size == tensor.numel()

    @property
    def is_empty(self) -> bool:
        """Whether no shared model has been registered yet."""
        return not self._models

    def shares_storage(self, tensor: torch.Tensor) -> bool:
        """Return whether `tensor` is one of the shared models or a view into one."""
        return tensor.untyped_storage().data_ptr() in self._models

    def read_s(self, rank: int, tensors: Sequence[torch.Tensor], picked: PickedRows | None = None) -> float:
        """Load the cache lines of `tensors`, views of shared models, for `rank`; return the stall in seconds."""
        return self._lines.read_s(rank, self._list_spans(tensors, picked or {}), self._engine.env.now)

    def write_s(self, rank: int, tensors: Sequence[torch.Tensor], picked: PickedRows | None = None) -> float:
        """Make `rank` the only holder of the cache lines of `tensors`; return the stall in seconds."""
        return self._lines.write_s(rank, self._list_spans(tensors, picked or {}), self._engine.env.now)

    def forgotten_s(self, rank: int, kernel: Kernel, model: torch.Tensor, samples: torch.Tensor) -> float:
        """Return the extra seconds of a kernel whose private model does not fit the rank's cache."""
        return self._lines.forgotten_s(rank, model, kernel, samples)

    def run(
        self,
        rank: int,
        kernel: Kernel,
        model: Model,
        samples: torch.Tensor,
        learning_rate: float,
        access: Access,
        salt: int,  # the seed of the chunk's random numbers
    ) -> None:
        """Run a chunk of samples on a shared model as the current activity, and charge its time."""
        engine = self._engine
        engine.sync()
        if len(samples) == 0:
            return
        with self._take_turn(rank):
            self._prepare_kernel(kernel, model, access)
            self._begin_chunk(rank, model, samples, learning_rate, salt)
            self._ends[rank] = Signal()
            self._schedule()
            try:
                engine.wait(self._ends[rank], self._describe_wait)
            except Died:
                self._bury(rank)
                raise

    @contextmanager
    def _take_turn(self, rank: int) -> Iterator[None]:
        """Let ranks that share a core run their chunks in turn, so that staleness depends on the number of cores."""
        place = rank % self._memory.places
        done = Signal()
        before, self._turns[place] = self._turns.get(place), done
        try:
            if before is not None and not before.happened:
                self._engine.wait(before, "its turn on a core")
            yield
        finally:
            done.happen(self._engine.env.now)

    def waited_s(self, rank: int) -> float:
        """Return the virtual seconds for which a rank waited for locks in its last chunk."""
        return float(self._workers[rank]["waited_s"])

    def lay_rows(self, rank: int, node: int | None, sequential: bool) -> None:
        """Record which NUMA node holds the data rows of `rank`, and whether they are stored in visiting order."""
        self._remote_s_per_byte[rank] = self._memory.remote_s_per_byte(rank, node)
        self._sequential[rank] = sequential

    def remote_row_s(self, rank: int, kernel: Kernel) -> tuple[float, float]:
        """Return the extra seconds per row and per nonzero that a rank needs to read its rows from another socket."""
        per_byte_s = self._remote_s_per_byte[rank]
        sample_bytes, nonzero_bytes = row_bytes(kernel)
        return per_byte_s * sample_bytes, per_byte_s * nonzero_bytes

    def row_s(self, rank: int, kernel: Kernel, samples: torch.Tensor, model_bytes: int) -> tuple[float, float]:
        """Visit rows, and return the extra seconds per row and per nonzero.

        Both are relative to randomly ordered rows in the memory of the rank's own socket.
        """
        assert self._kernel_cost is not None  # the caller has checked this
        row_s, nonzero_s = self.remote_row_s(rank, kernel)
        own_s = self._kernel_cost.of(kernel).nonzero_s  # this kernel's time per nonzero, for rows in random order
        saved = 1.0 - self._memory.sequential_rows  # the fraction of it that a sequential or cached row saves
        if self._sequential[rank] or kernel.row_data is None or len(samples) == 0:
            return row_s, nonzero_s - saved * own_s * self._sequential[rank]
        private, shared = self._rows.visit(rank, kernel, samples, model_bytes)  # the fractions of rows in each cache
        uncached = 1.0 - private - shared
        saved_s = saved * min(own_s, self._kernel_cost.nonzero_s)
        return uncached * row_s, uncached * nonzero_s - saved_s * (private + shared * self._memory.shared_cache_saves)

    def totals(self) -> dict[str, Any]:
        """Return the counts of the kernels' updates so far, in the form that checkpoints store."""
        tally = {name: int(self._ledger.tally[0][name]) for name in TALLY.names or ()}
        tally["stalest_max"] = tally.pop("stalest")
        return tally | {"staleness_hist": np.trim_zeros(self._ledger.bins, "b").tolist()}

    def metrics(self, earlier: Counts | None = None) -> dict[str, object]:
        """Return the staleness, conflicts and lost updates of the kernels; empty if no kernel has run.

        Args:
            earlier: the counts before the checkpoint from which this execution has started.
        """
        tally = (Counts(self.totals()) + (earlier or Counts())).totals
        updates = tally["updates"]
        counts = tally["staleness_hist"]
        if updates == 0:
            return {}
        return {
            "async/staleness_mean": tally["staleness"] / updates,
            "async/staleness_p95": int(np.searchsorted(np.cumsum(counts), 0.95 * updates)),
            "async/staleness_max": tally["stalest_max"],
            "async/staleness_hist": counts,
            "async/conflict_frac": tally["conflicts"] / updates,
            "async/lost_frac": tally["lost"] / max(1, tally["additions"]),
        }

    def _list_spans(self, tensors: Sequence[torch.Tensor], picked: PickedRows) -> list[tuple[int, int]]:
        spans = []
        for tensor in tensors:
            first_line = self._models[tensor.untyped_storage().data_ptr()].first_line
            spans += list_spans(tensor, picked.get(tensor), first_line, self._memory.line_bytes)
        return spans

    def _prepare_kernel(self, kernel: Kernel, model: Model, access: Access) -> None:
        """Prepare to run a kernel; all kernels that run at the same time must be the same."""
        dtype = None if isinstance(model, SplitModel) else model.dtype
        current = self._setup
        same = current is not None and current.kernel.agrees(kernel) and current.access.agrees(access)
        if current is not None and same and current.like == dtype:
            return
        if current is not None and np.isfinite(self._workers["next_s"]).any():
            raise UserError(
                "worker.kernels.run must be given the same kernel and kind of lock by all workers at a time if "
                f"simulated memory is shared, got {kernel!r} while {current.kernel!r} runs: let all workers finish "
                "one before another begins"
            )
        self._setup = _Setup(kernel, access, dtype, ())
        self._setup = replace(self._setup, native=self._build_arguments(self._setup, model))

    def _build_arguments(self, setup: _Setup, model: Model) -> tuple:
        kernel = setup.kernel
        access = setup.access
        memory = self._memory
        assert self._kernel_cost is not None  # the caller has checked this
        cost = self._kernel_cost.of(kernel)
        example = native_model(model)
        slots = model.slots.numpy() if isinstance(model, SplitModel) else np.empty(0, np.int32)
        weights = model.cold if isinstance(model, SplitModel) else model
        costs = UpdateCosts(
            sample_s=cost.sample_s,
            nonzero_s=memory.sequential_rows * cost.nonzero_s,
            delay_s=float(access.delay_s),
            atomic_s=float(memory.atomic_s),
            wake_s=float(memory.wake_s),
            sleep_s=float(memory.sleep_s),
            doze_s=float(memory.doze_s),
            futex_s=float(memory.futex_s),
            lock_s=float(memory.lock_s),
            spin_s=float(memory.spin_s),
            yield_s=float(memory.yield_s),
            line_shift=np.uint64((memory.line_bytes // weights.itemsize).bit_length() - 1),
            block=np.uint64(kernel.block),
            row_lines=row_lines(kernel, memory.line_bytes),
            crowding=memory.crowding(0, len(self._workers)),
        )
        longest = int(np.diff(kernel.indptr.numpy()).max())
        num_ranks = len(self._workers)
        self._scratch = np.zeros((num_ranks, kernel.scratch_bytes), np.uint8)
        self._workers["scratch"] = [row.ctypes.data for row in self._scratch]
        loaded = Loaded(
            np.zeros((num_ranks, longest * kernel.block), weights[:0].numpy().dtype),
            np.zeros((num_ranks, longest), np.int64),
            np.zeros((num_ranks, longest + 1), np.int32),
        )
        return kernel.native(), example, slots, float(access.quantum), loaded, self._make_locks(access), costs

    def _make_locks(self, access: Access) -> LockQueues:
        words = access.words  # the locks' shared memory, in which those of coordinates begin at COORDINATES
        first_line = 0
        in_line = self._memory.line_bytes // access.words.itemsize  # the number of locks in a cache line
        if words.numel():
            if not self.holds(words):
                rule = "must be given locks from worker.memory.shared, where memory is simulated"
                raise UserError(f"worker.kernels.run {rule}")
            first_line = self._models[words.data_ptr()].first_line + COORDINATES // in_line
        state = np.zeros(1, memory_locks.LOCK)
        state["last"] = memory_records.NOBODY
        shift = in_line.bit_length() - 1
        return LockQueues(access.code, state, np.zeros(len(words)), np.uint64(first_line), np.uint64(shift))

    def _begin_chunk(self, rank: int, model: Model, samples: torch.Tensor, learning_rate: float, salt: int) -> None:
        if len(samples) > self._samples.shape[1]:
            wider = np.zeros((len(self._workers), len(samples)), np.int32)
            wider[:, : self._samples.shape[1]] = self._samples
            self._samples = wider
        self._samples[rank, : len(samples)] = samples.numpy()
        cold = model.cold if isinstance(model, SplitModel) else model
        place = self._models[cold.data_ptr()]
        worker = self._workers[rank]
        worker["next_s"] = self._engine.env.now
        worker["learning_rate"] = learning_rate
        crowding = self._memory.crowding(rank, len(self._workers))  # the loop applies this factor update by update
        crowding *= self._memory.ranks_at(rank, len(self._workers))  # `_take_turn` applies this factor
        worker["pace"] = self._paces[rank].factor(self._engine.env.now) / crowding  # so both are divided out here
        worker["weights"] = cold.data_ptr()
        worker["num_weights"] = cold.numel()
        if isinstance(model, SplitModel):
            worker["hot"] = model.hot.data_ptr()
        worker["model"] = place.index
        worker["first_line"] = place.first_line
        worker["first_coordinate"] = place.first_coordinate
        worker["position"], worker["count"], worker["event"], worker["salt"] = 0, len(samples), 0, salt
        worker["since_s"] = np.inf
        worker["waited_s"] = 0.0
        assert self._setup is not None and self._kernel_cost is not None
        kernel = self._setup.kernel
        worker["row_s"], nonzero_s = self.row_s(rank, kernel, samples, cold.nbytes)
        own_s = self._kernel_cost.of(kernel).nonzero_s
        # the extra seconds, compared with a row that is in the cache
        worker["row_nonzero_s"] = nonzero_s + (1.0 - self._memory.sequential_rows) * own_s

    def _describe_wait(self) -> str:
        locking = self._setup.access.locking if self._setup else ""
        died = self._died_with_lock
        return f"{locking}, which rank {died[0]} held when it died" if died else "the end of its chunk of samples"

    def _bury(self, rank: int) -> None:
        """Stop a rank that has died in the middle of a chunk."""
        assert self._setup is not None
        *_, locks, costs = self._setup.native
        if memory_locks.bury(self._engine.env.now, rank, self._workers, self._lines.native, locks, costs):
            self._died_with_lock.append(rank)
        self._schedule()

    def _schedule(self) -> None:
        """Set an alarm for the earliest event of any worker, and cancel the previous alarm."""
        rank = int(self._workers["next_s"].argmin())
        next_s = float(self._workers["next_s"][rank])
        if next_s < np.inf:
            self._alarm += 1
            self._engine.at(next_s, rank, partial(self._advance, self._alarm))

    def _advance(self, alarm: int) -> None:
        if alarm != self._alarm:
            return
        assert self._setup is not None
        env = self._engine.env
        tally = self._ledger.tally[0]
        updates_before = int(tally["updates"])
        *native, costs = self._setup.native
        cached = self._setup.kernel.is_cached
        advance: Any = memory_loop.advance if cached else memory_loop.advance_uncached
        until_s = self._engine.next_s()  # the next event of the rest of the simulation
        rank = advance(env.now, until_s, self._workers, self._samples, self._lines.native, *native, self._ledger, costs)
        self._engine.events += 3 * (int(tally["updates"]) - updates_before)  # each update reads, writes and stores
        if rank != memory_records.NOBODY:
            finish_s = float(self._workers["finish_s"][rank])
            self._engine.at(finish_s, rank, partial(self._engine.happen, self._ends[rank]))
        self._schedule()
