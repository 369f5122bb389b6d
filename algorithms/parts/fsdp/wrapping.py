"""Applies torch's FSDP2 (`fully_shard`) to the blocks of any module, and then to its root."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain
from typing import Any, override

import torch
import torch.distributed as dist
from torch import nn
from torch.autograd.function import FunctionCtx
from torch.distributed.device_mesh import DeviceMesh
from torch.distributed.fsdp import MixedPrecisionPolicy, fully_shard
from torch.distributed.tensor import Shard

from algorithms.parts.fsdp.blocks import find_untied_blocks
from algorithms.parts.split_models.trace import tensors_in
from algorithms.parts.step.gradient import Loss
from algorithms.parts.worker_mesh import mesh_of
from harness.environment import torch_private
from harness.environment.torch_private import FSDPMeshInfo, ShardPlacementResult, tree_map_only
from harness.problems.batch import Samples
from harness.problems.experts.modules import experts_in


class LossRoot(nn.Module):
    """The FSDP root module. It wraps the whole loss, so that the loss may read parameters and call submodules."""

    def __init__(self, model: nn.Module, loss: Loss) -> None:
        super().__init__()
        self.model = model
        self._loss = loss

    def loss(self, batch: Samples) -> torch.Tensor:
        """Return the loss of a batch. The batch is hidden from FSDP, which would search it for tensors."""
        return self(partial(self._loss, batch))

    def forward(self, compute: Callable[[], torch.Tensor]) -> torch.Tensor:
        """Compute the loss between FSDP's hooks."""
        return compute()


@dataclass(frozen=True)
class Sharding:
    """How modules are sharded.

    Args:
        reshard: whether a block is freed after its forward pass.
        paths_differ: whether ranks may use different parameters of a block.
        shard_frozen: whether frozen parameters are sharded too. Scalars never are: FSDP refuses them.
        master_dtype: the dtype to which the shards of trainable parameters are converted; None to keep their dtype.
        expert_mesh: the ranks that shard each expert under expert parallelism; `mesh` itself if they are the same
            ranks.
        prefetch: the number of blocks that are gathered ahead of the running one; 0 for torch's default.
        min_block_parameters: blocks with fewer parameters are gathered with the root.
    """

    mesh: DeviceMesh
    reshard: bool
    paths_differ: bool
    shard_frozen: bool
    policy: MixedPrecisionPolicy = field(default_factory=MixedPrecisionPolicy)
    master_dtype: torch.dtype | None = None
    expert_mesh: DeviceMesh | None = None
    prefetch: int = 0
    min_block_parameters: int = 0

    def with_experts_on(self, replicas: dist.ProcessGroup) -> Sharding:
        """Return a copy whose experts are sharded among `replicas`, the workers that hold the same experts."""
        is_same = replicas is self.mesh.get_group()
        expert_mesh = self.mesh if is_same else mesh_of(replicas, torch.device(self.mesh.device_type))
        return replace(self, expert_mesh=expert_mesh)

    def apply_(self, root: nn.Module, blocks: Sequence[nn.Module]) -> list[nn.Module]:
        """Shard a module in place, and return the blocks that are gathered separately from the root."""
        replicated = {parameter for parameter in root.parameters() if not self._is_sharded(parameter)}
        self._prepare_(root, replicated)
        sharded = [block for block in find_untied_blocks(blocks, root) if not replicated.issuperset(block.parameters())]
        sharded = [block for block in sharded if sum(map(torch.numel, block.parameters())) >= self.min_block_parameters]
        for module in [*sharded, root]:
            module.register_forward_hook(_anchor_outputs if self.paths_differ else _copy_views, with_kwargs=True)
            reshards = self.reshard and module is not root
            options: dict[str, Any] = {"reshard_after_forward": reshards, "mp_policy": self.policy}
            experts = experts_in(module)
            if self.expert_mesh is not None and experts:
                options["shard_placement_fn"] = self._place_experts(list(experts.values()), self.expert_mesh).get
            wrapped = fully_shard(module, mesh=self.mesh, ignored_params=replicated or None, **options)
            wrapped.set_force_sum_reduction_for_comms(True)  # gloo has no `ReduceOp.AVG`
            if self.paths_differ:
                wrapped.set_reduce_scatter_unused_params(True, recurse=False)
        if self.prefetch:
            self._prefetch_blocks_(sharded)
        return sharded

    def _is_sharded(self, parameter: nn.Parameter) -> bool:
        return parameter.ndim > 0 and (parameter.requires_grad or self.shard_frozen)

    def _prefetch_blocks_(self, blocks: Sequence[Any]) -> None:
        """Let each block prefetch the next ones, in the forward and the backward pass, by asynchronous all-gathers."""
        torch_private.require("FSDP")
        for index, block in enumerate(blocks):
            block.set_modules_to_forward_prefetch(blocks[index + 1 : index + 1 + self.prefetch])
            block.set_modules_to_backward_prefetch(blocks[max(index - self.prefetch, 0) : index][::-1])
            block._set_unshard_async_op(True)

    def _place_experts(self, experts: Sequence[nn.Module], mesh: DeviceMesh) -> dict[nn.Parameter, Any]:
        """Return how experts' weights are sharded: by expert, or else, if that would be uneven, within each expert."""
        placements = dict[nn.Parameter, Any]()
        ranks = mesh.size()
        own_mesh = FSDPMeshInfo(mesh, shard_mesh_dim=0)
        for weight in chain.from_iterable(module.parameters() for module in experts):
            shard = Shard(1 if len(weight) % ranks > 0 and weight.shape[1] % ranks == 0 else 0)
            placements[weight] = shard if mesh is self.mesh else ShardPlacementResult(shard, own_mesh)
        return placements

    def _prepare_(self, root: nn.Module, replicated: set[nn.Parameter]) -> None:
        """Give parameters the layout and the dtypes that FSDP needs. It will ignore the `replicated` ones."""
        for parameter in root.parameters():
            if not parameter.is_contiguous():
                parameter.data = parameter.data.contiguous()
            if self.master_dtype and parameter.requires_grad and parameter not in replicated:
                parameter.data = _cast(self.master_dtype, parameter.data)
            is_frozen_copy = parameter in replicated and not parameter.requires_grad  # FSDP will not cast it
            if self.policy.param_dtype and not self.master_dtype and is_frozen_copy:
                parameter.data = _cast(self.policy.param_dtype, parameter.data)
        for module in root.modules():
            if isinstance(module, nn.Embedding | nn.EmbeddingBag):
                module.sparse = False  # a reduce-scatter needs dense gradients


