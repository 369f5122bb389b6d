"""Mixed precision with master weights, and Megatron-LM's distributed optimizer, for a rank's flat parameters.

The model computes with weights of 16 bits, and the optimizer updates a float32 copy (Micikevicius et al., ICLR 2018,
section 3.1). The D data parallel ranks may each keep one shard of that copy and of the optimizer's state (ZeRO-1:
Rajbhandari et al., SC 2020, section 5.1): gradients are then reduce-scattered, and new weights all-gathered. With Adam
a parameter takes

                          replicated    distributed
    float32 gradients     18 bytes      6 + 12 / D
    gradients of 16 bits  20 bytes      4 + 16 / D
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple, override

import torch
import torch.distributed as dist
from torch import nn

from algorithms.flat import flatten_
from algorithms.parts.split_models.flat_parameters import slots_of
from algorithms.parts.split_models.local_parameters import FlatShard, LocalParameter
from algorithms.parts.split_models.local_weights import Gradients, LocalWeights
from algorithms.parts.split_models.overlapped_sum import OverlappedSum
from algorithms.parts.split_models.split_optimizer import SplitOptimizer, StepSettings
from algorithms.parts.step.unused import UnusedParameters
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.checkpoints.named import NamedState
from harness.core.worker import Worker


class Precision(NamedTuple):
    """Whether a 16-bit model has float32 master weights, and whether it has float32 gradients."""

    master_weights: bool
    float32_gradients: bool

    def dtypes(self, of_model: torch.dtype) -> tuple[torch.dtype, torch.dtype]:
        """Return the dtypes of the optimizer's weights and of gradients."""
        wide = torch.promote_types(of_model, torch.float32)
        return wide if self.master_weights else of_model, wide if self.float32_gradients else of_model


class MasterParameters(LocalWeights):
    """Makes a rank's trainable parameters views into one vector, of which the optimizer has a copy or a shard.

    Under expert parallelism the experts come first in the vector, and are reduced and sharded among their own replicas.

    Args:
        parameters: the rank's trainable parameters, at least one.
        replicas: the data parallel ranks that hold the same parameters; None if there are no others.
        distributed: whether each replica updates only a shard.
        all_reduce_gradients: whether gradients are all-reduced, and not reduce-scattered, even if `distributed`.
        overlap: sums the gradients during the backward pass; None to sum them in `reduce`.
    """

    stateful = ("_weights", "_optimizer")

    def __init__(
        self,
        settings: StepSettings,
        worker: Worker,
        mesh: WorkerMesh,
        parameters: Sequence[LocalParameter],
        replicas: dist.ProcessGroup | None,
        precision: Precision,
        distributed: bool,
        all_reduce_gradients: bool = False,
        overlap: OverlappedSum | None = None,
    ) -> None:
        self._overlap = overlap
        self._all_reduce_gradients = all_reduce_gradients
        self._parameters = parameters
        self.data_groups = [] if replicas is None else [replicas]
        experts = [parameter for parameter in parameters if parameter.expert_replicas is not None]
        others = [parameter for parameter in parameters if parameter.expert_replicas is None]
        kinds = [members for members in (experts, others) if members]
        self._buckets = [_Bucket(members, members[0].expert_replicas or replicas, distributed) for members in kinds]
        tensors = nn.ParameterList(parameter.tensor for parameter in parameters)
        lengths = [bucket.length for bucket in self._buckets]
        with worker.clock.paused():
            self._weights = torch.cat([part for bucket in self._buckets for part in bucket.padded_weights()])
            master_dtype, gradient_dtype = precision.dtypes(self._weights.dtype)
            self._gradient = torch.zeros_like(self._weights, dtype=gradient_dtype)
            parts = zip(self._buckets, self._weights.split(lengths), self._gradient.split(lengths), strict=True)
            for bucket, bucket_weights, gradient in parts:
                bucket.move_into_(bucket_weights, gradient, master_dtype)
            self._gradients = [tensor.grad for tensor in tensors]
            self._unused = UnusedParameters(tensors) if worker.sees_values and not settings.optimizer.is_plain else None
            if overlap:
                overlap.bind(self._gradient, self._mark_unused)
            # Bring the buckets' (parameter, master weights, master gradient) back into the order of `parameters`.
            by_name = {triple[0].name: triple for bucket in self._buckets for triple in bucket.held()}
            triples = [by_name[parameter.name] for parameter in parameters]
            updated, weights, self._master_gradients = map(list, zip(*triples, strict=True))
        last = self._buckets[-1]
        flat = None if len(self._buckets) > 1 else (last.master, last.master_gradient, last.master_layout)
        shards = replicas if experts else last.shards
        self._optimizer = SplitOptimizer(settings, worker, mesh, updated, weights, flat, shards)

    @override
    def reduce(self, sum_partial: Callable[[], None]) -> Gradients:
        marked = self._overlap.marked if self._overlap else self._mark_unused()  # the names of unused parameters
        sum_partial()
        # sum tied gradients before the stages cut them into different shards
        self._optimizer.sum_tied_(self._gradients)
        for bucket in self._buckets:
            bucket.sum_gradients_(self._all_reduce_gradients, is_summed=self._overlap is not None)
            for group in self.data_groups:  # the experts' gradients also cover the batches of all these ranks
                bucket.master_gradient /= group.size()
        return self._master_gradients, marked

    def _mark_unused(self) -> list[str]:
        unused_indices = self._unused.mark() if self._unused else []  # a `ParameterList` names its tensors by index
        return [self._parameters[int(index)].name for index in unused_indices]

    @override
    def zero_grad(self) -> None:
        self._gradient.zero_()
        if self._overlap:
            self._overlap.reset()
        if self._unused:
            self._unused.reset()

    @override
    def flat(self) -> torch.Tensor:
        if len(self._buckets) > 1:
            return torch.cat([parameter.tensor.detach().flatten() for parameter in self._parameters])
        return self._weights[: self._buckets[0].layout[-1].stop]

    @override
    def named(self) -> NamedState:
        return self._optimizer.named([(parameter, parameter.tensor) for parameter in self._parameters])

    @override
    def _publish(self) -> None:
        for bucket in self._buckets:
            bucket.publish_()


