"""The facts about a model from which memory.py and durations.py estimate its layouts.

Sizes come from the model's shapes. Times and activations come from probes: a probe is a simulation of one micro-batch
on one GPU. Probes of two batch sizes separate the cost of each sample from the fixed cost.
"""

import operator
from collections.abc import Hashable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, NamedTuple

from torch import nn

from algorithms.parts.fsdp.blocks import find_blocks, find_untied_blocks
from algorithms.parts.pipeline.balance import count_parameters, partition_layers
from algorithms.parts.pipeline.chain_checks import why_no_chain
from algorithms.parts.pipeline.schedules import Interleaved, OneFOneB
from algorithms.parts.pipeline.stages import count_costs, find_units, most_stages
from harness.commands.plan.layouts import Candidate
from harness.commands.plan.probes import PassMemory
from harness.commands.plan.question import PlanQuestion
from harness.commands.plan.simulation import Prediction
from harness.commands.plan.weights import Count, LayerWeights, weights_of
from harness.problems.outline import outlines, shapes_of
from harness.problems.structure.chain import chain_of

MORE_SAMPLES = 4  # the micro-batch size of the larger probe
_OPTIMIZER_BYTES = 36  # memory traffic of a step for each trainable parameter, with AdamW in mixed precision


def probe(samples: int, checkpointing: bool | str) -> Candidate:
    """Return the layout of a probe, which is one micro-batch of this many samples on one GPU."""
    return Candidate(1, 1, 1, samples, 1, "none", checkpointing)


def on_one_gpu(question: PlanQuestion) -> PlanQuestion:
    """Return the question that probes answer. Its cluster is one GPU of the first kind, without delays or faults."""
    undisturbed: dict[str, Any] = {"stragglers": {}, "slowdowns": {}, "deaths": {}, "compute_from_rank": {}}
    hardware = replace(question.hardware, num_workers=1, **undisturbed)
    return replace(question, setup=replace(question.setup, hardware=hardware), is_probe=True)


class PipelineRank(NamedTuple):
    """A rank of a pipeline, or a GPU that has all layers.

    Args:
        layers: the indices of its layers in `Model.layers`.
        largest: the weights of its largest layer.
        flops_frac: its share of the model's flops.
    """

    number: int
    layers: tuple[int, ...]
    is_last: bool
    weights: LayerWeights
    largest: LayerWeights
    flops_frac: float