def cast_around_(model: nn.Module, inside: torch.dtype, outside: torch.dtype) -> None:
    """Cast a model's floating-point inputs to the dtype in which it computes, and its outputs back."""
    model.register_forward_pre_hook(lambda _, args, kwargs: _cast(inside, (args, kwargs)), with_kwargs=True)
    cast_outputs_(model, outside)


def cast_outputs_(model: nn.Module, dtype: torch.dtype) -> None:
    """Cast a model's floating-point outputs."""
    model.register_forward_hook(lambda _, args, outputs: _cast(dtype, outputs))


def _cast(dtype: torch.dtype, tree: Any) -> Any:
    return tree_map_only(torch.Tensor, lambda tensor: tensor.to(dtype) if tensor.is_floating_point() else tensor, tree)


def _copy_views(module: nn.Module, args: Any, kwargs: Any, outputs: Any) -> Any:
    """Copy outputs that are views: an in-place operator on a view drops FSDP's backward hook."""
    if isinstance(outputs, torch.Tensor):
        return outputs.clone() if outputs._is_view() else outputs
    return tree_map_only(torch.Tensor, partial(_copy_views, module, args, kwargs), outputs)


def _anchor_outputs(module: nn.Module, args: Any, kwargs: Any, outputs: Any) -> Any:
    """Link a block's outputs to its inputs, so that a rank which skips the block's work joins its collectives."""
    inputs = [tensor for tensor in tensors_in((args, kwargs)) if tensor.requires_grad]
    for tensor in inputs:
        # Such a node is FSDP's own. It must not fill in zero gradients, which would count as a use of earlier blocks.
        if isinstance(tensor.grad_fn, FunctionCtx):
            tensor.grad_fn.set_materialize_grads(False)

    def anchor_output(output: torch.Tensor) -> torch.Tensor:
        anchors = inputs or [torch.empty(0, requires_grad=True)]
        return _Anchor.apply(output, *anchors) if output.is_floating_point() else output

    return tree_map_only(torch.Tensor, anchor_output, outputs)


class _Anchor(torch.autograd.Function):
    """Copies a tensor, and makes the backward pass visit the anchors without giving them a gradient."""

    @staticmethod
    @override
    def forward(ctx: Any, output: torch.Tensor, *anchors: torch.Tensor) -> torch.Tensor:
        ctx.set_materialize_grads(False)
        return output.clone()

    @staticmethod
    @override
    def backward(ctx: Any, gradient: torch.Tensor | None) -> tuple[torch.Tensor | None, ...]:
        return gradient, *(None for _ in ctx.needs_input_grad[1:])
