"""Lets all ranks write a checkpoint together, so that a tensor that several ranks hold is written once.

    every rank `offer`s its pieces;  barrier;  rank 0 `assign`s each to a rank;  barrier;
    every rank `write`s;  barrier;  rank 0 joins the lists of chunks

The ranks communicate through files in the checkpoint's folder ("notes"), so they need no process group. A rank writes
up to three files of chunks: one with the values that change, one with the constants, and one for `write_more`.
"""

import json
import os
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import IntEnum
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple

import torch

from harness.core.checkpoints import metadata
from harness.core.checkpoints.chunks import INDEX, ChunkedEntry, Key, Shard, append, encode_index, file_name
from harness.core.checkpoints.files import durable, read_json, write_json

_NOTES = "unfinished-"  # the prefix of the files through which ranks exchange messages
_CHANGING_FILE, _CONSTANT_FILE, _LATE_FILE = range(3)  # the numbers of a rank's three files of chunks


class OfferKind(IntEnum):
    """How the writer is chosen among the ranks that offer a piece. Only offers of the lowest kind compete."""

    CHANGED = 0  # values may differ by rank, as BatchNorm's statistics do: the lowest rank writes
    EQUAL = 1  # all ranks have the same values: the rank with the fewest bytes assigned so far writes
    CONSTANT = 2  # like EQUAL, but written to a file that later checkpoints hard-link


class Item(NamedTuple):
    """A `Shard` or any plain value, under its key."""

    key: Key
    value: Any
    kind: OfferKind = OfferKind.EQUAL


class _Offer(NamedTuple):
    """One `Piece` of an item, with the unsharded shape. A plain value is a single part, whose shape is None."""

    item: Item
    part: Any
    shape: torch.Size | None


def note_of(folder: Path, what: str, rank: int) -> Path:
    """Return the path of a temporary file for one rank's message. `finish` deletes the file."""
    return folder / f"{_NOTES}{what}-{rank}"


class PieceWriter:
    """Offers and writes one rank's pieces, for all checkpoints of an execution."""

    def __init__(self, rank: int) -> None:
        self._rank = rank
        self._offered: list[_Offer] = []
        self._constant: tuple[list[str], Path, list[Any]] | None = None  # (labels, path, entries) of the last constants

    def offer(self, folder: Path, items: Iterable[Item], more: Mapping[str, Any]) -> None:
        """Send rank 0 the list of pieces that this rank could write. `assign` also returns `more` to rank 0."""
        self._offered = list(_split_items(items))
        offers = [(_label_offer(offer), offer.item.kind, _count_bytes(offer)) for offer in self._offered]
        write_json(note_of(folder, "offer", self._rank), {"offers": offers, **more})

    def write(self, folder: Path, further: Iterable[Item] = ()) -> int:
        """Write the assigned pieces, then the items `further`, which no rank has offered. Return the bytes written."""
        assigned = [self._offered[number] for number in read_json(note_of(folder, "task", self._rank))]
        self._offered = []
        constant = [offer for offer in assigned if offer.item.kind == OfferKind.CONSTANT]
        changing = [offer for offer in assigned if offer.item.kind != OfferKind.CONSTANT]
        written = self._write_file(folder, _CHANGING_FILE, chain(changing, _split_items(further)))
        size_bytes = sum(entry.chunks[0].length for _, entry in written)  # each new entry has exactly one chunk
        if constant:
            labels = list(map(_label_offer, constant))
            path = folder / file_name(self._rank, _CONSTANT_FILE)
            entries = self._link_constants(labels, path)
            if entries is None:
                entries = self._write_file(folder, _CONSTANT_FILE, constant)
                size_bytes += sum(entry.chunks[0].length for _, entry in entries)
            self._constant = labels, path, entries
            written += entries
        write_json(note_of(folder, "chunks", self._rank), written)
        return size_bytes

    def write_more(self, folder: Path, items: Sequence[Item]) -> dict[Key, ChunkedEntry]:
        """Write values that are known only after all ranks have written, and return their entries."""
        return dict(self._write_file(folder, _LATE_FILE, _split_items(items))) if items else {}

    def _write_file(self, folder: Path, file_number: int, offers: Iterable[_Offer]) -> list[tuple[Key, ChunkedEntry]]:
        file_id = self._rank, file_number
        with durable(folder / file_name(*file_id)) as file:
            return [(item.key, append(file, file_id, part, shape)) for item, part, shape in offers]

    def _link_constants(self, labels: list[str], path: Path) -> list[tuple[Key, ChunkedEntry]] | None:
        """Hard-link the last file of constants if it has these pieces, and return its entries; else return None."""
        if self._constant is not None:
            last_labels, last_path, entries = self._constant
            if last_labels == labels:
                with suppress(OSError):  # some file systems have no hard links
                    os.link(last_path, path)
                    return entries
        return None


