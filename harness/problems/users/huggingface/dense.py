"""Checks that a Hugging Face decoder's cost follows from its shapes, as a prediction needs, and counts its flops."""

import re
from itertools import cycle
from typing import Any

from torch import nn

from harness.errors import UserError
from harness.problems.experts.modules import experts_in
from harness.problems.structure.decoders import list_layer_configs
from harness.problems.users.huggingface.fused_attention import FUSED

_RECURRENT = "Mamba|DeltaNet|(Linear|Lightning)Attention|Rwkv|Rglru|LSTM"  # matched against modules' class names
_ROUTED = "Experts|MoE$|Moe$|Mo[eE]Block|Router"  # likewise, for mixtures of experts
# The names that families of models use in their configurations for the number of experts per token.
_CHOICES = ("num_experts_per_tok", "top_k_experts", "moe_topk", "moe_k", "num_experts_per_token", "top_k")


def check_dense(model: nn.Module, name: str) -> None:
    """Refuse a model whose step cannot be predicted from its shapes."""
    unpriced = {_RECURRENT: "recurrent layers, whose kernels have no cost model"}  # class name pattern -> complaint
    if not experts_in(model):  # it finds the experts that can be predicted, so any others are known only by class name
        unpriced[_ROUTED] = "experts with code of their own, whose tokens cannot be routed evenly"
    for class_name in dict.fromkeys(type(module).__name__ for module in model.modules()):
        for pattern, description in unpriced.items():
            if re.search(pattern, class_name):
                fix = "train it with problem.fake=false, or predict a transformer of similar sizes"
                raise UserError(f"problem.model={name} has {description} ({class_name}): {fix}")


def flops_per_token(model: nn.Module, config: Any, context: int) -> float:
    """Return the flops of a forward and a backward pass (Chowdhery et al., arXiv:2204.02311, appendix B).

    A weight in a matmul costs 6 flops per token, or 4 if it is frozen. Of routed experts only the chosen ones count.
    Attention counts in full, although half of it is masked, unless a fused kernel skips all but a window.
    """
    matrices: list[tuple[Any, float]] = []  # each weight, and the fraction of the tokens that go through it
    for module in model.modules():
        if type(module).__name__ == "Conv1D" or isinstance(module, nn.Linear) or _is_router(module):  # GPT-2's Conv1D
            matrices.append((module.weight, 1.0))
    for name, experts in experts_in(model).items():
        layer = model.get_submodule(name.rpartition(".")[0])  # the parent of the experts
        share = _count_chosen_experts(layer, config) / experts.num_experts
        matrices += [(weight, share) for weight in experts.parameters() if weight.dim() == 3]  # one matrix per expert
    matmul_flops = sum((6 if weight.requires_grad else 4) * weight.numel() * share for weight, share in matrices)
    return float(_count_attention_flops(config, context) + matmul_flops)


def _is_router(module: Any) -> bool:
    return hasattr(module, "top_k") and getattr(module._parameters.get("weight"), "ndim", 0) == 2


def _count_chosen_experts(layer: nn.Module, config: Any) -> int:
    """Return the number of experts that a token goes through in a layer."""
    candidates = [getattr(module, "top_k", None) for module in layer.modules()]
    candidates += [getattr(config, key, None) for key in _CHOICES]
    return next(count for count in candidates if isinstance(count, int))


def _sum_head_sizes(config: Any) -> int:
    """Return the head size of a key plus the head size of a value. They differ in DeepSeek's latent attention."""
    if getattr(config, "qk_nope_head_dim", None):
        return config.qk_nope_head_dim + config.qk_rope_head_dim + config.v_head_dim
    key_size = getattr(config, "head_dim", None) or config.hidden_size // config.num_attention_heads
    return key_size + (getattr(config, "v_head_dim", None) or key_size)


def _count_attention_flops(config: Any, context: int) -> int:
    """Return the flops of one query's scores and of its sum of values, in both passes of all layers."""
    # Without `layer_types`, each layer slides if its configuration has a window. One configuration may serve them all.
    kinds = getattr(config, "layer_types", None) or ["sliding_attention"] * config.num_hidden_layers
    flops = 0
    for kind, layer in zip(kinds[: config.num_hidden_layers], cycle(list_layer_configs(config))):
        skips_keys = kind == "sliding_attention" and config._attn_implementation == FUSED
        window = getattr(layer, "sliding_window", None) if skips_keys else None
        flops += 6 * layer.num_attention_heads * _sum_head_sizes(layer) * min(context, window or context)
    return flops
