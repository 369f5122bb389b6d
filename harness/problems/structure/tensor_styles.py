"""The styles of a tensor plan, and the plans of Hugging Face's models (docs/guides/splitting.md).

    column            shards the output features of an `nn.Linear`. If no `row` follows, they are gathered.
    column_qkv        does so for query, key and value in one matrix, each by itself. They are thirds of it, unless a
                      Hugging Face model has fewer key heads.
    column_gate_up    does so for the two halves of a gated feed-forward layer.
    row               shards the input features of an `nn.Linear`, or the vocabulary of an `nn.Embedding`, and
                      all-reduces the outputs.
    partial           marks a replicated module between a `column` and a `row`, such as a norm of each head. Its
                      gradient is all-reduced.
    latent            marks a replicated `nn.Linear` whose output all ranks' heads use, as in DeepSeek's attention.
    column_of_latent  is the `column` after it, which then needs no collective.
    sequence          marks a norm in a layer of an `nn.Sequential`, or a block or the final norm of a decoder. Sequence
                      parallelism shards that layer's activations along dimension 1. Outside of a `column` and its
                      `row` the layer must treat each position by itself, which is not checked.

GPT-2, Phi-3 and models whose `base_model_tp_plan` is like Llama's or Qwen3's need no plan. Their attention and
feed-forward layers are split, with any LoRA adapters. `problem=huggingface` without `own_loss` also splits the
vocabulary, unless the embedding or the output layer has adapters, and allows sequence parallelism.

Gemma's and Cohere's norms sum the gradients of their weights in float32, so splits of such a float64 model agree only
up to float32's rounding.
"""

import math
from collections.abc import Mapping
from fnmatch import fnmatchcase
from typing import Any

from torch import nn

from harness.problems.experts.modules import are_experts, experts_in
from harness.problems.structure.decoders import decoder_names, list_layer_values

STYLES = "column", "column_qkv", "column_gate_up", "row", "partial", "sequence", "latent", "column_of_latent"
COLUMN, COLUMN_QKV, COLUMN_GATE_UP, ROW, PARTIAL, SEQUENCE, LATENT, COLUMN_OF_LATENT = STYLES

# Our styles, by their names in the plans of transformers.
_OF_TRANSFORMERS = {"colwise": COLUMN, "rowwise": ROW, "replicated_with_grad_allreduce": PARTIAL}
_GPT2 = {"h.*.attn.c_attn": COLUMN_QKV, "h.*.attn.c_proj": ROW, "h.*.mlp.c_fc": COLUMN, "h.*.mlp.c_proj": ROW}
_GATE_UP = {"layers.*.mlp.gate_up_proj": COLUMN_GATE_UP, "layers.*.mlp.down_proj": ROW}
_PHI3 = {"layers.*.self_attn.qkv_proj": COLUMN_QKV, "layers.*.self_attn.o_proj": ROW} | _GATE_UP
_MLA = {"kv_a_proj_with_mqa": LATENT, "kv_a_layernorm": PARTIAL, "kv_b_proj": COLUMN_OF_LATENT}  # DeepSeek's attention
# Transformers' own plans for these models gather the fused matrices.
_FUSED = {"gpt2": _GPT2, "phi3": _PHI3, "glm": _GATE_UP, "glm4": _GATE_UP}


def matching(names: Mapping[str, Any], pattern: str) -> list[str]:
    """Return the module names that a key of a plan matches. `*` does not match a dot.

    >>> matching(dict.fromkeys(["blocks.0.up", "blocks.0.inner.up"]), "blocks.*.up")
    ['blocks.0.up']
    """
    if pattern in names:
        return [pattern]
    return [name for name in names if fnmatchcase(name, pattern) and name.count(".") == pattern.count(".")]


def transformers_plan(model: nn.Module) -> dict[str, str]:
    """Return the plan for the blocks of a Hugging Face model; empty if it has none, or needs styles that we lack."""
    name, base = _find_base_model(model)
    if base is None:
        return {}
    model_plan = base.config.base_model_tp_plan or {}
    plan = {key: _OF_TRANSFORMERS.get(style, "") for key, style in model_plan.items() if "*" in key}  # only the blocks
    plan |= _FUSED.get(base.config.model_type, {})
    if model_plan.get("layers.*.self_attn.kv_a_proj_with_mqa") == "mla_kv_a_proj":
        plan |= {f"layers.*.self_attn.{key}": style for key, style in _MLA.items()}
    modules = dict(base.named_modules())
    present = {f"{name}.{key}".lstrip("."): style for key, style in plan.items() if matching(modules, key)}
    return present if all(plan.values()) else {}  # "" stands for a style that we lack


