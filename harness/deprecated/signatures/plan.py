"""Old members of the planner's `Model`."""

from typing import Any

from algorithms.parts.pipeline.balance import count_parameters, partition_layers
from algorithms.parts.pipeline.chain_checks import why_no_chain
from algorithms.parts.pipeline.stages import count_costs
from harness.commands.plan.layouts import Layout
from harness.commands.plan.model import MORE_SAMPLES, Model
from harness.problems.outline import outlines


def estimate_activation_bytes(self: Model, checkpointing: bool | str) -> float:
    """Return the memory that a pass needs for each sample."""
    one = self.probes[self.larger.layout.checkpointing].memory_by_kind["activations"]
    own = self.probes[checkpointing].memory_by_kind["activations"]
    slope = max(self.larger.memory_by_kind["activations"] - one, 0) / (MORE_SAMPLES - 1)
    return max(min(slope, one) + own - one, 0.0)


def _describe_chain(self: Model) -> tuple[list[float], list[int], float, float]:
    """Return the flops and the parameters of each layer, and one sample's bytes between layers and in the output."""
    problem: Any = self.question.setup.problem
    if why_no_chain(problem):
        return [1.0], [sum(self.sizes)], 0.0, 0.0
    sizes = [each.shape.numel() * self.bytes_each["weights"] for each in outlines(problem, 1)]
    layers: Any = self.layers
    return count_costs(layers, "flops", problem, 1), [*map(count_parameters, layers)], sizes[len(sizes) // 2], sizes[-1]


chain = property(_describe_chain)


def find_largest_shares(self: Model, layout: Layout) -> tuple[float, float]:
    """Return the largest fractions of the flops and of the parameters that a rank of a pipeline has."""
    if layout.pipeline == 1:
        return 1.0, 1.0
    flops, sizes = _describe_chain(self)[:2]
    stages = partition_layers(flops, layout.pipeline * layout.stages)
    ranks = [[unit for stage in stages[rank :: layout.pipeline] for unit in stage] for rank in range(layout.pipeline)]
    most_flops = max(sum(flops[unit] for unit in own) for own in ranks)
    most_parameters = max(sum(sizes[unit] for unit in own) for own in ranks)
    return most_flops / max(sum(flops), 1.0), most_parameters / sum(self.sizes)
