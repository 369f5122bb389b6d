"""One reading of a stream from its start, which keeps the last samples that it has read."""

import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import count
from typing import Any

from harness.errors import UserError
from harness.problems.named.targets import reported
from harness.problems.streams.alone import OneRank, act_as_reader, alone
from harness.problems.streams.libraries import correct_datasets
from harness.problems.streams.overlap import WHOLE
from harness.problems.streams.samples import Fingerprint
from harness.problems.streams.sketch import Sketch
from harness.state.random_streams import GeneratorStates, forked_generators

_END = object()  # returned in place of a sample when a pass over the dataset has ended
_AHEAD_S = 0.005  # the longest time that a cursor reads ahead of the requested samples


class Cursor:
    """Reads a new copy of a dataset, pass after pass, with its own states of the global random generators.

    Args:
        make: returns the dataset.
        field: the setting that names the dataset.
        seed: the seed of the global generators.
        first: the fingerprints of the first samples of an earlier reading, which this reading should repeat.
        sets_variables: whether `RANK` and `WORLD_SIZE` are set even outside of torchrun.

    Attributes:
        position: the number of samples that have been read.
        group: the default process group that the dataset sees.
        pass_samples: the number of samples of the first pass; None until it has ended.
        differs_at: the first position whose sample did not match `first`; None if all did.
        sketch: the hashes of some of the samples.
    """

    def __init__(
        self,
        make: Callable[[], Any],
        field: str,
        seed: int,
        first: Sequence[Fingerprint] = (),
        *,
        sets_variables: bool = False,
    ) -> None:
        self._sets_variables = sets_variables
        self._make = make
        self._field = field
        self._first = first
        self._window: deque[Any] = deque()  # the last samples that were read, up to `position`
        self._iterator: Iterator[Any] | None = None
        self._passes = count()  # numbers the passes over the dataset, from 0
        self.position = 0
        self.group = OneRank()
        self.pass_samples: int | None = None
        self.differs_at: int | None = None
        self.sketch = Sketch(WHOLE)
        self._failure: UserError | None = None  # an error from reading ahead, raised once its sample is needed
        with forked_generators(seed):
            self._generators = GeneratorStates.now()
        with self._activate():
            self.dataset = make()

    @property
    def oldest(self) -> int:
        """The first position that can still be read."""
        return self.position - len(self._window)

    def read(self, positions: Sequence[int], kept: int) -> list[Any]:
        """Return the samples at ascending positions from `oldest` on, and keep the last `kept` samples."""
        samples = [self._window[position - self.position] for position in positions if position < self.position]
        if len(samples) < len(positions):
            with self._activate():
                for position in positions[len(samples) :]:
                    while self.position <= position:
                        self._advance(kept)
                    samples.append(self._window[-1])
                self._read_ahead(kept)
        return samples

    def first_pass(self, most: int) -> list[Any]:
        """Return up to `most` first samples of a new cursor; fewer if the first pass ends before."""
        samples: list[Any] = []
        self.visit_first_pass(most, samples.append)
        return samples

    def visit_first_pass(self, most: int, visit: Callable[[Any], None]) -> None:
        """Pass the samples of `first_pass` to a function, one at a time."""
        with self._activate():
            visit(self._next())
            while self.position < most and (sample := self._read_within_pass()) is not _END:
                visit(sample)

    def _advance(self, window_size: int) -> None:
        if self._failure is not None:
            raise self._failure
        self._window.append(self._next())
        if len(self._window) > window_size:
            self._window.popleft()

    def _read_ahead(self, window_size: int) -> None:
        """Read ahead for a moment, since entering `_activate` takes longer than reading a batch of small samples."""
        stop = self.position + window_size // 4  # most of the window keeps the samples that were already requested
        stop_s = time.perf_counter() + _AHEAD_S
        try:
            while self.position < stop and time.perf_counter() < stop_s:
                self._advance(window_size)
        except UserError as error:  # the run may end before it needs this sample
            self._failure = error

    def _next(self) -> Any:
        """Return the next sample, and begin a new pass if the current one has ended."""
        if (sample := self._read_within_pass()) is not _END:
            return sample
        number = next(self._passes)
        if (sample := self._begin_pass(number)) is _END and number > 0:  # the dataset wraps an exhausted iterator
            self.dataset = self._make()
            sample = self._begin_pass(number)
        if sample is _END:
            when = f" after its first {self.position:,}, even if it is made again" if number else ""
            raise UserError(f"{self._field} yields no sample{when}: correct the dataset or its files")
        return sample

    def _begin_pass(self, number: int) -> Any:
        with reported(f"{self._field} cannot be iterated", "correct its __iter__ or set_epoch"):
            if hasattr(self.dataset, "set_epoch"):
                self.dataset.set_epoch(number)
            self._iterator = iter(self.dataset)
        return self._read_within_pass()  # the first sample of the pass

    def _read_within_pass(self) -> Any:
        """Return the next sample, after comparing and sketching it; `_END` if no pass is under way or it has ended."""
        if self._iterator is None:
            return _END
        try:
            sample = next(self._iterator, _END)
        except Exception:
            fix = "correct the dataset or its files"
            with reported(f"sample {self.position} of {self._field} cannot be read", fix):
                raise
        if sample is _END:
            self.pass_samples = self.pass_samples or self.position
            return _END
        is_compared = self.differs_at is None and self.position < len(self._first)
        if is_compared and not self._first[self.position].matches(Fingerprint.of(sample)):
            self.differs_at = self.position
        self.sketch.add((sample,))
        self.position += 1
        return sample

    @contextmanager
    def _activate(self) -> Iterator[None]:
        """Run a block as the only rank, with this cursor's states of the global generators."""
        reader = act_as_reader(self.group, None) if self._sets_variables else alone(self.group)
        with reader, forked_generators(), correct_datasets():
            self._generators.restore()
            yield
            self._generators = GeneratorStates.now()
