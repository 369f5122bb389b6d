"""Writes and reads named tensors and values in the file format of `torch.distributed.checkpoint` (DCP).

    __<rank>_<part>.distcp   chunks, one after the other, each written by `torch.save`
    .metadata                where each chunk lies, as a pickle for torch's tools (`metadata.py`); we never read it
    index.json               the same, with checksums of the chunks and of the index itself

DCP's own `save` and `load` need collectives, which threads lack and simulated ranks would be charged for.
"""

import io
import json
import zlib
from collections.abc import Iterator, Mapping, Sequence
from math import prod
from pathlib import Path
from typing import IO, Any, NamedTuple, Self, override

import torch

from harness.core.checkpoints.files import placed_on, read_json, readable
from harness.state.pieces import Piece

INDEX = "index.json"
_CHECKSUM = "checksum"  # the field of the index with the CRC-32 of its other fields; releases up to 0.15 wrote none
_LISTS = {"state_dict": str, "trainable": str, "ranks_with_buffers": int}  # the index's other lists, and their items
CPU = torch.device("cpu")
Key = tuple[str, ...]  # the path of an entry in a nested state dict, such as ("model", "head.bias")


class Shard(NamedTuple):
    """The pieces of a tensor that one rank holds, perhaps none, and the shape of the unsharded tensor."""

    shape: torch.Size
    pieces: Sequence[Piece]

    @classmethod
    def whole(cls, tensor: torch.Tensor) -> Self:
        """Return a shard that consists of the whole tensor."""
        return cls(tensor.shape, [Piece((0,) * tensor.ndim, tensor.detach())])


class SavedChunk(NamedTuple):
    """The location of a saved piece of a tensor, or of another saved value.

    Args:
        offsets, sizes: the piece's position and shape in the unsharded tensor; empty for a value that is no tensor.
        file: the rank that wrote the chunk, and the number of that rank's file.
        start, length: the chunk's byte range in the file.
        checksum: the CRC-32 of a tensor's elements, or of the bytes of another value.
    """

    offsets: Sequence[int]
    sizes: Sequence[int]
    file: Sequence[int]
    start: int
    length: int
    checksum: int


class ChunkedEntry(NamedTuple):
    """The index entry of a saved tensor or other value, with all of its chunks.

    Args:
        shape, dtype: the tensor's shape and dtype; None for a value that is no tensor.
        on_host: whether the value was in host memory, as the step count of Adam is.
    """

    shape: Sequence[int] | None
    dtype: str | None
    on_host: bool
    chunks: list[SavedChunk]

    @classmethod
    def of_json(cls, fields: Sequence[Any]) -> Self:
        """Build an entry from its list in index.json."""
        shape, dtype, on_host, chunks = fields
        return cls(shape, dtype, on_host, [SavedChunk(*chunk) for chunk in chunks])

    @property
    def is_covered(self) -> bool:
        """Whether the chunks together have as many elements as the tensor. Another value has one chunk."""
        return sum(prod(chunk.sizes) for chunk in self.chunks) == prod(self.shape or ())


def encode_index(entries: Mapping[Key, ChunkedEntry], more: Mapping[str, Any]) -> bytes:
    """Return the content of index.json, with the extra fields `more`."""
    index = {**more, "entries": [[key, *entry] for key, entry in entries.items()]}
    return json.dumps(index | {_CHECKSUM: _compute_index_checksum(index)}).encode()


def file_name(rank: int, part: int) -> str:
    """Return the name of a file of chunks."""
    return f"__{rank:d}_{part:d}.distcp"


def append(file: IO[bytes], numbers: tuple[int, int], value: Any, shape: torch.Size | None) -> ChunkedEntry:
    """Append a `Piece`, or a plain value if `shape` is None, and return its entry.

    `numbers` becomes `SavedChunk.file`.
    """
    start = file.tell()
    if shape is None:
        buffer = io.BytesIO()
        torch.save(value, buffer)
        data = buffer.getvalue()
        file.write(data)
        return ChunkedEntry(None, None, True, [SavedChunk((), (), numbers, start, len(data), zlib.crc32(data))])
    # Saving a view would save its whole base tensor.
    copy = value.values.detach().to(CPU, copy=True, memory_format=torch.contiguous_format)
    torch.save(copy, file)
    chunk = SavedChunk(value.offsets, list(copy.shape), numbers, start, file.tell() - start, _compute_checksum(copy))
    return ChunkedEntry(list(shape), str(copy.dtype).removeprefix("torch."), value.values.is_cpu, [chunk])


