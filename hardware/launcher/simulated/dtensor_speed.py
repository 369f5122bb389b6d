"""Halve the time that DTensor takes to propagate shardings through an optimizer's operators. No result changes.

For each tensor of a `foreach` operator, torch 2.13 goes through all tensors of the call again. For the 291 parameters
of Llama 3 8B that takes seconds, and every rank does it on the same few cores.
"""

from types import ModuleType
from typing import Any

from harness.environment.after_import import after_import
from harness.environment.patching import patch

_FLAG = "_propagate_use_strided_shard_flag"  # torch's function that goes through all tensors of a call


def speed_up() -> None:
    """Change DTensor in this process once it is imported, if this version of torch has these functions."""
    after_import("torch.distributed.tensor._sharding_prop", _skip_repeated_checks)


def _skip_repeated_checks(module: ModuleType) -> None:
    names = vars(module)
    if not {_FLAG, "_StridedShard"} <= names.keys():
        return
    propagate = names[_FLAG]
    strided = names["_StridedShard"]
    last_plain: list[Any] = [None]  # the latest arguments without a strided shard; for these, `propagate` does nothing

    def propagate_unless_plain(strategy: Any, schema: Any) -> None:
        if schema.args_schema is last_plain[0]:
            return
        if any(isinstance(placement, strided) for spec in schema.args_spec for placement in spec.placements):
            propagate(strategy, schema)
        else:
            last_plain[0] = schema.args_schema

    patch(module, _FLAG, propagate_unless_plain)
