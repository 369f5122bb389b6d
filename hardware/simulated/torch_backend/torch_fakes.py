"""Adapts torch to fake tensors, which have no values.

Device meshes, and the first messages between a pipeline's stages, keep real tensors, since torch reads their values.
Optimizers treat fake tensors like those of a device. FSDP2 makes only its own chunk of a parameter, not those of all
ranks. DistributedDataParallel would begin with one bucket, and rebuild its buckets in the order in which gradients
arrived. That takes a broadcast of real values, so here it gets its final buckets at once, the last parameters first.

Replaced: methods of `DeviceMesh` and of `torch.distributed.pipelining`, `_foreach_supported_types` of optimizers,
`_chunk_with_empty` of FSDP2, and `__init__` and `_rebuild_buckets` of DDP's reducer; restored on exit.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import wraps
from typing import Any

import torch
import torch.distributed as dist
from torch.distributed.device_mesh import DeviceMesh

from hardware.simulated.communication.values import is_fake
from hardware.simulated.costs import optimizers
from harness.environment.patching import patch
from harness.environment.torch_private import FakeTensor, _fsdp_param, _PipelineSchedule, unset_fake_temporarily

_METHODS: dict[type, tuple[str, ...]] = {  # these run with real tensors, if this version of torch has them
    DeviceMesh: ("__init__", "__getitem__", "_flatten", "_unflatten", "_concatenate", "_get_all_submeshes"),
    _PipelineSchedule: ("_warmup_p2p", "_initialize_pipeline_distributed_state"),  # up to torch 2.14, and later
}

_FOREACH = vars(optimizers.MODULE)["_foreach_supported_types"]


@contextmanager
def adapted() -> Iterator[None]:
    """Apply these changes until the context ends."""
    with ExitStack() as stack:
        stack.enter_context(patch(optimizers.MODULE, "_foreach_supported_types", [*_FOREACH, FakeTensor]))
        stack.enter_context(patch(_fsdp_param, "_chunk_with_empty", _Chunks))
        stack.enter_context(patch(dist.Reducer, "_rebuild_buckets", lambda _: False))
        stack.enter_context(patch(dist.Reducer, "__init__", _start_with_rebuilt_buckets(dist.Reducer.__init__)))
        for owner, names in _METHODS.items():
            for name in vars(owner).keys() & names:
                method = vars(owner)[name]
                static = isinstance(method, staticmethod)
                wrapped = _wrap_with_real_tensors(method.__func__ if static else method)
                stack.enter_context(patch(owner, name, staticmethod(wrapped) if static else wrapped))
        yield


def _start_with_rebuilt_buckets(initialize: Callable[..., None]) -> Callable[..., None]:
    """Wrap the constructor of DDP's reducer, so that it gets buckets of limited size in place of unlimited ones."""

    def call(reducer: Any, parameters: list, buckets: list, limits: list, *rest: Any, **options: Any) -> None:
        if sys.maxsize in limits:  # DDP begins with one bucket of unlimited size
            _group, are_sparse, bucket_bytes, _finds_unused, _uses_views, _names, first_bucket_bytes, *_ = rest
            order = list(reversed(range(len(parameters))))
            sizes = [first_bucket_bytes, bucket_bytes]
            buckets, limits = dist._compute_bucket_assignment_by_size(parameters[::-1], sizes, are_sparse, order)
        initialize(reducer, parameters, buckets, limits, *rest, **options)

    return call


class _Chunks:
    """Equal chunks of a tensor, the last ones smaller or empty, each made on demand."""

    def __init__(self, tensor: torch.Tensor, num_chunks: int, dim: int) -> None:
        self._tensor = tensor
        self._dim = dim
        self._size = (tensor.size(dim) + num_chunks - 1) // num_chunks

    def __getitem__(self, number: int) -> torch.Tensor:
        begin = number * self._size
        length = min(self._size, self._tensor.size(self._dim) - begin)
        return self._tensor.narrow(self._dim, begin, length) if length > 0 else self._tensor.new_empty(0)


def _wrap_with_real_tensors(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def call(*arguments: Any, **options: Any) -> Any:
        with unset_fake_temporarily():
            rank_map = options.get("_rank_map")
            # `init_device_mesh` runs outside this wrapper, so its map is fake. It stands for the ranks 0, 1, 2, ...
            if rank_map is not None and is_fake(rank_map):
                options["_rank_map"] = torch.arange(rank_map.numel(), dtype=torch.int)
            return method(*arguments, **options)

    return call
