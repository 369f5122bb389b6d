"""Draws a uniform sample of a test stream in one pass, since its first samples may all have one class.

This is reservoir sampling: algorithm R of Vitter, "Random sampling with a reservoir", ACM TOMS 1985.
"""

import random
from collections.abc import Sequence
from typing import Any

from harness.data_files.phases import report_phase
from harness.problems.streams.cursor import Cursor
from harness.problems.streams.samples import copied
from harness.problems.streams.stream import Stream

_LONG_SAMPLES = 4096  # the progress is shown if more samples may be read


class FairSample:
    """Keeps some random samples of a stream's first pass.

    Args:
        kept: the largest number of samples to keep.
        most: the largest number of samples to read. An endless stream is cut there.

    Attributes:
        num_read: the number of samples that the sample was drawn from.
    """

    def __init__(self, stream: Stream, kept: int, most: int, seed: int) -> None:
        self.num_read = 0
        generator = random.Random(seed)
        reservoir: list[tuple[int, Any]] = []  # pairs of a position and a sample

        def visit(sample: Any) -> None:
            place = self.num_read if self.num_read < kept else generator.randrange(self.num_read + 1)
            if place < kept:  # a view would keep its whole shard in memory, so the sample is copied
                reservoir[place : place + 1] = [(self.num_read, copied(sample))]
            self.num_read += 1
            report(self.num_read / most)

        with report_phase(f"reading {stream.field}", most > _LONG_SAMPLES) as report:
            stream.open_cursor().visit_first_pass(most, visit)
        self._samples = dict(reservoir)

    @property
    def positions(self) -> list[int]:
        """The positions of the kept samples in the stream, in ascending order."""
        return sorted(self._samples)

    def read(self, positions: Sequence[int]) -> list[Any]:
        """Return some of the kept samples."""
        return [self._samples[position] for position in positions]


class InOrder:
    """Reads a stream's batches in their order, and keeps none. It begins again if an earlier batch is asked for."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._cursor: Cursor | None = None

    def read(self, positions: Sequence[int]) -> list[Any]:
        """Return the samples at ascending positions."""
        if self._cursor is None or positions[0] < self._cursor.position:
            self._cursor = self._stream.open_cursor()
        return self._cursor.read(positions, kept=1)