class ChunkReader:
    """Reads the entries of a checkpoint, one chunk at a time. It raises a UserError for a damaged file.

    Attributes:
        index: the content of index.json.
        size_bytes: the bytes of the chunks that were read so far.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.index = read_json(folder / INDEX)
        self.size_bytes = 0
        with readable(folder / INDEX):
            _verify_index(self.index)
            stored_entries = self.index.pop("entries")
            self.entries = {tuple(key): ChunkedEntry.of_json(entry) for key, *entry in stored_entries}
            for key, entry in self.entries.items():
                _verify_entry(key, entry)

    def under(self, *prefix: str) -> Iterator[Key]:
        """Yield the keys that begin with a prefix."""
        return (key for key in self.entries if key[: len(prefix)] == prefix)

    def value(self, key: Key, device: torch.device = CPU) -> Any:
        """Return an unsharded tensor or another value. Tensors that were on a GPU are loaded onto `device`."""
        entry = self.entries[key]
        if entry.shape is not None:
            whole = torch.empty(*[entry.shape], dtype=self.dtype(key), device=CPU if entry.on_host else device)
            self.fill_(key, Shard.whole(whole))
            return whole
        chunk = entry.chunks[0]
        with readable(path := self._locate_file(chunk)), path.open("rb") as file:
            data = _Range(file, chunk).read()
            _verify_checksum(zlib.crc32(data), chunk, key)
            self.size_bytes += chunk.length
            return torch.load(io.BytesIO(data), placed_on(device), weights_only=True)

    def dtype(self, key: Key) -> torch.dtype:
        """Return the dtype of a tensor."""
        return getattr(torch, str(self.entries[key].dtype))

    def fill_(self, key: Key, shard: Shard) -> None:
        """Copy a saved tensor into a rank's pieces of it, however it was sharded when it was saved.

        Raises:
            LookupError, ValueError: if there is no such tensor, or it has another shape.
        """
        entry = self.entries[key]
        missing = sum(piece.values.numel() for piece in shard.pieces)  # the elements that are still to be filled
        if entry.shape != list(shard.shape):
            raise ValueError(f"{key[-1]} was saved with the shape {entry.shape}, and has {list(shard.shape)}")
        for chunk in entry.chunks:
            boxes = [(piece, _find_overlap(piece, chunk)) for piece in shard.pieces]
            overlaps = [(piece, box) for piece, box in boxes if box is not None]
            if overlaps:
                saved = self._read_tensor(key, chunk)
                for piece, box in overlaps:
                    piece.values[_slice_box(box, piece.offsets)].copy_(saved[_slice_box(box, chunk.offsets)])
                    missing -= prod(map(len, box))
                del saved  # free this chunk before the next one is read
        with readable(self._folder / INDEX):  # it reports the ValueError as a damaged index
            if missing:
                raise ValueError(f"its chunks do not cover all of {'.'.join(key)}")

    def _read_tensor(self, key: Key, chunk: SavedChunk) -> torch.Tensor:
        with readable(path := self._locate_file(chunk)), path.open("rb") as file:
            tensor = torch.load(_Range(file, chunk), CPU, weights_only=True)  # type: ignore[arg-type]
            is_tensor = isinstance(tensor, torch.Tensor)
            fits = is_tensor and (list(tensor.shape), tensor.dtype) == (chunk.sizes, self.dtype(key))
            _verify_checksum(_compute_checksum(tensor) if fits else None, chunk, key)  # None always fails
        self.size_bytes += chunk.length
        return tensor

    def _locate_file(self, chunk: SavedChunk) -> Path:
        return self._folder / file_name(*chunk.file)


class _Range(io.RawIOBase):
    """A file-like view of one chunk's bytes, from which `torch.load` reads without a further copy."""

    def __init__(self, file: io.BufferedReader, chunk: SavedChunk) -> None:
        self._file = file
        self._start = chunk.start
        self._end = chunk.start + chunk.length
        file.seek(chunk.start)

    @override
    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        origin = (self._start, self._file.tell(), self._end)[whence]  # for SEEK_SET, SEEK_CUR and SEEK_END
        return self._file.seek(origin + offset) - self._start

    @override
    def readinto(self, buffer: Any) -> int:
        return self._file.readinto(memoryview(buffer)[: max(0, self._end - self._file.tell())])


