"""Carries snapshots from the ranks to rank 0, and pauses from rank 0 to the ranks, through the store.

a rank                                  rank 0
snapshot <n>, snapshot <n> chunk <i> -> writes the chunks to disk and deletes them
                                     <- snapshot <n> taken <i>, so that the store holds few chunks at a time
raises its own flag                  <- pause <n>
lowers it                            <- pause <n> over, with its length and the new `Monitor.probes_from`

A snapshot is a copy of a model for evaluation. All ranks number their snapshots and notes with one counter, and rank 0
takes them in that order. `outbox.py` decides when they are sent. A raised flag tells a rank to pause.
"""

import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import override

import torch
import torch.distributed as dist

from hardware.real.control.pauses import PauseFlag
from hardware.real.world.world_store import WorldStore
from harness.core.contract.observation import Note, Observation
from harness.core.serialization.codec import bytes_of
from harness.core.serialization.spool import PREFIX, SnapshotPacker, TensorFile, Unpacker

CHUNK_BYTES = 2**21  # smaller than the largest value that the store accepts
CHUNKS_AHEAD = 8  # the most chunks that a rank sends before rank 0 has taken them


class SnapshotSender:
    """Sends the snapshots of one rank other than 0."""

    def __init__(self, store: WorldStore, rank: int) -> None:
        self._store = store
        self._rank = rank
        self._packer = SnapshotPacker()

    def send(self, observation: Observation) -> None:
        """Send a snapshot. The call waits for rank 0 only if the snapshot has many chunks."""
        packed, tensors = self._packer.pack(observation)  # the large tensors are separate, and follow in chunks
        key = _claim_key(self._store)
        self._store.put(key, (self._rank, packed, [(tensor.shape, tensor.dtype) for tensor in tensors]))
        views = [bytes_of(tensor) for tensor in tensors]
        chunks = (view[at : at + CHUNK_BYTES] for view in views for at in range(0, len(view), CHUNK_BYTES))
        for number, chunk in enumerate(chunks):
            if number >= CHUNKS_AHEAD:  # wait until rank 0 has taken an earlier chunk
                self._store.take(f"{key} taken {number - CHUNKS_AHEAD}")
            self._store.put(f"{key} chunk {number}", bytes(chunk))


def _claim_key(store: WorldStore) -> str:
    """Return the key under which rank 0 expects the next snapshot or note of any rank."""
    return f"snapshot {store.add('snapshots', 1) - 1}"


def send_note(store: WorldStore, note: Note) -> None:
    """Send rank 0 a note of this rank's bytes or measures, in turn with the snapshots."""
    store.put(_claim_key(store), note)


def send_end_mark(store: WorldStore, rank: int) -> None:
    """Tell rank 0, in turn with the snapshots, that this rank has done its part of a hand-over."""
    store.put(_claim_key(store), rank)


def wait_for_snapshots(store: WorldStore) -> None:
    """Wait until rank 0 has all snapshots in flight, so that ranks that paused together continue together."""
    waited = 0  # the number of snapshots that rank 0 is known to have
    while (sent := store.add("snapshots", 0)) > waited:  # adding 0 reads the counter, which may grow during a wait
        store.wait(f"snapshot {sent - 1} done")
        waited = sent


class SnapshotReceiver:
    """Receives the snapshots of the other ranks, in a thread of rank 0.

    Args:
        keep: is called with a rank and its snapshot.
        fail: is called with the error that has ended the thread.
        keep_note: is called with each note of a rank's bytes or measures.

    Attributes:
        end_marks: the number of hand-overs that have arrived whole, by rank.
    """

    def __init__(
        self,
        store: WorldStore,
        folder: Path | None,
        keep: Callable[[int, Observation], None],
        fail: Callable[[Exception], None],
        keep_note: Callable[[Note], None] = lambda note: None,
    ) -> None:
        self._store = store
        self._folder = folder
        self._keep = keep
        self._fail = fail
        self._keep_note = keep_note
        self.end_marks: Counter[int] = Counter()
        self._thread = threading.Thread(target=self._receive, name="snapshots", daemon=True)
        self._thread.start()

    def close(self, timeout_s: float | None) -> None:
        """Receive the snapshots that were sent, and stop. The timeout covers a rank that died while sending."""
        with suppress(dist.DistError):
            self._store.put(_claim_key(self._store), None)  # None ends the thread, after all earlier snapshots
            self._thread.join(timeout_s)
        if self._thread.is_alive() and self._folder is not None:  # the thread may have left a partly written file
            for path in self._folder.glob(f"{PREFIX}*"):
                path.unlink(missing_ok=True)

    def _receive(self) -> None:
        unpackers: defaultdict[int, Unpacker] = defaultdict(Unpacker)
        try:
            for key in map("snapshot {}".format, count()):
                if (message := self._store.take(key)) is None:  # `close` has sent this
                    return
                if isinstance(message, int):
                    self.end_marks[message] += 1
                elif isinstance(message, Note):
                    self._keep_note(message)
                else:
                    rank, packed, layouts = message
                    chunks = self._take_chunks(key)
                    files = [self._write_tensor(chunks, *layout) for layout in layouts]
                    self._keep(rank, unpackers[rank].unpack(packed, files))
                self._store.put(f"{key} done", None)
        except Exception as error:
            self._fail(error)

    def _take_chunks(self, key: str) -> Iterator[bytes]:
        for number in count():
            chunk = self._store.take(f"{key} chunk {number}")
            self._store.put(f"{key} taken {number}", None)
            yield chunk

    def _write_tensor(self, chunks: Iterator[bytes], shape: torch.Size, dtype: torch.dtype) -> TensorFile:
        size_bytes = shape.numel() * dtype.itemsize  # the chunks of all tensors come in a row, so take only this one's
        tensor_chunks = (next(chunks) for _ in range(0, size_bytes, CHUNK_BYTES))
        return TensorFile.write(tensor_chunks, shape, dtype, self._folder)


class LeadingFlag(PauseFlag):
    """Rank 0's pause flag, which the other ranks' flags follow."""

    def __init__(self, store: WorldStore) -> None:
        super().__init__()
        self._store = store
        self._number = 0  # the number of pauses that have ended

    @override
    def raise_(self) -> None:
        self._store.put(f"pause {self._number}", None)
        super().raise_()

    @override
    def lower(self, stopped_s: float) -> None:
        super().lower(stopped_s)
        self._store.put(f"pause {self._number} over", (stopped_s, self.probes_from))
        self._number += 1


def following_flag(store: WorldStore) -> PauseFlag:
    """Return a pause flag that follows rank 0's flag. A thread updates it for as long as the store exists."""
    flag = PauseFlag()

    def follow() -> None:
        with suppress(dist.DistError, TimeoutError):
            for key in map("pause {}".format, count()):
                store.wait(key)
                flag.raise_()
                stopped_s, flag.probes_from = store.get(f"{key} over")
                flag.lower(stopped_s)

    threading.Thread(target=follow, name="pauses", daemon=True).start()
    return flag
