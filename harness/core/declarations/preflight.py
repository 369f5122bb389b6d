"""The result of `Algorithm.preflight`: how the workers divide the work, and what is known before the run."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from math import prod

from harness.errors import require

WHOLE_STEP = "the whole step"  # begins the only entry of `Preflight.eager_parts` if no part can be compiled


@dataclass(frozen=True)
class Axis:
    """One axis of a mesh of workers. A worker's rank is its row-major number in the mesh.

    Args:
        size: the number of workers along the axis, >= 1.
        alike: whether workers that differ only in this coordinate are symmetric, so that one simulated worker stands
            for all. They call the same operators on tensors of the same shapes, and the same collectives and messages,
            each within its own groups along the other axes. Data-parallel, sharded and tensor-parallel workers are
            symmetric; pipeline stages are not.
        own_batches: whether workers along this axis train on different samples.
        name: what a `WorkerMesh` calls the axis, such as "replica", "data" or "tensor".
        continues: whether collectives also span this axis and the previous one together, as one flattened axis.
    """

    size: int
    alike: bool = False
    own_batches: bool = True
    name: str = field(default="", compare=False)
    continues: bool = field(default=False, compare=False)

    def __post_init__(self) -> None:
        require(self.size >= 1, "Axis.size", "must be >= 1", self.size)


@dataclass(frozen=True)
class Rounds:
    """The rounds of a server that hands out work and calls `observe` for each result, which is called a report.

    Args:
        report_samples: the mean number of samples in a report.
        reports: the number of reports in a round, after which the server takes a step.
    """

    report_samples: float
    reports: int = 1

    @property
    def mean_samples(self) -> float:
        """The mean number of samples in a round."""
        return self.report_samples * self.reports


def ring_pairs(num_workers: int, stride: int = 1) -> frozenset[tuple[int, int]]:
    """Return the pairs of ranks that are `stride` apart on a ring, as the stages of a pipeline are.

    >>> sorted(ring_pairs(3)), sorted(ring_pairs(2, stride=2))
    ([(0, 1), (1, 2), (2, 0)], [])
    """
    return frozenset((rank, (rank + stride) % num_workers) for rank in range(num_workers) if stride < num_workers)


@dataclass(frozen=True)
class Preflight:
    """An algorithm's description of a run before it starts. All fields are optional.

    Args:
        axes: the mesh of the workers. Without one, every worker trains on batches of its own and is simulated
            separately.
        metrics: numbers for the summary, by key of docs/reference/metrics.md.
        notes: warnings to print before the run, one line each.
        unused: maps each setting that has no effect to the setting that disables it, as a user types it, such as
            {"staleness": "algorithm.consistency=asynchronous"}.
        compute_dtype: the dtype of the model's matmuls, if it is not the problem's.
        direct_pairs: pairs of ranks whose untagged messages go from GPU to GPU by NCCL. All other messages between
            GPUs pass through the host. NCCL has three rules. The tensor is on `worker.device`, and the receiver names
            the sender. Both ranks issue their messages in the same order, and messages that cross go into one
            `dist.batch_isend_irecv`. A message is in such a batch on both sides, or on neither.
        period: the number of steps after which a worker's communication repeats. A prediction is the mean over whole
            periods. With None, a prediction detects the period in the steps that it runs.
        startup_steps: the number of initial steps that differ from later periods. A prediction skips them.
        rounds: the rounds of a federated server. A prediction then times rounds, and `period` counts reports.
        parts: the number of model fragments that are sent separately, keyed by the setting that chooses it.
        float8: the float8 recipe of the model's linear layers; None if no layer uses float8.
        eager_parts: the parts of a step that a real run leaves eager; None if it compiles nothing.
        first_average: the step in which the replicas first average. A run that ends earlier cannot win a comparison.
        batched_pairs: those `direct_pairs` whose messages are all in batches, and so need no communicator of their own.
    """

    axes: Sequence[Axis] = ()
    metrics: Mapping[str, float] = field(default_factory=dict)
    notes: Sequence[str] = ()
    unused: Mapping[str, str] = field(default_factory=dict)
    compute_dtype: str | None = None
    direct_pairs: frozenset[tuple[int, int]] = frozenset()
    period: int | None = None
    startup_steps: int = 1
    rounds: Rounds | None = None
    parts: Mapping[str, int] = field(default_factory=dict)
    float8: str | None = None
    eager_parts: Sequence[str] | None = None
    first_average: int = 0
    batched_pairs: frozenset[tuple[int, int]] = frozenset()

    def __post_init__(self) -> None:
        require(self.period is None or self.period >= 1, "Preflight.period", "must be >= 1 or None", self.period)
        require(self.startup_steps >= 1, "Preflight.startup_steps", "must be >= 1", self.startup_steps)

    @property
    def replica_size(self) -> int:
        """The number of consecutive workers in a replica, which spans all axes but "replica"; 1 without that axis."""
        inside = [axis.size for axis in self.axes if axis.name != "replica"]
        return prod(inside) if len(inside) < len(self.axes) else 1

    def batch_of(self, rank: int, num_workers: int) -> tuple[int, int]:
        """Return the index of a worker's batch within a step, and the number of distinct batches in a step.

        >>> split_model_twice = Preflight([Axis(3), Axis(2, own_batches=False)])
        >>> [split_model_twice.batch_of(rank, 6) for rank in range(6)]
        [(0, 3), (0, 3), (1, 3), (1, 3), (2, 3), (2, 3)]
        """
        if not self.axes:
            return rank, num_workers
        batch = 0
        batches = 1
        for axis in reversed(self.axes):  # the last axis varies fastest
            rank, coordinate = divmod(rank, axis.size)
            if axis.own_batches:
                batch += coordinate * batches
                batches *= axis.size
        return batch, batches

    def batches_of_update(self, num_workers: int, synchronous: bool) -> int:
        """Return the number of batches in one optimizer step: of all workers if synchronous, else of one replica."""
        batches = self.batch_of(0, num_workers)[1]
        return batches if synchronous else max(1, batches * self.replica_size // num_workers)
