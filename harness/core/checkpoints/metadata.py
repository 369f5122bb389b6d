"""Writes the `.metadata` of `torch.distributed.checkpoint`, by which torch's own tools find the chunks.

The file is a pickle of some of torch's dataclasses. Importing them takes longer than most saves, so this module writes
the pickle's opcodes itself, and refers to the classes by name.

Twinclock never reads this file, since a pickle runs code. Nor does it call torch's `save`, which needs collectives:
threads have none, and simulated ranks would be charged for them.
"""

import pickle
from collections.abc import Iterator, Mapping
from itertools import chain
from typing import Any, NamedTuple

import torch

from harness.core.checkpoints.chunks import ChunkedEntry, Key, file_name

FILE = ".metadata"
_VERSION = "1.0.0"  # the version of DCP's format; later versions of torch still read it


class _Call(NamedTuple):
    """An instance to pickle, given as its class in `torch.distributed.checkpoint.<module>` and its arguments."""

    name: str
    arguments: tuple[Any, ...] = ()
    module: str = "metadata"


def metadata_of(entries: Mapping[Key, ChunkedEntry]) -> bytes:
    """Return the bytes of `.metadata` for these entries."""
    descriptions = []  # by dotted name, an entry's type, shape and chunks
    paths = []  # by dotted name, its path in the nested state dict
    locations = []  # for each chunk, its file and byte range
    for key, entry in entries.items():
        name = ".".join(key)
        is_group = key[:2] == ("optimizer", "param_groups")  # torch indexes parameter groups by integers
        paths.append((name, (*key[:2], int(key[2]), *key[3:]) if is_group else key))
        descriptions.append((name, _describe_entry(entry)))
        for chunk in entry.chunks:
            index = _Call("MetadataIndex", (name, None if entry.shape is None else list(chunk.offsets)))
            location = _Call("_StorageInfo", (file_name(*chunk.file), chunk.start, chunk.length), "filesystem")
            locations.append((index, location))
    metadata = _Call("Metadata", (_DictItems(descriptions), _DictItems(paths), _DictItems(locations), None, _VERSION))
    return b"".join([pickle.PROTO, b"\x02", *_generate_opcodes(metadata), pickle.STOP])


class _DictItems(NamedTuple):
    """A dict to pickle, given as its (key, value) pairs."""

    items: list[tuple[Any, Any]]


def _describe_entry(entry: ChunkedEntry) -> _Call:
    if entry.shape is None:
        return _Call("BytesStorageMetadata")
    extents = [(torch.Size(chunk.offsets), torch.Size(chunk.sizes)) for chunk in entry.chunks]
    boxes = [_Call("ChunkStorageMetadata", extent) for extent in extents]
    properties = _Call("TensorProperties", (getattr(torch, str(entry.dtype)),))
    return _Call("TensorStorageMetadata", (properties, torch.Size(entry.shape), boxes))


def _generate_opcodes(value: Any) -> Iterator[bytes]:
    """Yield the pickle of a value. A container is a MARK, its parts, and an opcode that builds it from these parts."""
    if isinstance(value, _Call):
        yield pickle.GLOBAL + f"torch.distributed.checkpoint.{value.module}\n{value.name}\n".encode()
        parts = value.arguments
        end = pickle.TUPLE + pickle.REDUCE  # REDUCE calls the class with the tuple of arguments
    elif isinstance(value, _DictItems):
        parts = tuple(chain.from_iterable(value.items))
        end = pickle.DICT
    elif isinstance(value, list):
        parts = tuple(value)
        end = pickle.LIST
    else:
        yield pickle.dumps(value, 2)[2:-1]  # strip the PROTO and STOP opcodes
        return
    yield pickle.MARK
    for part in parts:
        yield from _generate_opcodes(part)
    yield end
