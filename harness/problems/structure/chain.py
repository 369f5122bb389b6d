"""Presents a model as a chain of layers, each of which takes the output of the one before it.

An `nn.Sequential` is such a chain. A Hugging Face decoder of the Llama or GPT-2 kind is turned into a chain of its own
modules:

    embeddings -> block -> ... -> block -> final norm and head, with Gemma 2's cap of the logits

A decoder's blocks also take a causal mask and positions. These depend only on the sequence length, so they are recorded
once from the model's own `forward`, and stages send only hidden states.
"""

from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

import torch
from torch import nn

from harness.problems.structure.decoders import Rescaling, decoder_names

Arguments = tuple[tuple[Any, ...], dict[str, Any]]  # the positional and the keyword arguments of a call


class DecoderParts(NamedTuple):
    """The parts of a Hugging Face decoder."""

    embeddings: nn.Module
    blocks: nn.ModuleList
    head: nn.Module


class LearnedPositions(nn.Module):
    """GPT-2's first layer: the sum of token and position embeddings, with dropout."""

    def __init__(self, tokens: nn.Module, positions: nn.Module, dropout: nn.Module) -> None:
        super().__init__()
        self.tokens = tokens
        self.positions = positions
        self.dropout = dropout

    def forward(self, ids: torch.Tensor) -> torch.Tensor:
        """Map shape (batch, sequence) to (batch, sequence, width)."""
        positions = torch.arange(ids.shape[1], device=ids.device)[None]
        return self.dropout(self.tokens(ids) + self.positions(positions))


class DecoderBlock(nn.Module):
    """A decoder's block with all its arguments bound, except the hidden states."""

    def __init__(self, block: nn.Module, arguments: Arguments) -> None:
        super().__init__()
        self.block = block
        self._args, self._kwargs = arguments

    def forward(self, hidden: torch.Tensor) -> torch.Tensor:
        """Map shape (batch, sequence, width) to the same shape."""
        output = self.block(hidden, *self._args, **self._kwargs)
        return output[0] if isinstance(output, tuple) else output


def decoder_of(model: Any) -> DecoderParts | None:
    """Return the parts of a decoder of the Llama or GPT-2 kind, also inside peft's wrapper; None for other models."""
    model = model.get_base_model() if hasattr(model, "get_base_model") else model
    names = decoder_names(model)
    # the decoder may be only one part of the model, next to a vision tower
    if names is None or (base := model.get_submodule(names.base)) is not model.base_model:
        return None
    embeddings, *blocks, norm, head = map(model.get_submodule, names.in_order)
    if hasattr(base, "wpe") and hasattr(base, "drop"):  # GPT-2's position embeddings and dropout
        embeddings = LearnedPositions(embeddings, base.wpe, base.drop)
    rescaling = Rescaling(getattr(model, "config", None))
    last = nn.Sequential(norm, head)
    if not rescaling.is_identity:
        last.append(rescaling)
    return DecoderParts(embeddings, nn.ModuleList(blocks), last)


def is_chain(model: nn.Module) -> bool:
    """Return whether the model is a chain of layers: an `nn.Sequential`, or a decoder of a known kind."""
    return isinstance(model, nn.Sequential) or decoder_of(model) is not None


def list_layers(model: nn.Sequential, opened: Collection[str], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the names and layers of an `nn.Sequential`, with the layers of the `opened` containers in their places."""
    for key, layer in model._modules.items():  # named_children() would leave out a module that occurs twice
        if prefix + key in opened and isinstance(layer, nn.Sequential):
            yield from list_layers(layer, opened, f"{prefix}{key}.")
        else:
            yield prefix + key, layer


def chain_of(
    model: nn.Module, sample_shape: tuple[int, ...] | None = None, opened: Collection[str] = ()
) -> nn.Sequential:
    """Return the model as a chain of its own modules.

    Args:
        sample_shape: the shape of one sample's input; None if the chain is only inspected, and never called.
        opened: the names of nested `nn.Sequential`s whose layers become layers of the chain.
    """
    if isinstance(model, nn.Sequential):
        if not opened:
            return model
        return nn.Sequential(*[layer for _, layer in list_layers(model, opened)])
    decoder = decoder_of(model)
    assert decoder is not None
    arguments = {} if sample_shape is None else block_arguments(model, decoder.blocks, sample_shape)
    blocks = [DecoderBlock(block, arguments.get(block, ((), {}))) for block in decoder.blocks]
    return nn.Sequential(decoder.embeddings, *blocks, decoder.head)


class _Recorded(Exception):
    """An exception that ends a forward pass at the last block."""


def block_arguments(model: nn.Module, blocks: nn.ModuleList, shape: tuple[int, ...]) -> dict[nn.Module, Arguments]:
    """Record the arguments that the model passes to each block for one sample, without running the blocks."""
    arguments: dict[nn.Module, Arguments] = {}

    def record(block: nn.Module, hidden: torch.Tensor, *args: Any, **kwargs: Any) -> torch.Tensor:
        arguments[block] = args, kwargs
        if block is blocks[-1]:
            raise _Recorded
        return hidden

    modes = {module: module.training for module in model.modules()}
    instance_forwards = {block: vars(block)["forward"] for block in blocks if "forward" in vars(block)}
    for block in blocks:
        block.forward = partial(record, block)  # this and the modes are restored after the pass
    model.eval()  # so that it draws no random numbers
    with suppress(_Recorded), torch.no_grad():
        model(torch.zeros(1, *shape, dtype=torch.int64, device=next(model.parameters()).device), use_cache=False)
    for block in blocks:
        del block.forward
    for block, forward in instance_forwards.items():
        block.forward = forward
    for module, training in modes.items():
        module.training = training
    return arguments