@dataclass(frozen=True)
class Model:
    """A model and the results of its probes.

    Args:
        probes: for each kind of activation checkpointing, the result of a probe with one sample.
        larger: the result of a probe with `MORE_SAMPLES` samples, and with the first kind of checkpointing.
    """

    question: PlanQuestion
    probes: Mapping[bool | str, Prediction]
    larger: Prediction

    @cached_property
    def sizes(self) -> tuple[int, int]:
        """The numbers of trainable and of frozen parameters."""
        weights = list(shapes_of(self.question.setup.problem).parameters())
        trainable = sum(weight.numel() for weight in weights if weight.requires_grad)
        return trainable, sum(weight.numel() for weight in weights) - trainable

    @cached_property
    def num_tensors(self) -> int:
        """The number of its parameter tensors."""
        return len(list(shapes_of(self.question.setup.problem).parameters()))

    @cached_property
    def bytes_each(self) -> dict[str, float]:
        """The bytes per parameter: "weights" for each one; "gradients", "optimizer" and "update" per trainable one."""
        kinds = self.larger.memory_by_kind
        trainable, frozen = self.sizes
        per_trainable = {kind: kinds[kind] / trainable for kind in ("gradients", "optimizer")}
        per_trainable["update"] = _update_bytes(self._first) / trainable
        return per_trainable | {"weights": kinds["weights"] / (trainable + frozen)}

    @property
    def optimizer_s(self) -> float:
        """The seconds in which one GPU would update the whole model."""
        factor = self.question.setup.scaling.compute_factor or 1.0
        return factor * _OPTIMIZER_BYTES * self.sizes[0] / self.question.hardware.compute.memory_bytes_per_s

    def pass_s(self, checkpointing: bool | str) -> tuple[float, float]:
        """Return the device's time for a forward and backward pass: seconds per sample, and fixed seconds."""
        one_s = _computing_s(self._first)
        more_s = _computing_s(self.larger)
        this_kind_s = _computing_s(self.probes[checkpointing])
        sample_s = max(more_s - one_s, 0.0) / (MORE_SAMPLES - 1)
        fixed_s = max(one_s - sample_s - self.optimizer_s, 0.0)
        # Scale both parts by the effect of this kind of checkpointing, compared with the first kind.
        factor = max(1 + (this_kind_s - one_s) / max(sample_s + fixed_s, 1e-9), 0.5)
        return factor * sample_s, factor * fixed_s

    def host_s(self, checkpointing: bool | str) -> float:
        """Return the seconds in which the host launches the kernels of a pass; 0 unless the GPU waits for them."""
        probed = self.probes[checkpointing]
        return max(probed.step_s - self.optimizer_s, 0.0) * 0.8 if probed["host_frac"] > 0.05 else 0.0

    def loss_bytes(self, samples: float) -> float:
        """Return the memory that the head and the loss need for this many samples, extrapolated from two probes."""
        one_bytes, more_bytes = (_get_pass_memory(probed).loss_bytes for probed in (self._first, self.larger))
        slope = min(max(more_bytes - one_bytes, 0.0) / (MORE_SAMPLES - 1), one_bytes)
        return one_bytes + slope * (samples - 1)

    def activations(self, rank: PipelineRank, checkpointing: bool | str) -> tuple[float, float]:
        """Return the bytes that a rank's blocks keep for one sample, and those that a backward pass adds."""
        memory = _get_pass_memory(self.probes[checkpointing])
        if len(rank.layers) == len(self.layers):
            return memory.all_kept_bytes, max(memory.backward_bytes.values(), default=0.0)
        if (key := (rank.layers, checkpointing)) not in self._known:
            sizes = [self._weights[layer].total for layer in rank.layers]  # a probe tells blocks apart by their sizes
            backward_bytes = max(memory.backward_bytes.get(size, 0.0) for size in sizes)
            self._known[key] = sum(memory.kept_bytes.get(size, 0.0) for size in sizes), backward_bytes
        return self._known[key]

    @cached_property
    def layers(self) -> list[nn.Module]:
        """The parts of the model that no pipeline splits."""
        model = shapes_of(problem := self.question.setup.problem)
        return list(find_units(chain_of(model))) if most_stages(problem) and not why_no_chain(problem) else [model]

    @cached_property
    def boundary_bytes(self) -> float:
        """The bytes of one sample's hidden states between two layers, taken in the middle of the model."""
        if len(self.layers) == 1:
            return 0.0
        boundaries = outlines(self.question.setup.problem, 1)  # type: ignore[arg-type]
        return boundaries[(len(boundaries) - 1) // 2].shape.numel() * self.bytes_each["weights"]

    @cached_property
    def logits_bytes(self) -> float:
        """The bytes of the last layer's output for one sample; 0 if the loss is computed in chunks."""
        problem: Any = self.question.setup.problem
        is_chunked = getattr(problem, "loss_chunk_tokens", None) is not None
        return 0.0 if is_chunked else outlines(problem, 1)[-1].shape.numel() * self.bytes_each["weights"]

    @cached_property
    def splits_logits(self) -> bool:
        """Whether tensor parallelism splits the last layer."""
        return any(count.split for count in self._weights[-1])

    @cached_property
    def gathered(self) -> tuple[LayerWeights, LayerWeights]:
        """The weights of the largest block that FSDP gathers separately, and those of the root, outside such blocks."""
        problem = self.question.setup.problem
        blocks = find_untied_blocks(find_blocks(model := shapes_of(problem), problem)[1], model)
        inside = weights_of(problem, blocks)
        whole = weights_of(problem, [model])
        rest = (Count(*map(operator.sub, *pair, strict=True)) for pair in zip(whole, inside, strict=True))
        return weights_of(problem, sorted(blocks, key=count_parameters)[-1:]), LayerWeights(*rest)

    def ranks(self, pipeline: int, stages: int) -> list[PipelineRank]:
        """Return the ranks of a pipeline with this many stages on each."""
        if (key := ("ranks", pipeline, stages)) not in self._known:
            self._known[key] = list(self._build_ranks(pipeline, stages))
        return self._known[key]

    def fullest_ranks(self, pipeline: int, stages: int) -> list[PipelineRank]:
        """Return the ranks that may need the most memory. Of two equal ranks, the earlier keeps more micro-batches."""
        if (key := ("fullest", pipeline, stages)) not in self._known:
            ranks = self.ranks(pipeline, stages)
            fullest = []
            for rank in ranks:
                if rank.is_last or not any(_holds_as_much(earlier, rank) for earlier in ranks[: rank.number]):
                    fullest.append(rank)
            self._known[key] = fullest
        return self._known[key]

    def _build_ranks(self, pipeline: int, stages: int) -> Iterator[PipelineRank]:
        """Divide the layers into stages as the algorithm would, and yield each rank with the layers of its stages."""
        problem = self.question.setup.problem
        algorithm = self.question.algorithm
        count = len(self.layers)
        flops = self._count_layer_costs("flops")
        parts = partition_layers(self._count_layer_costs(algorithm.balance), min(pipeline * stages, count))
        schedule = algorithm.pipeline_schedule
        if schedule.stages_per_worker != stages:
            schedule = Interleaved(stages) if stages > 1 else OneFOneB()
        for number in range(pipeline):
            rank_stages = schedule.held(number, pipeline) if pipeline > 1 else [0]
            rank_parts = [parts[stage] for stage in rank_stages if stage < len(parts)]
            layers = tuple(layer for part in rank_parts for layer in part) or (0,)  # an empty rank counts as layer 0
            largest = max((self._weights[layer] for layer in layers), key=lambda weights: weights.total)
            flops_frac = sum(flops[layer] for layer in layers) / max(sum(flops), 1.0)
            weights = weights_of(problem, [self.layers[layer] for layer in layers])
            yield PipelineRank(number, layers, count - 1 in layers, weights, largest, flops_frac)

    def _count_layer_costs(self, balance: str) -> list[float]:
        if len(self.layers) == 1:
            return [1.0]
        problem = self.question.setup.problem
        balance = "flops" if balance == "measured" else balance
        return count_costs(self.layers, balance, problem, 1)  # type: ignore[arg-type]

    @cached_property
    def _weights(self) -> list[LayerWeights]:
        return [weights_of(self.question.setup.problem, [layer]) for layer in self.layers]

    @cached_property
    def _known(self) -> dict[Hashable, Any]:
        return {}  # the cache of `activations`, `ranks` and `fullest_ranks`

    @property
    def _first(self) -> Prediction:
        return self.probes[self.larger.layout.checkpointing]  # the probe that differs from `larger` only in its size


def _holds_as_much(rank: PipelineRank, other: PipelineRank) -> bool:
    counts = zip(sum(rank.weights, ()), sum(other.weights, ()), strict=True)  # `sum` joins trainable and frozen counts
    return len(rank.layers) >= len(other.layers) and all(count >= other_count for count, other_count in counts)


def _get_pass_memory(probed: Prediction) -> PassMemory:
    """Return the memory of a probe's pass. For a model without blocks, all activations count as kept."""
    return probed.pass_memory or PassMemory({}, {}, probed.memory_by_kind["activations"], 0.0)


def _update_bytes(probed: Prediction) -> float:
    """Return the temporary memory of the optimizer's update; 0 if it does not clearly exceed a block's."""
    if (memory := probed.pass_memory) is None:
        return 0.0
    block_bytes = max(memory.kept_bytes.values()) + max(memory.backward_bytes.values())
    final_bytes = probed.memory_by_kind["activations"]  # `Watcher` leaves the peak from the first block's backward on
    return final_bytes if final_bytes > 2 * block_bytes else 0.0


def _computing_s(prediction: Prediction) -> float:
    return prediction.step_s * (1 - prediction["host_frac"])
