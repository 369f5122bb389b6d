"""Gives process groups that are written in Python what torch does only for its own groups.

The groups of real workers and those of simulated ranks both use these functions, so that they accept the same calls.
"""

import sys
from collections.abc import Callable, Iterable
from datetime import timedelta
from functools import cache, wraps
from typing import Any

import torch.distributed as dist
from torch import Tensor

from harness.environment.patching import patch
from harness.environment.torch_private import is_traceable_wrapper_subclass_type
from harness.signatures import read_signature

METERED = "metered"  # the name of the backend of real workers
SIMULATED = "simulated"  # the name of the backend of simulated ranks
_WITH_SHORT_FORMS = ("allreduce", "allreduce_coalesced", "broadcast", "allgather", "reduce_scatter")
_wraps_others = cache(is_traceable_wrapper_subclass_type)  # whether a tensor class only wraps tensors, as DTensor does


def replace_everywhere(original: Callable[..., Any], replacement: Callable[..., Any]) -> None:
    """Replace a function of torch in its own module, and in all modules that have imported it."""
    for module in list(sys.modules.values()):
        if getattr(module, "__dict__", {}).get(original.__name__) is original:
            patch(module, original.__name__, replacement)


def accept_short_forms(group_class: type[dist.ProcessGroup]) -> None:
    """Let the collectives of a class take the short forms that torch's own take, such as `group.allreduce(tensor)`."""
    for name in _WITH_SHORT_FORMS:
        setattr(group_class, name, _extend_method(getattr(group_class, name), getattr(dist.ProcessGroup, name)))


def _extend_method(method: Callable[..., dist.Work], of_torch: Callable[..., dist.Work]) -> Callable[..., dist.Work]:
    """Return `method`, which takes only the full form, `allreduce([tensor], options)`, extended to short forms."""

    @wraps(method)
    def call(self: dist.ProcessGroup, *args: Any, **kwargs: Any) -> dist.Work:
        if not kwargs and args and type(args[-1]).__name__.endswith("Options"):  # such as `AllreduceOptions`
            return method(self, *args)
        return of_torch(self, *args, **kwargs)  # torch builds the full form, and calls this function again with it

    return call


def unwrap_tensors(value: Any) -> Any:
    """Return a tensor, or nested lists of tensors, with each result of a functional collective replaced by its values.

    `_functional_collectives` returns an `AsyncCollectiveTensor`, a wrapper without memory that a library could read.
    Torch's dispatcher unwraps it for torch's own groups, but a group that is written in Python bypasses the dispatcher.

    Raises:
        NotImplementedError: for any other tensor that wraps others, such as a DTensor.
    """
    kind: type = type(value)
    if kind is list:
        return [member if type(member) is Tensor else unwrap_tensors(member) for member in value]
    if kind is Tensor or not _wraps_others(kind):
        return value
    if hasattr(value, "trigger_wait"):  # an `AsyncCollectiveTensor`
        return value.trigger_wait()  # waits for the collective, and returns the plain tensor
    raise NotImplementedError(
        f"collectives and messages take plain tensors, got a {kind.__name__}: give them the tensor that it wraps, such "
        "as to_local() of a DTensor"
    )


def unwrap_arguments(group_class: type[dist.ProcessGroup], names: Iterable[str]) -> None:
    """Let the named methods of a class get their arguments through `unwrap_tensors`."""
    for name in names:
        setattr(group_class, name, _unwrap_for(getattr(group_class, name)))


def _unwrap_for(method: Callable[..., dist.Work]) -> Callable[..., dist.Work]:
    @wraps(method)
    def call(self: dist.ProcessGroup, *args: Any, **kwargs: Any) -> dist.Work:
        return method(self, *map(unwrap_tensors, args), **kwargs)

    return call


@cache
def adapt_functions() -> None:
    """Patch, once, the functions of `torch.distributed` that depend on a backend name. Other groups see no change."""
    _adapt_monitored_barrier()
    _adapt_new_group()


def _is_ours(group: dist.ProcessGroup | None) -> bool:
    return isinstance(group, dist.ProcessGroup) and dist.get_backend(group) in (METERED, SIMULATED)


def _adapt_monitored_barrier() -> None:
    """Let `monitored_barrier` call our groups. Torch refuses every backend whose name is not gloo."""
    original = dist.monitored_barrier

    @wraps(original)
    def monitored_barrier(group: Any = None, timeout: Any = None, wait_all_ranks: bool = False) -> None:
        actual_group: Any = dist.group.WORLD if group is None else group
        if not _is_ours(actual_group):
            original(group, timeout, wait_all_ranks)
            return
        duration = timedelta(seconds=timeout) if isinstance(timeout, float) else timeout
        actual_group.monitored_barrier(duration, wait_all_ranks)

    replace_everywhere(original, monitored_barrier)


def _adapt_new_group() -> None:
    """Give a new group the backend of the hardware, even if the caller names gloo or NCCL.

    A group of torch's own would not be measured on real workers, and would block a simulation for ever.
    """
    original = dist.new_group
    signature = read_signature(original)

    @wraps(original)
    def new_group(*args: Any, **kwargs: Any) -> Any:
        call = signature.bind(*args, **kwargs)
        if _is_ours(dist.group.WORLD):
            call.arguments["backend"] = None  # the new group inherits the backend of the default group
        return original(*call.args, **call.kwargs)

    replace_everywhere(original, new_group)