def assign(folder: Path, num_ranks: int, left_out: Iterable[Key] = ()) -> list[dict[str, Any]]:
    """Choose a writer for each piece whose key is not in `left_out`. Return the metadata of each rank's offer."""
    notes = [read_json(note_of(folder, "offer", rank)) for rank in range(num_ranks)]
    holders = defaultdict(list)  # by label, which is "<key>@<offsets>", the offers of one piece
    piece_bytes: dict[str, int] = {}  # by label
    unwanted = {json.dumps(key) for key in left_out}
    for rank, note in enumerate(notes):
        for number, (label, kind, size) in enumerate(note.pop("offers")):
            if label.rpartition("@")[0] not in unwanted:
                holders[label].append((kind, size, rank, number))
                piece_bytes.setdefault(label, size)
    tasks = [list[int]() for _ in notes]  # for each rank, the numbers of its offers that it has to write
    loads = [[0] * num_ranks for _ in OfferKind]  # the bytes assigned so far, by kind and rank
    for label in sorted(holders, key=piece_bytes.__getitem__, reverse=True):  # the largest first, to even out the loads
        # The lowest kind wins, then the rank with the smallest load, then the lowest rank.
        by_priority = [(kind, loads[kind][rank], rank, number, size) for kind, size, rank, number in holders[label]]
        kind, _, rank, number, size = min(by_priority)
        tasks[rank].append(number)
        if kind != OfferKind.CHANGED:  # the loads of CHANGED stay 0, so that the lowest rank always wins those pieces
            loads[kind][rank] += size
    for rank, task in enumerate(tasks):
        write_json(note_of(folder, "task", rank), sorted(task))
    return notes


def joined_entries(folder: Path, num_ranks: int) -> dict[Key, ChunkedEntry]:
    """Return the entries that the ranks have written, without tensors that their chunks do not cover fully."""
    entries: dict[Key, ChunkedEntry] = {}
    for rank in range(num_ranks):
        for key, fields in read_json(note_of(folder, "chunks", rank)):
            entry = ChunkedEntry.of_json(fields)
            entries.setdefault(tuple(key), entry._replace(chunks=[])).chunks.extend(entry.chunks)
    return {key: entry for key, entry in entries.items() if entry.is_covered}


def finish(folder: Path, entries: Mapping[Key, ChunkedEntry], more: Mapping[str, Any]) -> None:
    """Write index.json, with the extra fields `more`, and `.metadata`. Then delete the ranks' message files."""
    with durable(folder / INDEX) as file:
        file.write(encode_index(entries, more))
    with durable(folder / metadata.FILE) as file:
        file.write(metadata.metadata_of(entries))
    for path in list(folder.glob(f"{_NOTES}*")):
        path.unlink()


def _split_items(items: Iterable[Item]) -> Iterator[_Offer]:
    for item in items:
        if isinstance(item.value, Shard):
            yield from (_Offer(item, piece, item.value.shape) for piece in item.value.pieces)
        else:
            yield _Offer(item, item.value, None)


def _label_offer(offer: _Offer) -> str:
    return f"{json.dumps(offer.item.key)}@{'' if offer.shape is None else offer.part.offsets}"


def _count_bytes(offer: _Offer) -> int:
    return 0 if offer.shape is None else offer.part.values.nbytes
