"""What a worker reports to the harness: snapshots of its model, and notes of its bytes and measures."""

from collections.abc import Mapping
from dataclasses import dataclass, field

import torch

from harness.state.buffers import Buffers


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
        has_died: whether the worker is dead or absent at this point. Only the other workers' models are then averaged.
        sent_bytes: the payload sent so far by all ranks, or by the `member`; None if it is not known.
        shared_probe: if this snapshot of an evaluation point also serves as a probe, that probe's index; else None.
        shard_size: the member's number of samples, if the workers' statistics are pooled since their data differ. Of a
            model that all workers have in common, only rank 0 then reports the `parameters`.
        statistics: the buffers that can be pooled (harness/state/statistics.py); empty if no buffer has changed.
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
    shard_size: int | None = None
    statistics: Mapping[str, str] = field(default_factory=dict)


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
