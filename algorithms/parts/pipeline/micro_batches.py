"""One worker's passes over the micro-batches of a batch, by torch.distributed.pipelining.

Torch needs micro-batches of equal size. If a batch cannot be divided into equal ones, some are padded with the batch's
first sample, which costs time but does not count in the loss. A user's model, which may have BatchNorm, never sees the
padding. Torch gets all shapes in advance, because inferring them would take time during the run.
"""

from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any

import torch
import torch.distributed as dist
from torch.distributed.fsdp import FSDPModule
from torch.distributed.pipelining import Schedule1F1B

from algorithms.parts.pipeline.held_stages import HeldStages
from algorithms.parts.pipeline.known_stage import KnownStage
from algorithms.parts.pipeline.schedules import Loss, PipelineSchedule
from algorithms.parts.pipeline.sends import Sends
from algorithms.parts.split_models.checks import paths_differ
from algorithms.parts.split_models.shared_batches import BatchReader
from algorithms.parts.split_models.trace import trace_of
from algorithms.parts.step.weighing import Weighing, weighing_of
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.declarations.repeats import StagePasses, stage_passes
from harness.core.worker import Worker
from harness.environment.torch_private import InferenceMode, require
from harness.errors import UserError
from harness.problems.base import Problem
from harness.problems.batch import Samples, move_to_device
from harness.problems.layered import Layered
from harness.problems.single_samples import count_least_samples
from harness.problems.tokens.chunked_head import postpone_gradients_
from harness.problems.tokens.losses import IGNORED
from harness.problems.tokens.next_token import NextToken
from harness.state.loss_state import keep_rank_loss


