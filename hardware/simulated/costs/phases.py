"""Recognises phases of FSDP, DDP, pipelines and optimizers, whose Python code adds overhead to their operators.

Torch labels them for its profiler. Of pipelines it labels only some schedules, so steps and passes are labelled here.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import torch
from torch.profiler import record_function

from hardware.simulated.torch_tools.replaced import replaced

BEGIN_PHASE = torch.ops.profiler._record_function_enter_new.default  # the operator that begins a labelled block
LABELS = {  # how the labels of each kind of phase begin
    "fsdp": ("FSDP",),
    "ddp": ("DistributedDataParallel",),
    "optimizer_step": ("Optimizer",),
    "pipeline_step": ("PipelineSchedule",),
    "pipeline_pass": ("PipelineStage",),
    "gpipe_pass": ("Forward", "Backward"),  # inside which there is a pipeline_pass
}
_PIPELINING = "torch.distributed.pipelining"  # its import is slow, so it is labelled only if it is imported already
_METHODS = {  # the methods that get a label, by their class in that package
    "schedules.PipelineScheduleSingle": ("step",),
    "schedules.PipelineScheduleMulti": ("step",),
    "stage.PipelineStage": ("forward_one_chunk", "backward_one_chunk", "backward_weight_one_chunk"),
}


def kind(label: str) -> str | None:
    """Return the kind of phase that has this label, a key of `LABELS`; None if the label is not one of them."""
    return next((kind for kind, prefixes in LABELS.items() if label.startswith(prefixes)), None)


@contextmanager
def of_pipelines(applies: Callable[[], bool]) -> Iterator[None]:
    """Label the steps and passes of pipelines, in all threads for which `applies()`, until the context ends."""
    with ExitStack() as stack:
        methods_by_class = _METHODS if _PIPELINING in sys.modules else {}
        for path, methods in methods_by_class.items():
            module, _, name = path.partition(".")
            owner: Any = getattr(sys.modules[f"{_PIPELINING}.{module}"], name)
            labelled = {method: _add_label(f"{name}.{method}", getattr(owner, method)) for method in methods}
            stack.enter_context(replaced(owner, labelled, applies))
        yield


def _add_label(label: str, run: Callable[..., Any]) -> Callable[..., Any]:
    def call(*arguments: Any, **options: Any) -> Any:
        with record_function(label):
            return run(*arguments, **options)

    return call
