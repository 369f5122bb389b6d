"""Estimates the host's work for simulating a layout, by which a search limits its own time without reading a clock.

The unit is about a second of one core. The simulator runs each rank's first passes, at a cost for each parameter
tensor. It replays the later passes, at a cost for each collective, which is much lower if no two of them share a link.
"""

import math

from harness.commands.plan.layouts import Candidate
from harness.commands.plan.model import Model
from harness.commands.plan.question import PlanQuestion
from harness.commands.plan.weights import experts_of

_BUDGET = 60.0  # the effort of a search for `_TOP` layouts on up to `_GPUS` GPUs
_GPUS = 64
_TOP = 5
_TENSOR = 0.005  # the effort for a parameter tensor
_FSDP_TENSOR = 0.016  # the effort for a parameter tensor that FSDP shards
_RANK = 0.4  # the effort for a simulated rank, which builds its model
_STAGE_PASS = 0.006  # the effort for a micro-batch in a pipeline's stage
_COLLECTIVE = 0.0008  # the further effort for a collective that is simulated one by one
_COLLECTIVE_ALONE = 0.0001  # the effort for any collective, even if it has its links to itself
_RUN_PASSES = 3  # the passes that are not replayed: the first of each of the two steps, and one that is recorded


def budget(question: PlanQuestion, top: int) -> float:
    """Return the effort that a search for the `top` best layouts may spend. It grows with the root of the GPU count."""
    return _BUDGET * max(1.0, top / _TOP) * math.sqrt(max(1.0, question.gpus / _GPUS))


def effort(model: Model, layout: Candidate) -> float:
    """Return the effort of predicting a layout."""
    per_host = getattr(model.question.hardware.network, "devices_per_host", 1)
    passes = 2 * layout.micro_batches  # a prediction simulates two steps
    is_sharded = layout.sharding == "full"
    gathers_each_pass = is_sharded and layout.pipeline == 1  # in a pipeline, FSDP keeps a stage gathered
    # Count the collectives of one pass. Tensor parallelism, context parallelism and FSDP add some to every layer.
    per_layer = (8 if layout.tensor > 1 else 0) + 4 * (layout.context - 1) + (3 if gathers_each_pass else 0)
    per_expert_layer = (10 if layout.expert > 1 else 0) + (10 if layout.expert > per_host else 0)  # to route tokens
    collectives = len(model.layers) * per_layer + experts_of(model.question.setup.problem).layers * per_expert_layer
    gpus_per_stage = layout.gpus // layout.pipeline
    stages_share_hosts = layout.pipeline > 1 and gpus_per_stage % per_host > 0
    shares_links = gathers_each_pass or stages_share_hosts
    slow_passes = passes if shares_links else min(passes, _RUN_PASSES)  # their collectives are simulated one by one
    pipeline_effort = passes * layout.pipeline * layout.stages * _STAGE_PASS if layout.pipeline > 1 else 0.0
    model_effort = model.num_tensors * (_FSDP_TENSOR if is_sharded else _TENSOR) + _RANK * (layout.pipeline + 1)
    return model_effort + pipeline_effort + collectives * (slow_passes * _COLLECTIVE + passes * _COLLECTIVE_ALONE)
