"""What the estimates know of a model: its sizes, and what a few samples cost on one GPU of the simulator."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from algorithms.parts.pipeline.balance import cut, parameters
from algorithms.parts.pipeline.chain_checks import why_no_chain
from algorithms.parts.pipeline.stages import counted, units
from harness.commands.plan.layouts import Layout
from harness.commands.plan.question import Question
from harness.commands.plan.simulation import Prediction
from harness.problems.chain import chain_of
from harness.problems.outline import outlines, shapes_of

MORE_SAMPLES = 4  # the micro-batch size of the larger probe
_OPTIMIZER_BYTES = 36  # memory traffic of a step for each trainable parameter, with AdamW in mixed precision


def probe(samples: int, checkpointing: bool | str) -> Layout:
    """Return the layout of one micro-batch on one GPU."""
    return Layout(1, 1, 1, samples, 1, "none", checkpointing)


def on_one_gpu(question: Question) -> Question:
    """Return the question for one GPU of the first kind."""
    plain: dict[str, Any] = {"stragglers": {}, "slowdowns": {}, "deaths": {}, "compute_from_rank": {}}
    hardware = replace(question.hardware, num_workers=1, **plain)
    return replace(question, setup=replace(question.setup, hardware=hardware))


@dataclass(frozen=True)
class Model:
    """A model and its probes, which are predictions of one micro-batch on one GPU.

    Args:
        probes: by the kind of checkpointing, the prediction of one sample.
        larger: the prediction of `MORE_SAMPLES` samples, with the first of these kinds.
    """

    question: Question
    probes: Mapping[bool | str, Prediction]
    larger: Prediction

    @cached_property
    def sizes(self) -> tuple[int, int]:
        """The numbers of trainable and of frozen parameters."""
        weights = [*shapes_of(self.question.setup.problem).parameters()]
        trainable = sum(each.numel() for each in weights if each.requires_grad)
        return trainable, sum(each.numel() for each in weights) - trainable

    @cached_property
    def bytes_each(self) -> dict[str, float]:
        """The bytes of a weight, and for a trainable one those of its gradient and its optimizer's state."""
        kinds, (trainable, frozen) = self.larger.memory_by_kind, self.sizes
        own = {kind: kinds[kind] / trainable for kind in ("gradients", "optimizer")}
        return own | {"weights": kinds["weights"] / (trainable + frozen)}

    @property
    def optimizer_s(self) -> float:
        """The seconds in which one GPU would update the whole model."""
        return _OPTIMIZER_BYTES * self.sizes[0] / self.question.hardware.compute.memory_bytes_per_s

    def pass_s(self, checkpointing: bool | str) -> tuple[float, float]:
        """Return the device's time for a forward and backward pass: seconds per sample, and fixed seconds."""
        first = self.probes[self.larger.layout.checkpointing]
        one_s, more_s, own_s = (_computing_s(each) for each in (first, self.larger, self.probes[checkpointing]))
        sample_s = max(more_s - one_s, 0.0) / (MORE_SAMPLES - 1)
        fixed_s = max(one_s - sample_s - self.optimizer_s, 0.0)
        factor = max(1 + (own_s - one_s) / max(sample_s + fixed_s, 1e-9), 0.5)
        return factor * sample_s, factor * fixed_s

    def host_s(self, checkpointing: bool | str) -> float:
        """Return the seconds in which the host launches the kernels of a pass; 0 unless the GPU waits for them."""
        found = self.probes[checkpointing]
        return max(found.step_s - self.optimizer_s, 0.0) * 0.8 if found["host_frac"] > 0.05 else 0.0

    def activation_bytes(self, checkpointing: bool | str) -> float:
        """Return the memory that a pass needs for each sample."""
        first, kind = self.probes[self.larger.layout.checkpointing], "activations"
        one, own = first.memory_by_kind[kind], self.probes[checkpointing].memory_by_kind[kind]
        slope = max(self.larger.memory_by_kind[kind] - one, 0) / (MORE_SAMPLES - 1)
        return max(min(slope, one) + own - one, 0.0)

    @cached_property
    def chain(self) -> tuple[list[float], list[int], float, float]:
        """The flops and the parameters of each layer, and one sample's bytes between layers and in the output."""
        problem = self.question.setup.problem
        if why_no_chain(problem):
            return [1.0], [sum(self.sizes)], 0.0, 0.0
        parts, layers = units(chain_of(shapes_of(problem))), outlines(problem, 1)  # type: ignore[arg-type]
        middle, last = (
            each.shape.numel() * self.bytes_each["weights"] for each in (layers[len(layers) // 2], layers[-1])
        )
        return counted(parts, "flops", problem, 1), [*map(parameters, parts)], middle, last  # type: ignore[arg-type]

    def shares(self, layout: Layout) -> tuple[float, float]:
        """Return the largest fractions of the flops and of the parameters that a rank of a pipeline has."""
        if layout.pipeline == 1:
            return 1.0, 1.0
        flops, sizes = self.chain[:2]
        stages = cut(flops, layout.pipeline * layout.stages)
        ranks = [
            [unit for stage in stages[rank :: layout.pipeline] for unit in stage] for rank in range(layout.pipeline)
        ]
        most_flops, most_sizes = (max(sum(each[unit] for unit in own) for own in ranks) for each in (flops, sizes))
        return most_flops / max(sum(flops), 1.0), most_sizes / sum(self.sizes)


def _computing_s(prediction: Prediction) -> float:
    return prediction.step_s * (1 - prediction["host_frac"])
