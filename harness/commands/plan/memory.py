"""Estimates the peak memory of a layout's fullest GPU from the probes (see model.py), for each rank of its pipeline."""

from functools import cache
from typing import NamedTuple

from algorithms.parts.parallelize.settings import choose_sequence_parallel
from algorithms.parts.pipeline.schedules import GPipe
from algorithms.parts.split_models.mesh import MeshSizes
from harness.commands.plan.layouts import Candidate
from harness.commands.plan.model import Model, PipelineRank
from harness.commands.plan.weights import Count

_REPLICATED = 4  # hidden states of a block that only sequence parallelism splits: its two norms' inputs and outputs


class Peak(NamedTuple):
    """The memory of a GPU.

    Args:
        state_bytes: weights, gradients and the optimizer's state.
        passing_bytes: the temporary memory at the peak: activations and gathered layers, or what the update needs.
        logits_bytes: the part of `passing_bytes` that the logits and the loss take.
    """

    state_bytes: float
    passing_bytes: float
    logits_bytes: float


def local(count: Count, layout: Candidate) -> tuple[float, float]:
    """Return how many of these parameters a GPU has before they are sharded: dense ones, and those of experts."""
    return count.whole + count.split / layout.tensor, count.of_experts / layout.expert


def expert_replicas(layout: Candidate) -> int:
    """Return the number of GPUs that have the same experts."""
    return layout.replicas * layout.tensor // layout.expert


def shard(count: Count, layout: Candidate) -> float:
    """Return how many of these parameters a GPU has once they are sharded."""
    dense, of_experts = local(count, layout)
    return dense / layout.replicas + of_experts / expert_replicas(layout)


class MemoryEstimates:
    """The estimates of memory for one model."""

    def __init__(self, model: Model) -> None:
        self._model = model
        self._algorithm = model.question.algorithm
        self._splits_sequence = cache(self._uses_sequence_parallel)

    def peak(self, layout: Candidate) -> Peak:
        """Return the peak of the fullest GPU."""
        ranks = self._model.fullest_ranks(layout.pipeline, layout.stages)
        peaks = (self._estimate_rank_peak(layout, rank) for rank in ranks)
        return max(peaks, key=lambda peak: peak.state_bytes + peak.passing_bytes)

    def _estimate_rank_peak(self, layout: Candidate, rank: PipelineRank) -> Peak:
        """Return a rank's peak, which occurs in the loss, in a block's backward pass or in the optimizer's update."""
        model = self._model
        samples = layout.micro_batch / layout.context  # context parallelism gives a GPU a part of each sample
        state_bytes, gathered_bytes, update_bytes = self._estimate_state(layout, rank)
        kept_per_sample, backward_per_sample = model.activations(rank, layout.checkpointing)
        micro_batch_bytes = samples * self._split(layout, kept_per_sample, len(rank.layers))
        kept_bytes = micro_batch_bytes * self._count_in_flight(layout, rank)
        backward_bytes = samples * self._split(layout, backward_per_sample, 1)
        loss_bytes = model.loss_bytes(samples) if rank.is_last else 0.0
        if layout.pipeline > 1:  # a stage also holds its inputs, and its output while it recomputes that
            inputs = layout.stages * self._count_in_flight(layout, rank)
            kept_bytes += samples * inputs * self._split(layout, model.boundary_bytes, 1)
            recomputes_logits = rank.is_last and bool(layout.checkpointing)
            loss_bytes += samples * model.logits_bytes * recomputes_logits
        loss_bytes /= layout.tensor if model.splits_logits else 1
        passing_bytes = max(kept_bytes + max(backward_bytes, loss_bytes) + gathered_bytes, update_bytes)
        return Peak(state_bytes, passing_bytes, loss_bytes if loss_bytes > backward_bytes else 0.0)

    def _estimate_state(self, layout: Candidate, rank: PipelineRank) -> tuple[float, float, float]:
        """Return three sizes in bytes: the lasting state, the layers that FSDP gathers, and the update's buffers."""
        trainable, frozen = rank.weights
        bytes_each = self._model.bytes_each
        num_local = sum(local(trainable, layout))
        weight = bytes_each["weights"]
        gradient = bytes_each["gradients"]
        num_updated = num_local if layout.sharding == "none" else shard(trainable, layout)
        state_bytes = num_updated * bytes_each["optimizer"]
        update_bytes = num_updated * bytes_each["update"]
        whole_bytes = num_local * (weight + gradient) + sum(local(frozen, layout)) * weight
        if layout.sharding != "full":
            return state_bytes + whole_bytes, 0.0, update_bytes
        shard_weight = 0 if self._algorithm.master_weights else weight  # master weights count as the optimizer's state
        state_bytes += num_updated * (gradient + shard_weight)
        largest = sum(local(rank.largest.trainable, layout))
        if layout.pipeline > 1:  # FSDP keeps a stage gathered, and reduces gradients after its schedule
            lasting_bytes = state_bytes + whole_bytes - num_updated * gradient
            return lasting_bytes, largest * weight, update_bytes + largest * gradient
        state_bytes += weight * (shard(frozen, layout) if self._algorithm.shard_frozen else sum(local(frozen, layout)))
        block, root = (sum(local(weights.trainable, layout)) for weights in self._model.gathered)
        gathered_bytes = block * (3 * weight + gradient) + 2 * root * weight  # the copies that exist at the same time
        return state_bytes, gathered_bytes, update_bytes + largest * gradient

    def _split(self, layout: Candidate, whole_bytes: float, layers: int) -> float:
        """Return what tensor parallelism leaves on one GPU of a sample's activations in this many layers."""
        if layout.tensor == 1 or self._splits_sequence(layout.tensor, layout.context):
            return whole_bytes / layout.tensor
        replicated = min(whole_bytes, _REPLICATED * layers * self._model.boundary_bytes)
        return replicated + (whole_bytes - replicated) / layout.tensor

    def _count_in_flight(self, layout: Candidate, rank: PipelineRank) -> float:
        """Return for how many micro-batches a rank keeps the activations of all its layers."""
        ahead = layout.pipeline - 1 - rank.number  # the number of later ranks
        stages = layout.stages
        if layout.pipeline > 1 and isinstance(self._algorithm.pipeline_schedule, GPipe) and stages == 1:
            return layout.micro_batches
        # These are the forward passes of single stages before the first backward pass, in 1F1B or interleaved 1F1B.
        passes = ahead + 1 if stages == 1 else 2 * ahead + (stages - 1) * layout.pipeline + 1
        return min(passes / stages, layout.micro_batches)

    def _uses_sequence_parallel(self, tensor: int, context: int) -> bool:
        sizes = MeshSizes(tensor=tensor, context=context)
        return choose_sequence_parallel(self._algorithm.sequence_parallel, self._model.question.setup.problem, sizes)
