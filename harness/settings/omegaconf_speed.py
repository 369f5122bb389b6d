"""Spares OmegaConf repeated work, with unchanged results. Hydra copies and resolves a job's settings many times."""

import copy
from functools import lru_cache
from typing import Any

from omegaconf import DictConfig, ListConfig, Node, base, grammar_parser, nodes
from omegaconf.base import Metadata

from harness.environment.patching import patch

_USUAL_NODES = (DictConfig, ListConfig, nodes.AnyNode, nodes.StringNode, nodes.IntegerNode, nodes.BooleanNode)


def speed_up() -> None:
    """Make OmegaConf parse the text of an interpolation once, and copy and merge trees with less work."""
    patch(base, "parse", lru_cache(1024)(grammar_parser.parse))  # resolving does not change the parse tree
    for kind in _USUAL_NODES:
        patch(kind, "__deepcopy__", _copy_node)
    patch(base.Box, "_re_parent", _adopt_children)


def _adopt_children(node: Node) -> None:
    """Set the parents in a whole tree. OmegaConf does so after each merged file, with two imports for each node."""
    content = vars(node).get("_content")
    if isinstance(content, dict):
        children = list(content.values())
    elif isinstance(content, list):
        children = content
    elif isinstance(content, str | None):  # the node is a value, an interpolation, missing or null
        return
    else:
        children = [content]  # the node has a union as its type
    for child in children:
        if child is not None:
            vars(child).update(_parent=node, _flags_cache=None)
            _adopt_children(child)


def _copy_node(node: Node, memo: dict[int, Any]) -> Node:
    """Return a deep copy that keeps the node's parent, as OmegaConf's does, but without its slow constructors."""
    copied = object.__new__(type(node))
    state = vars(copied)
    state.update(vars(node), _metadata=_copy_metadata(node._metadata, memo), _flags_cache=None)
    content = state.get("_content")
    if isinstance(content, dict):
        state["_content"] = {key: _copy_child(child, copied, memo) for key, child in content.items()}
    elif isinstance(content, list):
        state["_content"] = [_copy_child(child, copied, memo) for child in content]
    return copied


def _copy_child(child: Node, parent: Node, memo: dict[int, Any]) -> Node:
    copied = copy.deepcopy(child, memo)
    vars(copied)["_parent"] = parent
    return copied


def _copy_metadata(metadata: Metadata, memo: dict[int, Any]) -> Metadata:
    """Return a fast deep copy. Only the flags and the resolvers' cache are mutable, so only they are copied."""
    copied = object.__new__(type(metadata))
    resolved = metadata.resolver_cache
    resolved = copy.deepcopy(resolved, memo) if resolved else copy.copy(resolved)
    vars(copied).update(vars(metadata), flags=copy.copy(metadata.flags), resolver_cache=resolved)
    return copied
