"""Shards the activations of successive layers along the sequence, in an `nn.Sequential` or a Hugging Face decoder.

A decoder's own `forward` takes positions and masks from the shape of the embeddings, so these stay whole, and its first
block cuts them. Its attention takes the length of the sequence from its input, before the column-parallel layers have
gathered the input. Attention therefore gets a stand-in with the unsharded shape, which its children swap for the real
shard.
"""

from collections.abc import Callable, Collection
from functools import partial

import torch
from torch import nn

from algorithms.parts.tensor_parallel.activations import TensorGroup
from harness.problems.structure.decoders import decoder_names
from harness.problems.structure.tensor_styles import is_attention

_SHARD = "shard_of_positions"  # the attribute in which a stand-in holds the real shard


def cut_and_join_(model: nn.Module, inside: Collection[str], group: TensorGroup) -> bool:
    """Shard the sequence before the layers `inside`, and gather it after them. Return True if it ends sharded."""
    decoder = decoder_names(model)
    is_sharded = False
    for name in decoder.in_order if decoder else dict(model.named_children()):
        layer = model.get_submodule(name)
        if name in inside and not is_sharded and not isinstance(layer, nn.Embedding):  # an embedding shards by itself
            _change_input_(layer, group.cut_positions)
        elif is_sharded and name not in inside:
            _change_input_(layer, group.join_positions)
        is_sharded = name in inside
        if decoder and is_sharded:
            for attention in filter(is_attention, layer.children()):
                _change_input_(attention, partial(_make_stand_in, group.size))
                for child in attention.children():
                    _change_input_(child, _unwrap_stand_in)
    return is_sharded


def _change_input_(module: nn.Module, change: Callable[[torch.Tensor], torch.Tensor]) -> None:
    module.register_forward_pre_hook(partial(_change_first_argument, change), with_kwargs=True)


def _change_first_argument(change: Callable, _: nn.Module, args: tuple, kwargs: dict) -> tuple[tuple, dict]:
    if args:
        return (change(args[0]), *args[1:]), kwargs
    if "hidden_states" in kwargs:
        return args, {**kwargs, "hidden_states": change(kwargs["hidden_states"])}
    return args, kwargs


def _make_stand_in(ranks: int, shard: torch.Tensor) -> torch.Tensor:
    """Return a stand-in that takes no memory. It is filled with NaN, so that any use of its values shows."""
    whole = shard.new_full((), torch.nan).expand(len(shard), ranks * shard.shape[1], *shard.shape[2:])
    setattr(whole, _SHARD, shard)
    return whole


def _unwrap_stand_in(tensor: torch.Tensor) -> torch.Tensor:
    return getattr(tensor, _SHARD, tensor)