class _Bucket:
    """A range of the flat vectors with the parameters that have the same replicas.

    Attributes:
        length: the number of elements in the range, which is padded so that all shards are equal.
        master, master_gradient: the optimizer's flat weights and flat gradient.
        layout, master_layout: where each parameter lies in the range, and in the optimizer's vectors.
    """

    def __init__(
        self, parameters: Sequence[LocalParameter], replicas: dist.ProcessGroup | None, distributed: bool
    ) -> None:
        self._parameters = parameters
        self._replicas = replicas if replicas and replicas.size() > 1 else None
        self.shards = self._replicas if distributed else None  # the ranks that shard the optimizer, if any
        self.layout = slots_of(parameters)
        rank = 0 if self.shards is None else self.shards.rank()
        size = 1 if self.shards is None else self.shards.size()
        length = (self.layout[-1].stop + size - 1) // size
        self._own = slice(rank * length, (rank + 1) * length)  # this rank's shard of the range
        self.length = size * length
        self.master_layout = [
            slot._replace(start=self._clamp_to_shard(slot.start), stop=self._clamp_to_shard(slot.stop))
            for slot in self.layout
        ]

    def padded_weights(self) -> list[torch.Tensor]:
        """Return the flat values of the bucket's parameters, followed by its padding."""
        parts = [parameter.tensor.detach().flatten() for parameter in self._parameters]
        return [*parts, parts[0].new_zeros(self.length - self.layout[-1].stop)]

    def move_into_(self, weights: torch.Tensor, gradient: torch.Tensor, master_dtype: torch.dtype) -> None:
        """Make the parameters and their gradients views into these vectors."""
        self._weights = weights
        self._gradient = gradient
        tensors = nn.ParameterList(parameter.tensor for parameter in self._parameters)
        for tensor in tensors:
            tensor.grad_dtype = None  # so that autograd adds to a gradient of another dtype
        flatten_(tensors, weights, gradient, self.layout, guard=False)
        self.master = weights[self._own].to(master_dtype)
        self.master_gradient = gradient[self._own].to(master_dtype)

    def held(self) -> Iterator[tuple[LocalParameter, torch.Tensor, torch.Tensor]]:
        """Yield each parameter as the optimizer has it, with its master weights and their gradient."""
        for parameter, whole, slot in zip(self._parameters, self.layout, self.master_layout, strict=True):
            weights = self.master[slot.start : slot.stop]
            gradient = self.master_gradient[slot.start : slot.stop]
            if self.shards is None:
                yield parameter, weights.view(parameter.tensor.shape), gradient.view(parameter.tensor.shape)
                continue
            start = self._own.start + slot.start - whole.start if slot.start < slot.stop else 0  # in the parameter
            shard = FlatShard(self.shards, parameter.tensor.shape, slice(start, start + slot.stop - slot.start))
            yield replace(parameter, shards=[*parameter.shards, shard]), weights, gradient

    def sum_gradients_(self, as_a_whole: bool, is_summed: bool) -> None:
        """Sum the replicas' gradients into `master_gradient`, unless `is_summed`. `as_a_whole` forces an all-reduce."""
        gradient = self._gradient[self._own]
        if self.shards is not None and not as_a_whole:
            dist.reduce_scatter_single(gradient, self._gradient, group=self.shards)
        elif self._replicas is not None and not is_summed:
            dist.all_reduce(self._gradient, group=self._replicas)
        if gradient.dtype != self.master_gradient.dtype:
            self.master_gradient.copy_(gradient)

    def publish_(self) -> None:
        """Copy the updated weights from all replicas' optimizers into the model."""
        weights = self._weights[self._own]
        if weights.dtype != self.master.dtype:
            weights.copy_(self.master)
        if self.shards is not None:
            dist.all_gather_single(self._weights, weights, self.shards)

    def _clamp_to_shard(self, index: int) -> int:
        return min(max(index, self._own.start), self._own.stop) - self._own.start
