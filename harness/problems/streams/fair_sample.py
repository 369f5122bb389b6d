"""Draws a uniform sample of a stream in one pass, since its first samples may all have one class or one source.

This is reservoir sampling: algorithm R of Vitter, "Random sampling with a reservoir", ACM TOMS 1985.
"""

import random
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from harness.data_files.phases import report_phase
from harness.errors import UserError
from harness.problems.streams.cursor import Cursor
from harness.problems.streams.samples import copied
from harness.state.fingerprints import take_fingerprint
lazy from harness.problems.streams.stream import Stream

READ_BYTES = 2**32  # the samples that are read for the loss of a training stream have at most this size in all
_USUAL_MULTIPLE = 64  # of a training stream, this many times the kept samples are read
_WHOLE_MULTIPLE = 256  # one whose length is at most this many times the kept samples is read whole
_LONG_SAMPLES = 4096  # the progress is shown if more samples may be read
_REPEATED = 32  # a stream has begun again if this many samples after its length are repetitions


class FairSample:
    """Keeps some random samples of a stream's first pass.

    Args:
        kept: the largest number of samples to keep.
        most: the largest number of samples to read. An endless stream is cut there.
        may_fail: whether a damaged sample only ends the reading, provided that `kept` samples come before it.

    Attributes:
        num_read: the number of samples that the sample was drawn from.
    """

    def __init__(self, stream: Stream, kept: int, most: int, seed: int, may_fail: bool = False) -> None:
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
            try:
                stream.open_cursor().visit_first_pass(most, visit)
            except UserError:
                if not may_fail or self.num_read < kept:
                    raise
        self._samples = dict(reservoir)

    @property
    def positions(self) -> list[int]:
        """The positions of the kept samples in the stream, in ascending order."""
        return sorted(self._samples)

    def read(self, positions: Sequence[int]) -> list[Any]:
        """Return some of the kept samples."""
        return [self._samples[position] for position in positions]


def draw_fair_sample(stream: Stream, kept: int, most: int, seed: int, may_fail: bool = False) -> FairSample:
    """Return a sample of a stream up to its end, or up to its length if it begins again there, as `FairSample` does."""
    stated = min(most, stream.length or most)
    sample = FairSample(stream, kept, min(most, stated + 1), seed, may_fail)
    if stated < min(most, sample.num_read):  # the stream goes on after its length
        return FairSample(stream, kept, stated if _begins_again(stream, stated) else most, seed, may_fail)
    return sample


def draw_training_sample(stream: Stream, kept: int, seed: int) -> FairSample:
    """Return the samples on which the loss of a training stream is measured.

    A stream is read whole if its length allows that, as a test stream is. A longer one is read only as far as one
    without a length. The limits count samples and bytes, but not seconds, since a run and its baseline must agree.
    A damaged sample is left to the run to report, which may end before it.
    """
    most = _USUAL_MULTIPLE * kept
    if stream.length is not None and most < stream.length <= _WHOLE_MULTIPLE * kept:
        most = stream.length
    most = min(most, max(kept, READ_BYTES // stream.sample_bytes))
    return draw_fair_sample(stream, kept, most, seed, may_fail=True)


def _begins_again(stream: Stream, length: int) -> bool:
    """Return whether the first samples after a stream's length are earlier ones, in any order."""
    fingerprints: list[int] = []
    cursor = stream.open_cursor()
    with suppress(UserError):  # the caller's next reading meets the damaged sample too
        cursor.visit_first_pass(length + _REPEATED, lambda sample: fingerprints.append(take_fingerprint(sample)))
    return set(fingerprints[length:]) <= set(fingerprints[:length])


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
