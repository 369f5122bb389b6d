"""Lets FSDP2 all-gather weights in float8, which halves their bytes (torchao's `enable_fsdp_float8_all_gather`).

Before each step one all-reduce finds the largest magnitude of every weight. Each rank then casts its shards with the
common scales, so a gathered parameter is float8, and its layer uses it without another cast. Gradients keep their
dtype.

This needs tensorwise scales, and workers that all use the same parameters. It leaves out the weights of experts, tied
weights, and weights whose rows the workers do not divide evenly.
"""

from collections.abc import Sequence
from functools import partial
from itertools import chain
from math import inf
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.distributed.fsdp import FSDPModule

from algorithms.parts.float8.linear import Float8Weight
from algorithms.parts.float8.recipes import E4M3, ScalingRecipe
from harness.environment import torch_private


class Float8Shards:
    """The weights that FSDP has cut into equal shards, and all-gathers in float8.

    Args:
        root: a module that contains all sharded ones. No pass has run yet.
    """

    def __init__(self, root: nn.Module, weights: Sequence[Float8Weight], recipe: ScalingRecipe) -> None:
        torch_private.require("FSDP in float8")
        self._recipe = recipe
        self._shards = list[_Shard]()
        by_parameter = {id(weight.parameter): weight for weight in weights}
        for module in [child for child in root.modules() if isinstance(child, FSDPModule)]:
            groups = module._get_fsdp_state()._fsdp_param_groups
            for state in chain.from_iterable(group.fsdp_params for group in groups):  # FSDP's record of a parameter
                sharded: Any = state.sharded_param
                weight = by_parameter.get(id(sharded))
                mesh = sharded.device_mesh
                num_shards = mesh.size(-1)
                # A stack of experts has three dimensions, and stays in its dtype, as does a matrix with unequal shards.
                if weight and sharded.dim() == 2 and num_shards > 1 and len(sharded) % num_shards == 0:
                    self._group = mesh.get_all_groups()[-1]  # FSDP shards along the last dimension of its mesh
                    shard = _Shard(weight, sharded._local_tensor)
                    self._shards.append(shard)
                    state._init_extensions()  # FSDP now finds the two hooks that `_Shard` has put on the local tensor
                    module.register_forward_pre_hook(partial(shard.allow_gradient, state))

    def agree_on_scales(self) -> None:
        """Compute the scales of the current weights, which all ranks share."""
        if not self._shards:
            return
        # The infinity norm of each shard is its largest magnitude. The all-reduce makes it that of the whole weight.
        largest = torch.stack(torch._foreach_norm([shard.values for shard in self._shards], inf)).double()
        dist.all_reduce(largest, dist.ReduceOp.MAX, group=self._group)
        factors = self._recipe.factors(largest, E4M3).view(-1, 1, 1)
        for shard, factor in zip(self._shards, factors, strict=True):
            shard.factor = factor
            shard.weight.scale = factor.reciprocal()


class _Shard:
    """A rank's shard of a weight. FSDP calls two hooks on the shard's tensor, before and after each all-gather."""

    factor: Tensor  # multiplies the values before the cast; `agree_on_scales` sets it before each step

    def __init__(self, weight: Float8Weight, local: Any) -> None:
        self.weight = weight
        self.values = local.detach()
        local.fsdp_pre_all_gather = self._cast_before_gather
        local.fsdp_post_all_gather = self._view_after_gather

    def allow_gradient(self, state: Any, *_: Any) -> None:
        """Let the gathered parameter's gradient have the dtype in which the model computes, and not its own float8."""
        parameter = self.weight.parameter
        if parameter.grad_dtype == E4M3:
            parameter.grad_dtype = state.param_dtype or state.orig_dtype

    def _cast_before_gather(self, _: Any) -> tuple[tuple[Tensor], None]:
        """Return what FSDP is to all-gather: the shard in float8, and no metadata."""
        data = self.weight.recipe.cast_by(self.values, self.factor, E4M3).data
        return (data.view(torch.uint8),), None  # gloo does not support float8

    def _view_after_gather(
        self, gathered: tuple[Tensor], *_: Any, out: Tensor | None = None
    ) -> tuple[Tensor, tuple] | None:
        """Return the gathered weight in float8, and no inner tensors. FSDP passes `out` from the second time on."""
        return (gathered[0].view(E4M3), ()) if out is None else None  # `out` views the storage that was just filled
