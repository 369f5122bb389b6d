"""Pipeline schedules: the orders in which the stages work on micro-batches, by torch.distributed.pipelining.

    p: workers;  m: micro-batches;  v: stages per worker;  a backward pass takes twice as long as a forward pass

                   fraction of a step in which a worker waits, of uniform stages
    gpipe          (p - 1) / (m + p - 1)       Huang et al., NeurIPS 2019, section 2.3
    one_f_one_b    (p - 1) / (m + p - 1)       PipeDream-flush: Narayanan et al., ICML 2021, section 2.2
    interleaved    (p - 1) / (v m + p - 1)     Narayanan et al., SC 2021, section 2.2.2
    zero_bubble    (p - 1) / (3 v m + p - 1)   order of ZB-H1: Qi et al., ICLR 2024, section 2.1, as in torch
    zero_bubble_v  0                           ZB-V: Qi et al., section 6

The two zero-bubble schedules split the backward pass. They first compute the gradient of the inputs, which the previous
stage waits for, and compute the gradient of the weights when the worker would be idle. Their fractions hold if each
half takes as long as a forward pass.

In between, torch (torch/distributed/pipelining/_backward.py) retains the graph with its activations, and about as much
memory in gradients. ZB-H1 therefore needs more memory here than 1F1B, unlike in the paper: of the p micro-batches that
a worker holds, as many as its rank wait for their weight gradients.

A stage computes both gradients at once if it uses a weight twice or follows only frozen stages. So do all stages of a
model that branches, has unused parameters or has gradient hooks. Workers then wait longer than the table says.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, override

import torch
from torch.distributed.pipelining import (
    Schedule1F1B,
    ScheduleGPipe,
    ScheduleInterleaved1F1B,
    ScheduleInterleavedZeroBubble,
    ScheduleZBVZeroBubble,
)
from torch.distributed.pipelining.stage import PipelineStage

from harness.errors import require
from harness.rules import Component

Loss = Callable[[torch.Tensor, torch.Tensor], torch.Tensor]
_SPLIT = (
    "pipeline_schedule={} keeps activations and their gradients until the weight gradients are computed, "
    "as torch does: more memory than its paper says"
)


@dataclass(frozen=True)
class PipelineSchedule(Component, ABC):
    """A pipeline schedule: the order of each worker's forward and backward passes.

    Class attributes:
        holds_more: a warning, if torch's schedule needs more memory than its paper states.
        delays_weights: whether the schedule computes the gradients of weights in passes of their own.
        ends_losses_at_once: whether the last stage runs each whole backward pass right after its forward pass.
    """

    holds_more: ClassVar[str] = ""
    delays_weights: ClassVar[bool] = False
    ends_losses_at_once: ClassVar[bool] = False

    @property
    def stages_per_worker(self) -> int:
        """The number of stages of each worker, v."""
        return 1

    def held(self, rank: int, num_workers: int) -> list[int]:
        """Return the indices of the stages that a worker holds, in order."""
        return [rank + turn * num_workers for turn in range(self.stages_per_worker)]

    def rule(self, num_workers: int) -> str:
        """Return the rule for the number of micro-batches, in words."""
        return "at least 1"

    def fits(self, num_workers: int, micro_batches: int) -> bool:
        """Return whether a number of micro-batches satisfies `rule`."""
        return True

    @abstractmethod
    def bubble_frac(self, num_workers: int, micro_batches: int) -> float:
        """Return the fraction of a step in which a worker waits, with uniform stages and instant communication."""

    @abstractmethod
    def over(self, stages: Sequence[PipelineStage], micro_batches: int, loss: Loss) -> Any:
        """Return torch's schedule for a worker's stages.

        `loss` returns one micro-batch's loss, given the last stage's outputs and the targets. Gradients are summed over
        micro-batches.
        """


@dataclass(frozen=True)
class GPipe(PipelineSchedule):
    """All forward passes, then all backward passes: every micro-batch's activations are held at once."""

    @override
    def bubble_frac(self, num_workers: int, micro_batches: int) -> float:
        return (num_workers - 1) / (micro_batches + num_workers - 1)

    @override
    def over(self, stages: Sequence[PipelineStage], micro_batches: int, loss: Loss) -> ScheduleGPipe:
        return ScheduleGPipe(stages[0], micro_batches, loss, scale_grads=False)