def decoder_plan(model: nn.Module) -> dict[str, str]:
    """Return `transformers_plan`, plus a split vocabulary and, where the blocks allow it, sequence parallelism."""
    plan = transformers_plan(model)
    names = decoder_names(model)
    if not plan or names is None:
        return plan
    modules = dict(model.named_modules())
    styles = {name: style for key, style in plan.items() for name in matching(modules, key)}
    splits_vocabulary = is_embedding(modules[names.embedding]) and type(modules[names.head]) is nn.Linear
    if splits_vocabulary:
        plan |= {names.embedding: ROW, names.head: COLUMN}
    if all(_allows_sequence_parallelism(name, modules[name], styles) for name in names.blocks):
        # GPT-2 reshapes the final norm's output to the shape of the input ids.
        is_reshaped = names.norm.endswith("ln_f")
        moe_prefixes = tuple(f"{name.rpartition('.')[0]}." for name in experts_in(model))  # the layers with experts
        for key in list(plan):
            if all(name.startswith(moe_prefixes) for name in matching(modules, key)):  # shared experts are not split
                del plan[key]
        plan |= dict.fromkeys(names.blocks, SEQUENCE)
        if splits_vocabulary and not is_reshaped:
            plan[names.norm] = SEQUENCE
    return plan


def is_embedding(module: Any) -> bool:
    """Return whether a module is a per-token lookup: an `nn.Embedding`, or Gemma's embedding, which also scales."""
    is_scaled = type(module).__name__.endswith("ScaledWordEmbedding") and "embed_scale" in module._buffers
    is_lookup = (is_scaled and _is_of_transformers(module)) or type(module).forward is nn.Embedding.forward
    return is_lookup and not module.scale_grad_by_freq


def is_attention(module: nn.Module) -> bool:
    """Return whether a child of a Hugging Face block is its attention."""
    return "Attention" in type(module).__name__


def _allows_sequence_parallelism(name: str, block: nn.Module, styles: Mapping[str, str]) -> bool:
    """Return whether a block is known to mix positions only between a column-parallel and a row-parallel layer."""

    def is_safe(path: str, child: nn.Module) -> bool:
        layers = [f"{path}.{key}" for key, layer in child.named_children() if _has_weights(layer)]
        if any(map(are_experts, child.children())):  # the router and any shared expert treat each token independently
            return _is_of_transformers(child)
        before_column = (".q_a_proj", ".q_a_layernorm")  # these compress each position's query
        are_all_planned = all(layer in styles or layer.endswith(before_column) for layer in layers)
        is_split = ROW in map(styles.get, layers) and are_all_planned
        if is_split and (is_attention(child) or type(child).__name__.endswith("MLP")):
            return not _has_weights(child, recurse=False)  # the plan would not cover weights outside of its layers
        return "Norm" in type(child).__name__ or not _has_weights(child)

    is_plain = _is_of_transformers(block) and not _has_weights(block, recurse=False)
    return is_plain and all(is_safe(f"{name}.{key}", child) for key, child in block.named_children())


def _has_weights(module: nn.Module, recurse: bool = True) -> bool:
    return next(module.parameters(recurse), None) is not None


def _is_of_transformers(module: nn.Module) -> bool:
    return type(module).__module__.startswith("transformers.")


def transformers_heads(model: nn.Module) -> dict[str, int]:
    """Return the numbers of attention heads of a Hugging Face model; empty for other models."""
    config = getattr(_find_base_model(model)[1], "config", None)
    keys = "num_attention_heads", "num_key_value_heads"
    # The degree of tensor parallelism must divide the numbers of all layers.
    counts = {key: math.gcd(*list_layer_values(config, key)) for key in keys}
    return {f"the model's {key}": count for key, count in counts.items() if count}


def _find_base_model(model: nn.Module) -> tuple[str, Any]:
    """Return the name and the module of a Hugging Face model's body, which has no head; ("", None) if there is none."""
    names = decoder_names(model)
    if names and hasattr(base := model.get_submodule(names.base), "config"):
        return names.base, base
    bases = ((name, module) for name, module in model.named_modules() if getattr(module, "base_model", None) is module)
    return next(bases, ("", None))
