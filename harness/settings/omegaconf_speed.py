"""Spares OmegaConf repeated work, with unchanged results. Hydra copies and resolves a job's settings many times."""

import copy
from functools import lru_cache
from typing import Any

from omegaconf import base, grammar_parser
from omegaconf.base import Metadata

from harness.environment.patching import patch


def speed_up() -> None:
    """Make OmegaConf parse the text of an interpolation once, and copy only the parts of a node that can change."""
    patch(base, "parse", lru_cache(1024)(grammar_parser.parse))  # resolving does not change the parse tree
    patch(Metadata, "__deepcopy__", _copied, may_be_missing=True)  # OmegaConf defines none


def _copied(metadata: Metadata, memo: dict[int, Any]) -> Metadata:
    """Return a fast deep copy. Only the flags and the resolvers' cache are mutable, so only they are copied."""
    copied = object.__new__(type(metadata))
    resolved = metadata.resolver_cache
    resolved = copy.deepcopy(resolved, memo) if resolved else copy.copy(resolved)
    vars(copied).update(vars(metadata), flags=copy.copy(metadata.flags), resolver_cache=resolved)
    return copied