@dataclass(frozen=True)
class OneFOneB(PipelineSchedule):
    """Alternates forward and backward passes once the pipeline is full, and holds at most p - rank micro-batches."""

    ends_losses_at_once: ClassVar[bool] = True

    @override
    def bubble_frac(self, num_workers: int, micro_batches: int) -> float:
        return (num_workers - 1) / (micro_batches + num_workers - 1)

    @override
    def over(self, stages: Sequence[PipelineStage], micro_batches: int, loss: Loss) -> Any:
        # If the next stage also runs all its forward passes first, both must send and receive as in GPipe.
        if stages[0].num_stages - stages[0].stage_index > micro_batches:
            return ScheduleGPipe(stages[0], micro_batches, loss, scale_grads=False)
        return _AnyNumber1F1B(stages[0], micro_batches, loss)


class _AnyNumber1F1B(Schedule1F1B):
    """Torch's 1F1B without its check for fewer micro-batches than stages, for the last stages of a pipeline."""

    def __init__(self, stage: PipelineStage, micro_batches: int, loss: Loss) -> None:
        super(Schedule1F1B, self).__init__(stage, micro_batches, loss, scale_grads=False)  # skips that check


@dataclass(frozen=True)
class InRounds(PipelineSchedule, ABC):
    """Micro-batches go through the workers in rounds of p. Each worker has several stages, spread over the model.

    Args:
        stages: the number of stages of a worker, at least `least_stages`.
    """

    option: ClassVar[str]  # the schedule's name in `pipeline_schedule=...`, for messages
    least_stages: ClassVar[int]

    stages: int

    def __post_init__(self) -> None:
        super().__post_init__()
        require(self.stages >= self.least_stages, "stages", f"must be >= {self.least_stages}", self.stages)

    @property
    @override
    def stages_per_worker(self) -> int:
        return self.stages

    @override
    def rule(self, num_workers: int) -> str:
        workers = f"{num_workers}, the number of workers in the pipeline"
        return f"a multiple of {workers}, with pipeline_schedule={self.option}"

    @override
    def fits(self, num_workers: int, micro_batches: int) -> bool:
        return micro_batches % num_workers == 0


@dataclass(frozen=True)
class Interleaved(InRounds):
    """1F1B in which every worker has several stages, which shrinks the pipeline bubble."""

    ends_losses_at_once: ClassVar[bool] = True

    option: ClassVar[str] = "interleaved"
    least_stages: ClassVar[int] = 2

    @override
    def bubble_frac(self, num_workers: int, micro_batches: int) -> float:
        return (num_workers - 1) / (self.stages * micro_batches + num_workers - 1)

    @override
    def over(self, stages: Sequence[PipelineStage], micro_batches: int, loss: Loss) -> ScheduleInterleaved1F1B:
        return ScheduleInterleaved1F1B(list(stages), micro_batches, loss, scale_grads=False)


@dataclass(frozen=True)
class ZeroBubble(InRounds):
    """1F1B that fills the bubble with weight gradients, interleaved if workers have several stages."""

    option: ClassVar[str] = "zero_bubble"
    least_stages: ClassVar[int] = 1
    holds_more: ClassVar[str] = _SPLIT.format("zero_bubble")
    delays_weights: ClassVar[bool] = True

    @override
    def bubble_frac(self, num_workers: int, micro_batches: int) -> float:
        return (num_workers - 1) / (3 * self.stages * micro_batches + num_workers - 1)

    @override
    def over(self, stages: Sequence[PipelineStage], micro_batches: int, loss: Loss) -> ScheduleInterleavedZeroBubble:
        return ScheduleInterleavedZeroBubble(list(stages), micro_batches, loss, scale_grads=False)


@dataclass(frozen=True)
class ZeroBubbleV(PipelineSchedule):
    """Zero bubble with two stages per worker, placed in a V: the first worker has the first stage and the last."""

    holds_more: ClassVar[str] = _SPLIT.format("zero_bubble_v")
    delays_weights: ClassVar[bool] = True

    @property
    @override
    def stages_per_worker(self) -> int:
        return 2

    @override
    def held(self, rank: int, num_workers: int) -> list[int]:
        return [rank, 2 * num_workers - 1 - rank]

    @override
    def rule(self, num_workers: int) -> str:
        fewest = f"{2 * num_workers - 1}, twice the {num_workers} workers of the pipeline less 1"
        return f"at least {fewest}, with pipeline_schedule=zero_bubble_v"

    @override
    def fits(self, num_workers: int, micro_batches: int) -> bool:
        return micro_batches >= 2 * num_workers - 1

    @override
    def bubble_frac(self, num_workers: int, micro_batches: int) -> float:
        """Return 0, because a worker starts the next step as soon as it has finished this one."""
        return 0.0

    @override
    def over(self, stages: Sequence[PipelineStage], micro_batches: int, loss: Loss) -> ScheduleZBVZeroBubble:
        return ScheduleZBVZeroBubble(list(stages), micro_batches, loss, scale_grads=False)