def _compute_index_checksum(index: Mapping[str, Any]) -> int:
    return zlib.crc32(json.dumps({name: value for name, value in index.items() if name != _CHECKSUM}).encode())


def _verify_index(index: Any) -> None:
    """Raise a ValueError if an index has changed since it was written, or lacks one of its lists."""
    if not isinstance(index, dict):
        raise ValueError("it has no fields")
    if _CHECKSUM in index and index[_CHECKSUM] != _compute_index_checksum(index):
        raise ValueError("its checksum is wrong")
    for name, kind in (_LISTS | {"entries": list}).items():
        if not _is_list_of(index.get(name), kind):
            raise ValueError(f"its field {name} is missing or damaged")


def _verify_entry(key: Key, entry: ChunkedEntry) -> None:
    """Raise a ValueError for an entry that no run can have written. An index without a checksum needs this test."""
    name = ".".join(map(str, key))
    if entry.shape is not None and not isinstance(vars(torch).get(str(entry.dtype)), torch.dtype):
        raise ValueError(f"{name} has the unknown dtype {entry.dtype!r}")
    shape = [] if entry.shape is None else entry.shape
    is_sound = _are_counts(shape) and all(_lies_within(chunk, shape) for chunk in entry.chunks)
    if not (key and is_sound and entry.is_covered and (entry.shape is None) == (entry.dtype is None)):
        raise ValueError(f"the entry of {name} is damaged")


def _lies_within(chunk: SavedChunk, shape: Sequence[int]) -> bool:
    """Return whether a chunk names a range of a file, and a box inside a tensor of this shape."""
    if not all(map(_are_counts, (chunk.offsets, chunk.sizes, chunk.file, [chunk.start, chunk.length]))):
        return False
    if len(chunk.file) != 2 or not len(chunk.offsets) == len(chunk.sizes) == len(shape):
        return False
    sides = zip(chunk.offsets, chunk.sizes, shape, strict=True)
    return 0 in chunk.sizes or all(offset + size <= side for offset, size, side in sides)  # an empty box lies anywhere


def _are_counts(values: Any) -> bool:
    return _is_list_of(values, int) and min(values, default=0) >= 0


def _is_list_of(values: Any, kind: type) -> bool:
    return isinstance(values, list) and all(isinstance(value, kind) for value in values)


def _compute_checksum(tensor: torch.Tensor) -> int:
    return zlib.crc32(tensor.reshape(-1).view(torch.uint8).numpy().data) if tensor.numel() else 0


def _verify_checksum(checksum: int | None, chunk: SavedChunk, key: Key) -> None:
    if checksum != chunk.checksum:
        raise ValueError(f"the checksum of {'.'.join(key)} is wrong")


def _find_overlap(piece: Piece, chunk: SavedChunk) -> list[range] | None:
    """Return the box that a piece and a chunk share, as a range of indices for each dimension; None if it is empty."""
    sides = zip(piece.offsets, piece.values.shape, chunk.offsets, chunk.sizes, strict=True)
    box = [range(max(start, other), min(start + size, other + other_size)) for start, size, other, other_size in sides]
    return box if all(box) else None


def _slice_box(box: Sequence[range], offsets: Sequence[int]) -> tuple[slice, ...]:
    return tuple(slice(span.start - offset, span.stop - offset) for span, offset in zip(box, offsets, strict=True))
