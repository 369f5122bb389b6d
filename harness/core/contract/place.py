"""The backend interface: what the hardware provides to one worker."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from typing import Any

import torch
import torch.distributed as dist

from harness.core.contract.clock import Clock
from harness.core.contract.host_memory import HostMemory
from harness.core.contract.interleaving import Interleaving
from harness.core.contract.kernel_job import KernelJob
from harness.core.contract.loading import Loaders
from harness.core.contract.rows import Rows, copied
from harness.errors import UserError
from harness.kernels.access import Access
from harness.kernels.base import Kernel, Model
from harness.kernels.merge import merge
from harness.sampling.policies import Share
from harness.state.buffers import Buffers

REST_S = 0.005  # a real worker that is absent looks this often whether it is needed
# These count samples handed out, samples processed, updates applied, and samples that only advance the progress bar.
COUNTERS: tuple[str, ...] = ("dealt", "samples", "updates", "advanced")
COUNTERS += ("paused",)  # workers that have stopped for an evaluation
COUNTERS += (
    "cuts",
    "step",
    "stops",
    "ends",
)  # the counters by which ranks agree on checkpoints and the end, see `harness.core.worker.saving.state`
COUNTERS += ("paths",)  # whether workers have used the same modules, see `harness.core.worker.observing.model_watch`
COUNTERS += ("writes",)  # the updates that torch has made to a shared model
COUNTERS += ("absent",)  # the workers that wait for their return, see `harness.core.worker.samples.presence`
COUNTERS += ("compilations",)  # those of all real workers, see `harness.core.worker.untimed.compile_pauses`
COUNTERS += ("killed_ns",)  # the host time at which a fault has killed a real worker
COUNTERS += ("ready", "setup_ns")  # the real ranks whose set-up has ended, and the time that it took

NO_UNTIMED_MESSAGES = (
    "worker.off_the_clock() takes collectives, but no send or recv: use dist.all_gather or dist.broadcast in it"
)


def turn_of(rank: int) -> str:
    """Return the name of the lock of `worker.asynchronous.turn`, which no other rank takes."""
    return f"turn of rank {rank}"


@dataclass(frozen=True)
class Observation:
    """A snapshot of the model, taken and evaluated off the clock.

    Args:
        time_s: the run time. On real hardware it is one worker's time until the run has ended successfully.
        host_s: `time.perf_counter()` of the host at that time.
        samples: global samples processed.
        updates: updates applied to the model.
        parameters: flat copy of the trainable parameters on the CPU, shape (parameters,).
        member: the worker's rank, if this is its own model or its shard; None if it is the run's model.
        milestone: the index of the evaluation point at which the snapshot was taken, from 0.
        part: int64 positions of `parameters` in the flat model, of the same shape; None if they are the whole model.
        buffers: the buffers that training has changed, by the seed of their model; an ensemble has a seed for each row.
        is_probe: whether the snapshot only serves to locate the target; `milestone` is then the probe's index.
        in_flight: an estimate of the samples that other workers have processed but not counted yet.
        of_replica: whether `part` is a shard of one of several replicas, which are averaged.
        metrics: the model's metrics, if the workers have evaluated it; `parameters` is then empty.
        initial_metrics: the initial model's metrics; set only in the first observation that the workers evaluate.
        has_died: whether the worker is dead or absent at this point. Only the others' models are averaged.
        sent_bytes: the payload sent so far by all ranks, or by the `member`; None if it is not known.
        shared_probe: the index of a probe for which this snapshot of an evaluation point serves too, or None.
    """

    time_s: float
    host_s: float
    samples: int
    updates: int
    parameters: torch.Tensor
    member: int | None = None
    milestone: int = 0
    part: torch.Tensor | None = None
    buffers: Mapping[int, Buffers] = field(default_factory=dict)
    is_probe: bool = False
    in_flight: int = 0
    of_replica: bool = False
    metrics: Mapping[str, float] | None = None
    initial_metrics: Mapping[str, float] | None = None
    has_died: bool = False
    sent_bytes: int | None = None
    shared_probe: int | None = None


@dataclass(frozen=True)
class SentNote:
    """The payload that a synchronous worker has counted at the end of a step; see `sent_notes.py`.

    Args:
        samples: the global samples processed with this step.
        worker_bytes: what the worker has sent, and has requested from data servers.
        server_bytes: what the algorithm's servers had sent at that moment.
    """

    rank: int
    samples: int
    worker_bytes: int
    server_bytes: int


@dataclass(frozen=True)
class MeasuredNote:
    """The values that a rank has passed to `worker.measure` for one row; see `harness/core/worker/observing/curves.py`.

    Args:
        samples: the values belong to the first row with at least this many samples.
        sums: by key, the sum of the values and their number.
        notice: a sentence for the user about a call of wandb that has no effect, or "".
    """

    samples: int
    sums: Mapping[str, tuple[float, int]]
    notice: str = ""


Note = SentNote | MeasuredNote


class Place(ABC):
    """The backend of one worker: the services that the hardware provides to it.

    Attributes:
        node: the index of the worker's socket among the sockets that hold workers; 0 if workers share no memory.
        num_nodes: how many sockets hold workers; 1 if workers share no memory.
        num_memories: the number of NUMA nodes on which shared tensors can be placed.
        on_gpu: whether the worker computes on a GPU, real or simulated.
        runs_jobs: whether it has `run_job`.
        mortal_ranks: the ranks that may die while the others go on.
        host_memory: the object through which a worker on a GPU reads and updates shared tensors; None on a CPU.
        loaders: the worker's loader processes; None if it has none.
        interleaving: the worker's timing-dependent decisions, recorded for replay.
        measures: the values of `worker.measure` and `worker.conclude`; see `harness.core.measuring.measures`.
    """

    rank: int
    num_workers: int
    node: int = 0
    num_nodes: int = 1
    num_memories: int = 1
    on_gpu: bool = False
    runs_jobs: bool = False
    mortal_ranks: frozenset[int] = frozenset()
    host_memory: HostMemory | None = None
    loaders: Loaders | None = None
    device: torch.device
    clock: Clock
    interleaving: Interleaving
    measures: dict[str, Any]

    @property
    def hosts(self) -> Sequence[Hashable]:
        """The host of every rank."""
        return (0,) * self.num_workers

    @property
    def nodes(self) -> tuple[int, ...]:
        """The socket of every rank, numbered like `node`."""
        return (0,) * self.num_workers

    @property
    def probes_from(self) -> float:
        """The last value of `Monitor.probes_from` that this worker knows. Reading it takes no run time."""
        return 0.0

    @abstractmethod
    def add(self, counter: str, amount: int) -> int:
        """Atomically add to a counter of the run, and return its previous value.

        Args:
            counter: one of `COUNTERS`; if threads or simulated ranks share memory, also `sampling.counter` of any pool.
        """

    @abstractmethod
    def count(self, samples: int, updates: int, alone: bool) -> tuple[int, int]:
        """Atomically add to the run's `samples` and `updates`, and return their previous values.

        Args:
            alone: whether this is the only rank that counts, so that no lock is needed.
        """

    def swap(self, counter: str, expected: int, desired: int) -> int:
        """Atomically set a counter if it has the expected value, and return its value afterwards.

        Raises:
            UserError: if the hardware has no compare-and-swap, and therefore no checkpoints.
        """
        raise UserError(f"{type(self).__name__} has no method `swap`, which checkpoints need: leave checkpoint.* unset")

    def put_value(self, key: str, value: Any) -> None:
        """Store a value that any rank can get, off the clock; see `worker.memory.put`."""
        vars(self).setdefault("_own_values", {})[key] = value

    def get_value(self, key: str) -> Any:
        """Return the last value of `put_value` with its tensors on this rank's device; None if there is none."""
        return vars(self).get("_own_values", {}).get(key)

    @property
    def shares_values(self) -> bool:
        """Whether other ranks see the values of `put_value`. Unless a subclass overrides that method, they do not."""
        return type(self).put_value is not Place.put_value

    @abstractmethod
    def shared(self, name: str, tensor: torch.Tensor, node: int | None) -> torch.Tensor:
        """Return one tensor that all workers see, initialised from rank 0's `tensor`.

        Every worker calls it with the same names, shapes, dtypes and nodes in the same order. It returns when the
        tensor is ready.

        Args:
            node: the node whose memory holds the tensor, 0 .. num_nodes - 1; None lets the hardware's settings decide.

        Raises:
            UserError: if workers share no memory.
        """

    def rows(
        self,
        name: str,
        kernel: Kernel,
        shares: Mapping[int | None, Share],
        share: Share,
        fresh: bool = False,
        sequential: bool = False,
    ) -> Rows:
        """Return the kernel with its rows placed in the memory that the data policy asks for, copied if necessary.

        All workers call it with the same arguments, except `share`.

        Args:
            name: a name that identifies these rows.
            kernel: the kernel to place. It is returned unchanged if its rows cannot be copied.
            shares: the rows that each node's memory holds; under the key None, the hardware's settings choose the node.
            share: this worker's rows, one of `shares`.
            fresh: whether to copy the rows even if they are in the right memory already.
            sequential: whether rows will be visited in the order in which they are stored; only virtual time depends on
                it.
        """
        if kernel.row_data is None or (not fresh and self.num_memories == 1 and None in shares):
            return Rows(kernel, share.first)
        return copied(name, kernel, shares, share, self.shared)

    def gather(self, source: Rows, target: Rows, rows: torch.Tensor, begin: int, end: int) -> None:
        """Copy rows[begin] .. rows[end - 1] of `source` to positions begin .. end - 1 of `target`.

        Args:
            rows: int32 row numbers of `source.kernel`.
        """
        data = source.kernel.row_data
        into = target.kernel.row_data
        assert data is not None and into is not None
        data.gather_into(into, rows, begin, end, source.first)

    @abstractmethod
    def run(
        self,
        kernel: Kernel,
        model: Model,
        samples: torch.Tensor,
        learning_rate: float,
        access: Access,
        salt: int,
    ) -> None:
        """Run a native kernel over a chunk of samples, and charge its time; see `Kernel.__call__`."""

    def run_job(self, job: KernelJob) -> int:
        """Run a kernel over all chunks of a job, and return the number of indices visited. All workers call this."""
        raise NotImplementedError(f"{type(self).__name__} has no method `run_job`")

    def merge(self, model: torch.Tensor, known: torch.Tensor, common: torch.Tensor, share: float) -> None:
        """Merge a replica into the common model natively, and charge its time; see `harness.kernels.merge`."""
        merge(model, known, common, share)

    @abstractmethod
    def background(self, activity: Callable[[], None]) -> None:
        """Run a function of this worker in the background; it may communicate, and it ends before the run does."""

    def all_ranks(self) -> dist.ProcessGroup:
        """Return a separate process group of all ranks, including data servers. It is called once.

        Raises:
            UserError: if workers exchange no messages.
        """
        raise UserError("data=streamed needs workers that exchange messages: use data=partitioned")

    @abstractmethod
    def meet(self, num_workers: int) -> None:
        """Wait at a barrier of the first `num_workers` ranks. Called in the thread that trains."""

    def barrier(self, num_ranks: int) -> None:
        """Wait at the harness's own barrier for the first `num_ranks` ranks, servers too, with no timeout."""
        self.meet(num_ranks)

    def all_reduce_aside(self, tensor: torch.Tensor, operation: Any) -> None:
        """All-reduce a tensor over all workers, unrecorded and with no timeout; see `Hardware.evaluates_on_workers`.

        Args:
            operation: a `dist.ReduceOp`.
        """
        raise NotImplementedError(f"{type(self).__name__} has no method `all_reduce_aside`")

    @abstractmethod
    def lock(self, name: str) -> AbstractContextManager[None]:
        """Return a named lock, which excludes all other activities of all workers.

        The lock is not reentrant.
        """

    @abstractmethod
    def spend(self, seconds: float, idle: bool) -> None:
        """Wait for the device, then let `seconds` of run time pass. Called in the thread that trains.

        Args:
            idle: whether the worker waits meanwhile; otherwise the time counts as computing.
        """

    def rest(self, seconds: float) -> None:
        """Idle for at most `seconds`, which may be infinite, and return soon after a rank calls `wake_resting`."""
        self.spend(min(seconds, REST_S), idle=True)

    def wake_resting(self) -> None:  # noqa: B027 - by default they wake up by themselves
        """End the `rest` of all ranks."""

    def hold_events(self) -> None:  # noqa: B027 - not all hardware has such events
        """Hold back what is due at a given run time, such as a fault, until `start_clock` or `keep_clock` is called."""

    def start_clock(self, num_ranks: int, patience_s: float) -> float | None:
        """Wait up to `patience_s` for the first `num_ranks` ranks to call this, and set the clock of all ranks to 0.

        Returns:
            the seconds that were taken off the clock, equal on all ranks; None if a rank has called `keep_clock` first.
        """
        return None

    def keep_clock(self) -> float | None:
        """Leave all time so far on the clock, unless `start_clock` has set it already; return what that returns."""
        return None

    def dealt(self, num_samples: int) -> None:  # noqa: B027 - only virtual time depends on it
        """Called after each batch is handed out. Only the simulator uses it, to charge compute time."""

    def waiting_for_data(self) -> AbstractContextManager[None]:
        """Return a context in which the worker reads rows, or waits for a loader process. Real hardware times it."""
        return nullcontext()

    def advance(self, samples: int) -> None:  # noqa: B027 - the progress bar is then less precise
        """Advance the progress bar; a later observation counts these samples."""

    def write_rows(self) -> None:  # noqa: B027 - real workers would have to pause for it
        """Evaluate and record the snapshots taken so far, since a resumed run cannot take them again."""

    def evaluate_snapshots(self) -> Mapping[str, float]:
        """Return `Monitor.evaluate_snapshots`. Real workers get no metrics here, since they evaluate by themselves."""
        return {}

    def totals(self) -> dict[str, Any]:
        """Return what the hardware has counted for this rank so far, for `harness.core.checkpoints.counts`."""
        return {}

    def read_sent_bytes(self, ranks: Sequence[int]) -> int:
        """Return the payload that these ranks have sent in this execution so far. Reading it takes no run time."""
        return 0

    def leave_out_bytes(self, size_bytes: int) -> None:  # noqa: B027 - not all workers send messages
        """Take bytes that this rank has sent again after a restart off the results of `read_sent_bytes`."""

    def note_sent(self, note: SentNote) -> None:  # noqa: B027 - not all workers send messages
        """Pass a note to `Monitor.sent_notes`. This takes no run time."""

    def note_measured(self, note: MeasuredNote) -> None:  # noqa: B027 - the history then has no such curves
        """Pass a note to `Monitor.add_note`. This takes no run time."""

    def peek_samples(self) -> int:
        """Return the samples that the run has counted. This takes no run time, and changes no order of events."""
        return self.add("samples", 0)

    @contextmanager
    def off_the_clock(self) -> Iterator[None]:
        """Stop the clock for a block. Hardware with process groups also leaves its collectives out of all counts."""
        self.settle_model()
        with self.clock.paused():
            yield
            self.settle_model()

    def publish(self) -> None:  # noqa: B027 - the simulator reads its ranks directly
        """Send the measures so far to the harness."""

    def settle(self) -> None:  # noqa: B027 - only accelerators work asynchronously
        """Wait until this worker's device has finished its work."""

    def settle_model(self) -> None:
        """Wait until the model can be copied. Collectives that have not been waited for may stay in flight."""
        self.settle()

    @abstractmethod
    def report(self, observation: Observation) -> None:
        """Send an observation to the harness. Called while the clock is paused."""
