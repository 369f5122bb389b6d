"""The forward passes of split modules (Shoeybi et al., arXiv:1909.08053, section 3).

    column  y_t = f(x) A_t         the weight's output features are sharded, and so is y
    row     z = g(sum_t y_t B_t)   its input features are sharded, as y is; the results are summed

f and g are `enter` and `leave` of activations.py. These functions replace a module's `forward`, so that the module
keeps its name, hooks and ties. Torch's own styles compute on DTensors, which costs host time, and their collectives are
never called for fake tensors. These functions compute on local tensors.
"""

import torch
from torch import nn
from torch.nn.functional import embedding

from algorithms.parts.tensor_parallel.activations import TensorGroup


def column_parallel_linear(module: nn.Linear, group: TensorGroup, transposed: bool, x: torch.Tensor) -> torch.Tensor:
    """Return this rank's output features. `transposed` is true if the weight has shape (inputs, outputs)."""
    if group.sequence_parallel and x.dim() == 2:  # a flat list of tokens, as a shared expert may get
        return column_parallel_linear(module, group, transposed, x[None])[0]
    return group.column(x, module.weight.T if transposed else module.weight, module.bias)


def row_parallel_linear(module: nn.Linear, group: TensorGroup, transposed: bool, x: torch.Tensor) -> torch.Tensor:
    """Return all output features, given this rank's input features."""
    if group.sequence_parallel and x.dim() == 2:
        return row_parallel_linear(module, group, transposed, x[None])[0]
    y = group.row(x, module.weight.T if transposed else module.weight)
    # The bias must not promote the result out of autocast's dtype.
    return y if module.bias is None else y + module.bias.to(y.dtype)


def vocab_parallel_embedding(module: nn.Embedding, group: TensorGroup, tokens: torch.Tensor) -> torch.Tensor:
    """Look up the tokens whose rows this rank has, take zeros for the others, and sum over ranks."""
    rows = len(module.weight)
    padding = module.padding_idx
    first = (module.num_embeddings + group.size - 1) // group.size * group.rank  # the first token of this rank
    local_tokens = tokens - first
    elsewhere = (local_tokens < 0) | (local_tokens >= rows)
    padding = padding - first if padding is not None and 0 <= padding - first < rows else None
    vectors = embedding(local_tokens.masked_fill(elsewhere, 0), module.weight, padding)
    vectors = group.leave(vectors.masked_fill(elsewhere[..., None], 0))
    if type(module).forward is nn.Embedding.forward:
        return vectors
    return vectors * module.get_buffer("embed_scale").to(module.weight.dtype)  # Gemma scales its embeddings
