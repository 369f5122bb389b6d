"""Saves time by tracing only one block of each kind in a fake decoder, and copying its record to the equal blocks."""

from dataclasses import fields
from functools import partial
from typing import Any

from torch import nn

from harness.problems.outline import kind_of
from harness.problems.structure.decoders import decoder_names


def skip_equal_blocks_(model: nn.Module) -> dict[str, str]:
    """Make each block that equals an earlier one reuse its result. Return the earlier name for each skipped block."""
    names = decoder_names(model)
    first_of_kind = dict[str, str]()
    results = dict[str, Any]()
    skipped = {}
    for name in names.blocks if names else ():
        block = model.get_submodule(name)
        kind = repr((kind_of(block), [parameter.requires_grad for parameter in block.parameters()]))
        earlier = first_of_kind.setdefault(kind, name)
        if earlier == name:
            block.forward = partial(_run_and_keep, results, name, block.forward)
        else:
            block.forward = partial(_reuse_result, results, earlier)
            skipped[name] = earlier
    return skipped


def fill_in_(trace: Any, skipped: dict[str, str]) -> None:
    """Add the skipped blocks to a `ForwardTrace`, as renamed copies of the entries of the blocks that they equal."""
    entries_by_block = {earlier: _select_entries(trace, earlier) for earlier in set(skipped.values())}
    for name, earlier in skipped.items():
        for key, entries in entries_by_block[earlier].items():  # `key` names a field of the trace
            recorded = getattr(trace, key)
            added = _replace_prefix(entries, earlier, name)
            if key == "called":  # this list is in the order of the calls
                position = recorded.index(name)
                recorded[position : position + 1] = added
            elif isinstance(recorded, list):
                recorded += added
            else:
                recorded.update(added)


def _run_and_keep(results: dict[str, Any], name: str, forward: Any, /, *args: Any, **kwargs: Any) -> Any:
    results[name] = forward(*args, **kwargs)
    return results[name]


def _reuse_result(results: dict[str, Any], name: str, /, *_: Any, **__: Any) -> Any:
    return results[name]


def _select_entries(trace: Any, block: str) -> dict[str, Any]:
    """Return the trace's entries that name this block or something inside it, for each field of the trace."""
    entries: dict[str, Any] = {}
    for field in fields(trace):
        recorded = getattr(trace, field.name)
        if isinstance(recorded, dict):
            entries[field.name] = {key: recorded[key] for key in recorded if _names_block(key, block)}
        elif isinstance(recorded, list | set):
            entries[field.name] = [key for key in recorded if _names_block(key, block)]
    return entries


def _names_block(entry: Any, block: str) -> bool:
    return _replace_prefix(entry, block, "") != entry  # renaming changes only an entry that names the block


def _replace_prefix(entry: Any, old: str, new: str) -> Any:
    """Return an entry of a trace in which all names within the module `old` lie within `new` instead."""
    if isinstance(entry, str):
        return new + entry.removeprefix(old) if f"{entry}.".startswith(f"{old}.") else entry
    if isinstance(entry, dict):
        return {_replace_prefix(key, old, new): _replace_prefix(member, old, new) for key, member in entry.items()}
    if type(entry) in (list, set, tuple):
        return type(entry)(_replace_prefix(member, old, new) for member in entry)
    return entry
