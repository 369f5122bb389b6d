"""Cuts a model into fragments of whole blocks, which Streaming DiLoCo synchronizes at different steps."""

import re
from collections.abc import Sequence
from itertools import groupby

_BLOCK = re.compile(r"(?:[^.]+\.)*?\d+(?=\.)")  # a name up to its first number, as in "model.layers.7.mlp.weight"


def fragments_of(names: Sequence[str], count: int, strided: bool) -> list[list[str]]:
    """Return the parameters of each fragment. There are fewer than `count` if the model has fewer blocks.

    A block is an element of a list of modules, or a module outside of such lists.

    Args:
        names: the names of all parameters, in the model's order.
        strided: whether a fragment takes every `count`-th block instead of consecutive blocks.

    >>> names = ["embedding.weight", "layers.0.a.weight", "layers.0.b.weight", "layers.1.a.weight", "head.weight"]
    >>> fragments_of(names, 2, strided=True)
    [['embedding.weight', 'layers.1.a.weight'], ['layers.0.a.weight', 'layers.0.b.weight', 'head.weight']]
    >>> fragments_of(names, 2, strided=False)
    [['embedding.weight', 'layers.0.a.weight', 'layers.0.b.weight'], ['layers.1.a.weight', 'head.weight']]
    """
    blocks = [list(block) for _, block in groupby(names, _find_block_name)]
    fragments: list[list[str]] = [[] for _ in blocks[:count]]
    for number, block in enumerate(blocks):
        index = number % len(fragments) if strided else number * len(fragments) // len(blocks)
        fragments[index] += block
    return fragments


def _find_block_name(name: str) -> str:
    if match := _BLOCK.match(name):
        return match[0]
    return name.rpartition(".")[0] or name
