"""Keeps all ranks on the default stream of a real GPU, so that the simulator's collectives need no events.

FSDP's streams become those of `torch.cpu`, which `torch_streams.py` simulates. Other code gets no new CUDA stream.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

import torch

from hardware.simulated.torch_tools.replaced import replaced
from harness.errors import UserError

_FSDP = "torch.distributed.fsdp._fully_shard"
_FSDP_MODULES = ("_fsdp_collectives", "_fsdp_param_group", "_fsdp_state")  # those that ask for streams
_REPLACEMENTS: dict[str, Callable[..., Any]] = {
    "_get_device_handle": lambda device_type: torch.cpu,
    "record_grad_output_stream": lambda buffer, stream: None,
}


@contextmanager
def keep_default_stream(is_rank: Callable[[], bool]) -> Iterator[None]:
    """Replace the streams of the threads for which `is_rank()`, until the context ends."""
    with ExitStack() as patches:
        patches.enter_context(replaced(torch.cuda, {"Stream": partial(_wrap_stream, torch.cuda.Stream)}, is_rank))
        modules = _FSDP_MODULES if _FSDP in sys.modules else ()  # its import is slow
        for name in modules:
            module = sys.modules[f"{_FSDP}.{name}"]
            present = {key: function for key, function in _REPLACEMENTS.items() if hasattr(module, key)}
            patches.enter_context(replaced(module, present, is_rank))
        yield


def _wrap_stream(stream_class: type, *arguments: Any, **options: Any) -> Any:
    """Return an object for an existing stream, as `torch.cuda.current_stream` asks for, and refuse a new stream."""
    if "stream_id" not in options:
        fix = "use torch.cpu.Stream() and `with torch.cpu.stream(it):`, which the simulator times"
        raise UserError(f"torch.cuda.Stream cannot be simulated with hardware.values_on=cuda: {fix}")
    return stream_class(*arguments, **options)
