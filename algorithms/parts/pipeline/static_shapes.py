"""Keeps torch's pipeline schedules from exchanging messages to agree that the shapes of all stages are known."""

from collections.abc import Sequence
from typing import Any

from harness.environment.torch_private import InferenceMode, require


def with_static_shapes(schedule: Any) -> Any:
    """Disable the schedule's messages that agree on static shapes and, in torch 2.15, connect the stages."""
    require("pipeline parallelism")  # refuses a version of torch that lacks the private names
    # The method has the first name up to torch 2.14, and the second in later versions.
    schedule._warmup_p2p = schedule._initialize_pipeline_distributed_state = _set_static
    return schedule


def _set_static(stages: Sequence[Any], *_: Any, **__: Any) -> None:
    for stage in stages:
        stage._inference_mode = InferenceMode.STATIC