class Passes:
    """A worker's forward and backward passes, batch by batch.

    Args:
        held: the worker's stages.
        order: the pipeline schedule.
        micro_batches: the number of micro-batches of one run of the schedule.
        objective: returns the loss, given the outputs of the last stage and the targets; None for the problem's own.
        group: the workers of the pipeline; None for all workers.
        accumulate: the number of rounds of a batch. A round is one run of the schedule.
        autocast: the dtype of `torch.autocast`; None without it.
        replica: the pipeline's coordinate on the data axis.
        mesh: the workers, if the gradients of several pipelines are averaged.
    """

    def __init__(
        self,
        problem: Layered,
        held: HeldStages,
        order: PipelineSchedule,
        micro_batches: int,
        worker: Worker,
        objective: Loss | None = None,
        group: dist.ProcessGroup | None = None,
        accumulate: int = 1,
        autocast: str | None = None,
        replica: int = 0,
        mesh: WorkerMesh | None = None,
    ) -> None:
        self._problem = problem
        self._schedule = order
        self._micro_batches = micro_batches
        self._worker = worker
        self._held = held
        self._objective = objective or problem.objective
        self._group = group
        self._accumulate = accumulate
        self._autocast = getattr(torch, autocast) if autocast else None
        self._is_first = 0 in held.numbers
        self._is_last = len(held.stages) - 1 in held.numbers
        self._read = BatchReader(problem, worker, replica if worker.num_workers > 1 else None)
        self._hides_padding = problem.runs_user_code or bool(trace_of(problem).changed_buffers)
        self._passes: dict[tuple[int, int], StagePasses] = {}  # keyed by micro-batch size and stage
        self._prepared: dict[int, tuple[Any, list[KnownStage]]] = {}  # (schedule, stages) by micro-batch size
        self._shapes: dict[int, list[torch.Tensor]] = {}  # the stages' shapes for each micro-batch size
        self._sends = Sends(), Sends()  # of activations, and of gradients
        self._unreached: set[int] = set()  # the stages whose inputs have no gradient from this batch yet
        self._counts: Iterator[tuple[int, int]] = iter(())  # (index, samples) of the micro-batches without a loss yet
        with worker.clock.paused():
            self._weighing = weighing_of(problem, held.own, mesh)  # weights the loss of each micro-batch; may be None
        self._samples = self._size = 0  # the sizes of the batch and of a padded micro-batch

    def run(self, batch: Samples) -> None:
        """Run a batch forward and backward, and accumulate the gradients in this worker's stages."""
        self._samples = len(batch)
        per_round = self._micro_batches
        counts = micro_batch_sizes(self._problem, self._samples, self._accumulate * per_round)  # in samples
        rounds = [counts[first : first + per_round] for first in range(0, len(counts), per_round)]
        rows = self._read(batch) if self._is_first or self._is_last else []  # the inputs, and the targets
        round_sizes = list(map(sum, rounds))
        rows_by_round = [tensor.split(round_sizes) if len(rounds) > 1 else [tensor] for tensor in rows]
        self._unreached.update(self._held.numbers if rounds else ())
        if self._weighing:
            self._count_labels(self._weighing, rows, counts)
        for number, round_counts in enumerate(rounds):
            padded = round_counts + [0] * (per_round - len(round_counts))  # add empty micro-batches
            self._run_schedule([pieces[number] for pieces in rows_by_round], padded, number * per_round)
        for number in self._unreached:  # the backward passes have removed all other stages from the set
            if self._shapes[self._size][number].requires_grad:
                self._held.no_input_gradient(number)

    def _count_labels(self, weighing: Weighing, rows: Sequence[torch.Tensor], counts: list[int]) -> None:
        """Count a batch's labels. If no rule gives the counts, the last stage runs the loss on all-zero outputs."""

        def loss(targets: torch.Tensor) -> torch.Tensor:
            zeros = torch.zeros_like(self._find_shapes(len(targets))[-1], device=targets.device)
            with keep_rank_loss():
                return self._objective(zeros, targets)

        weighing.begin_uncounted(counts)
        if self._is_last and counts and weighing.terms.counted:
            parts = zip(*(tensor.split(counts) for tensor in rows), strict=True)
            weighing.add_up([weighing.counts(part, partial(loss, part[1])) for part in parts], self._worker.device)

    def _run_schedule(self, rows: Sequence[torch.Tensor], counts: Sequence[int], first: int) -> None:
        """Run one round, whose micro-batches have `counts` samples. `first` is the first one's index in the batch."""
        self._counts = enumerate(counts, first)
        self._size = counts[0]
        is_padded = counts[-1] < counts[0]
        if self._size not in self._prepared:
            with self._worker.clock.paused():
                self._prepared[self._size] = self._prepare()
        schedule, stages = self._prepared[self._size]
        if is_padded and rows:
            positions = move_to_device(pad_micro_batches(counts), self._worker.device)
            rows = [tensor.index_select(0, positions) for tensor in rows]
        for stage in stages:
            stage.unpadded = self._list_unpadded_shapes(stage, counts) if is_padded and self._hides_padding else []
            stage.passes = StagePasses() if is_padded else self._passes[self._size, stage.stage_index]
            weighing = self._weighing
            if weighing and weighing.terms.in_model:  # the layers themselves compute terms of the loss
                stage.watching = lambda chunk, weighing=weighing: weighing.layers(first + chunk)  # type: ignore[misc]
        if self._is_last and self._problem.has_chunked_loss:
            targets = list(map(_ignore_padding, rows[1].split(self._size), counts, strict=True))
            last_module = stages[-1].submod
            stages[-1].expecting = lambda chunk: self._problem.expecting(last_module, targets[chunk])
        try:
            inputs = rows[:1] if self._is_first else []
            schedule.step(*inputs, target=rows[1] if self._is_last else None, return_outputs=False)
        except RuntimeError as error:  # torch wraps a stage's exception in a RuntimeError
            if isinstance(error.__cause__, UserError):
                raise error.__cause__ from None
            raise
        for sends in self._sends:
            sends.finish()

    def _list_unpadded_shapes(self, stage: KnownStage, counts: Sequence[int]) -> list[list[torch.Tensor]]:
        """Return tensors like a stage's unpadded input and output, for each micro-batch that is not empty."""
        input_and_output = slice(stage.stage_index, stage.stage_index + 2)
        return [self._find_shapes(count)[input_and_output] if count else [] for count in counts]

    def _find_shapes(self, samples: int) -> list[torch.Tensor]:
        if samples not in self._shapes:
            with self._worker.clock.paused():
                self._shapes[samples] = self._held.shapes(samples)
        return self._shapes[samples]

    def _compute_next_loss(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        """Return a micro-batch's term of the loss of its batch. Torch calls this in micro-batch order."""
        _, stages = self._prepared[self._size]
        number, count = next(self._counts)
        return stages[-1].loss(partial(self._compute_loss_term, outputs, targets, number, count))

    def _compute_loss_term(self, outputs: torch.Tensor, targets: torch.Tensor, number: int, count: int) -> torch.Tensor:
        """Return the loss of a micro-batch without its padding, weighted by its fraction of the batch."""
        if count == 0:
            return (outputs * 0).sum()  # a loss of zero from which the backward pass can start
        if count < self._size:
            outputs = outputs if self._hides_padding else outputs[:count]
            targets = targets[:count]
        with torch.autocast(outputs.device.type, self._autocast) if self._autocast else nullcontext():
            compute = partial(self._objective, outputs, targets)
            return (self._weighing.loss(number, compute) if self._weighing else compute()) * (count / self._samples)

    def _prepare(self) -> tuple[Any, list[KnownStage]]:
        """Build torch's schedule and this worker's stages for the current size of micro-batches."""
        device = self._worker.device
        trace = trace_of(self._problem)
        stages = []
        shapes = self._shapes[self._size] = self._held.shapes(self._size)
        reuses_weights = any(trace.uses[name] > len(numbers) for name, numbers in self._held.stages_of.items())
        # Torch's split backward pass finds only weights on the path from the input, miscounts reused weights, and calls
        # no post-accumulate hooks.
        may_split = not (reuses_weights or paths_differ(self._problem) or self._problem.traits.hooked)
        modules = self._held.stages
        for number in self._held.numbers:
            inputs, outputs = shapes[number : number + 2]
            stage = KnownStage(modules[number], number, len(modules), device, inputs, outputs, group=self._group)
            stage.autocast = self._autocast
            stage.unreached = self._unreached
            stage.splits_backward = inputs.requires_grad and may_split
            splits = self._schedule.delays_weights
            # FSDP adds to existing gradients, so its passes differ from each other
            varies = splits and isinstance(stage.submod, FSDPModule)
            self._passes[self._size, number] = StagePasses() if varies else stage_passes(self._micro_batches, splits)
            stages.append(stage)
        if self._is_last and self._problem.has_chunked_loss and not self._schedule.ends_losses_at_once:
            postpone_gradients_(stages[-1].submod)
        schedule = _with_static_shapes(self._schedule.over(stages, self._micro_batches, self._compute_next_loss))
        for stage in stages:
            stage.sends = None if isinstance(schedule, Schedule1F1B) else self._sends  # 1F1B frees its sends itself
            # A transformer block ends with an addition, whose backward pass does not read the output.
            stage.frees_outputs = isinstance(self._problem, NextToken)
        return schedule, stages


def _ignore_padding(targets: torch.Tensor, count: int) -> torch.Tensor:
    """Return the targets of a micro-batch with `count` samples, in which a chunked loss ignores the rest."""
    if count == len(targets):
        return targets
    return torch.cat([targets[:count], torch.full_like(targets[count:], IGNORED)])


def micro_batch_sizes(problem: Problem, samples: int, most: int) -> list[int]:
    """Return the sizes of up to `most` micro-batches; empty for a single sample, if BatchNorm would refuse it."""
    number = min(most, samples // count_least_samples(problem))
    return compute_sizes(samples, number) if number else []


def compute_sizes(samples: int, micro_batches: int) -> list[int]:
    """Return the sizes of the micro-batches of a batch, which differ by at most one sample.

    >>> compute_sizes(7, 3)
    [3, 2, 2]
    """
    size, num_larger = divmod(samples, micro_batches)
    return [size + 1] * num_larger + [size] * (micro_batches - num_larger)


def pad_micro_batches(counts: Sequence[int]) -> torch.Tensor:
    """Return the indices into the batch (int64) of all micro-batches, after padding each to the size of the first one.

    Args:
        counts: the number of samples of each micro-batch, the largest first.

    >>> pad_micro_batches([3, 2, 2]).tolist()
    [0, 1, 2, 3, 4, 0, 5, 6, 0]
    """
    parts = torch.arange(sum(counts)).split(list(counts))
    return torch.cat([torch.cat([part, part.new_zeros(counts[0] - len(part))]) for part in parts])


def _with_static_shapes(schedule: Any) -> Any:
    """Disable the schedule's messages that agree on static shapes and, in torch 2.15, connect the stages."""
    require("pipeline parallelism")  # refuses a version of torch that lacks the private names
    # The method has the first name up to torch 2.14, and the second in later versions.
    schedule._warmup_p2p = schedule._initialize_pipeline_distributed_state = _set_static
    return schedule


def _set_static(stages: Sequence[Any], *_: Any, **__: Any) -> None:
    for stage in stages:
        stage._inference_mode = InferenceMode.STATIC
