"""One worker's share of a divided stream, read by position.

A share has one *part* for each loader. The parts take turns to give a batch, and one that has ended waits for the
others, as the workers of a `DataLoader` do. When all have ended, the share begins its next pass. It does not wait for
other shares, so no rank runs out of batches while the others are in a collective.
"""

import math
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any, Protocol

from harness.errors import UserError
from harness.problems.streams.part import Division, StreamChunk
from harness.problems.streams.sketch import Sketch


class PartReader(Protocol):
    """A `Part` in this process, or in a loader process."""

    def read(self, size: int, with_state: bool) -> StreamChunk:
        """Return the next chunk. All calls have the same arguments."""

    def resume(self, state: Mapping[str, Any]) -> None:
        """Go to the state of a chunk, before the first `read`."""


class StreamShare:
    """Joins the chunks of a worker's parts, and keeps the last samples, since a batch may be read again.

    Args:
        field: the setting that names the dataset.
        index: the number of this share.
        batch_size: the number of samples in a chunk.
        kept: the number of last samples that can be read again; four batches are kept in any case.
        saves: whether the run has checkpoints.
        epoch_samples: the number of samples in an epoch of all shares together; None if it is unknown.

    Attributes:
        pass_samples: the number of samples in the first pass; None until the second one has begun.
        sketches: the hashes of each part's samples in the first pass and epoch, where no sample should come twice.
    """

    def __init__(
        self,
        parts: Sequence[PartReader],
        field: str,
        division: Division,
        index: int,
        batch_size: int,
        kept: int,
        saves: bool,
        epoch_samples: int | None = None,
    ) -> None:
        self._parts = parts
        self._field = field
        self._division = division
        self._index = index
        self._batch_size = batch_size
        self._kept = max(kept, 4 * batch_size)
        self._saves = saves
        self._window: deque[Any] = deque()  # the last samples, up to `_position`
        self._position = 0  # the number of samples that the parts have given
        self._asked = 0  # one beyond the last position that was asked for
        self._pass_start = 0  # the position at which the current pass began
        self._turns = deque(range(len(parts)))  # the parts that have not ended this pass; the first is read next
        self._states: list[dict[str, Any] | None] = [None] * len(parts)  # each part's state after its last chunk
        self.pass_samples: int | None = None
        self._sketched_samples = epoch_samples / division.shares if epoch_samples else math.inf  # this share's epoch
        self.sketches = [Sketch(f"{index} {loader}", self._kept // len(parts)) for loader in range(len(parts))]
        self._before_chunk = self._describe_position()  # the share's state before its last chunk was read

    def read(self, positions: Sequence[int]) -> list[Any]:
        """Return the samples at these positions, which count over all passes."""
        first = min(positions)
        last = max(positions)
        if first < self._position - len(self._window):
            fault = f"the algorithm goes back {self._position - first:,} samples in its share of {self._field}"
            fix = "read the batches in their order, or use data=partitioned"
            raise UserError(f"{fault}, of which a worker keeps {self._kept:,}: {fix}")
        self._kept = max(self._kept, 2 * (last + 1 - first) + self._batch_size)
        self._asked = max(self._asked, last + 1)
        while self._position <= last:
            self._take_chunk()
        return [self._window[position - self._position] for position in positions]  # negative indices, from the end

    def state_dict(self) -> dict[str, Any]:
        """Return the current state, or the state before the last chunk if some of that chunk was not yet asked for."""
        return self._describe_position() if self._asked >= self._position else self._before_chunk

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Restore what `state_dict` has returned."""
        if state["reader"] != self._name_reader():
            fault = f"the checkpoint has read {self._field} as {state['reader']}"
            fix = "resume it as it was saved, or start a new run from it with weights.load"
            raise UserError(f"{fault}, which {self._name_reader()} cannot continue: {fix}")
        self._position = self._asked = state["position"]
        self._pass_start = state["pass_start"]
        self._turns = deque(state["turns"])
        self._states = list(state["parts"])
        self.pass_samples = state["pass_samples"]
        for part, saved in zip(self._parts, self._states, strict=True):
            if saved is not None:
                part.resume(saved)
        if self._position:  # waiting for the loaders counts as part of the restart
            self._take_chunk()

    def _take_chunk(self) -> None:
        """Read a chunk from the part whose turn it is. A part that has ended waits for the next pass."""
        self._before_chunk = self._describe_position()
        if not self._turns:
            self._begin_pass()
        turn = self._turns[0]
        chunk = self._parts[turn].read(self._batch_size, self._saves)
        self._turns.popleft()
        if not chunk.ends_pass:
            self._turns.append(turn)
        self._states[turn] = chunk.state
        self._position += len(chunk.samples)
        if self.pass_samples is None and self._position <= self._sketched_samples:
            self.sketches[turn].add(chunk.samples)
        self._window.extend(chunk.samples)
        while len(self._window) > self._kept:
            self._window.popleft()

    def _begin_pass(self) -> None:
        if self._position == self._pass_start:
            raise UserError(describe_empty_share(self._field, self._index, self._division.shares))
        self.pass_samples = self.pass_samples or self._position
        self._pass_start = self._position
        self._turns.extend(range(len(self._parts)))

    def _describe_position(self) -> dict[str, Any]:
        return {
            "reader": self._name_reader(),
            "position": self._position,
            "pass_start": self._pass_start,
            "pass_samples": self.pass_samples,
            "turns": list(self._turns),
            "parts": list(self._states),
        }

    def _name_reader(self) -> str:
        return f"share {self._index} of {self._division.shares} with {len(self._parts)} reader(s)"


def describe_empty_share(field: str, index: int, shares: int) -> str:
    """Return the error message for a share without samples."""
    fix = "write the data into more shards, or lower hardware.num_workers"
    return f"{field} yields no sample for rank {index} of {shares}: {fix}"
