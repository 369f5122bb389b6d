"""Presents a stream as a sequence: sample i is the i-th sample that the stream yields, counted over all passes.

Every process reads the whole stream and takes its own positions, so that ranks need no messages to divide it. All
copies must then yield the same samples. The first ones are compared at once, and some later ones after the run.

In a run that divides the stream, the indices from `(rank + 1) * SHARE_INDICES` on are the positions in that rank's
share. Lower ones still mean the whole stream, whose first samples serve dry runs.
"""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import count
from typing import Any

from torch.utils.data import DataLoader, IterableDataset

from harness.data_files.stamps import joined
from harness.errors import UserError
from harness.problems.streams.alone import LOCK, alone, lacks_variables
from harness.problems.streams.cursor import Cursor
from harness.problems.streams.division import GIVE_A_SEED, REPETITIONS, find_division
from harness.problems.streams.fair_sample import FairSample, draw_training_sample
from harness.problems.streams.libraries import SeededWebDataset, is_of_datasets, is_webdataset, seed_webdataset
from harness.problems.streams.part import Division, StreamSource
from harness.problems.streams.samples import Fingerprint
from harness.problems.streams.share import StreamShare
from harness.problems.streams.sketch import Sketch

SHARE_INDICES = 2**42  # the number of sample indices that are reserved for each rank's share
USUAL_EPOCH = 10_000  # the number of samples in an epoch of a stream without a length
_COMPARED = 32  # the number of first samples that every reading must reproduce
_WINDOW_BYTES, _WINDOW_SAMPLES = 2**24, 2048  # the most that a cursor keeps, unless a batch is larger


def is_stream(dataset: Any) -> bool:
    """Return whether a dataset has to be iterated: it is an `IterableDataset`, or iterable and not map-style."""
    kind = type(dataset)
    is_map = hasattr(kind, "__len__") and hasattr(kind, "__getitem__")
    is_iterable = hasattr(kind, "__iter__") and not issubclass(kind, DataLoader)
    return issubclass(kind, IterableDataset) or (is_iterable and not is_map)


class Stream:
    """Reads an iterable dataset's samples by position, in bounded memory. A pickled `Stream` holds no samples.

    `len` counts the *head*: the first samples, which are kept, so that checks may read them in any order.

    Args:
        make: a picklable function that returns a new copy of the dataset.
        field: the setting that names the dataset.
        seed: the seed of the global generators that the dataset draws from.
        head_samples: the largest number of samples in the head, and in `training_sample`.
        epoch_samples: the number of samples in an epoch; None for the dataset's `len`, if it has one.
        make_divided: returns the dataset for a run that divides the stream; None for `make`.

    Attributes:
        length: the number of samples in an epoch; None if neither the dataset nor the user has stated it.
        pass_samples: the number of samples in the first pass; None until this process has read to its end.
        sample_bytes: the mean memory of the first samples.
        may_be_a_shard: whether the dataset asks for its rank but not for the number of ranks, as `files[rank]` does.
        may_divide: whether there is a sign that the dataset can be divided.
        must_repeat: whether a copy with other first samples is an error.
        source: what the parts of a divided stream read.
        shares: the open shares of this process, by rank.

    Raises:
        UserError: if the dataset is empty or fails.
    """

    def __init__(
        self,
        make: Callable[[], Any],
        field: str,
        seed: int,
        head_samples: int,
        epoch_samples: int | None = None,
        *,
        make_divided: Callable[[], Any] | None = None,
    ) -> None:
        self._make = make
        self.field = field
        self._seed = seed
        self._head_samples = head_samples
        self._first: list[Fingerprint] = []  # the first samples of the first reading, which later ones should repeat
        self._cursors: list[Cursor] = []  # the most recently used cursor comes last
        self.source = StreamSource(make_divided or make, field, seed)
        self.shares: dict[int, StreamShare] = {}
        self.must_repeat = False
        self._divisions: dict[tuple[int, int, int], Division] = {}  # the results of `divide`, by its arguments
        self._has_differed = False  # whether any reading has not matched `_first`
        self._sets_variables = False  # whether the dataset needs torchrun's variables RANK and WORLD_SIZE
        cursor = self._read_first_samples(epoch_samples)  # this sets `length`, `_first` and `_sets_variables`
        self._was_seeded = isinstance(cursor.dataset, SeededWebDataset)  # whether we had to add a missing seed
        self.pass_samples = cursor.pass_samples
        self.may_be_a_shard = cursor.group.gave_rank and not cursor.group.gave_size
        has_library = is_of_datasets(cursor.dataset) or is_webdataset(cursor.dataset)
        self._repetitions = 0 if make_divided else REPETITIONS  # for `is_repeatable`; our own datasets do not shuffle
        asks_for_rank = cursor.group.gave_rank or self._sets_variables
        self.may_divide = bool(make_divided) or has_library or asks_for_rank
        self.sample_bytes = 1 + sum(fingerprint.num_bytes for fingerprint in self._first) // len(self._first)
        self._kept = min(_WINDOW_SAMPLES, _WINDOW_BYTES // self.sample_bytes)  # the samples in a cursor's window

    def __getstate__(self) -> dict[str, Any]:
        state = {name: value for name, value in vars(self).items() if name not in ("_head", "training_sample")}
        return state | {"_cursors": [], "shares": {}}

    def __len__(self) -> int:
        return len(self._head)

    def __getitem__(self, position: int) -> Any:
        return self.__getitems__([position])[0]

    def __getitems__(self, positions: Sequence[int]) -> list[Any]:
        if len(positions) and positions[0] >= SHARE_INDICES:  # positions in a rank's share of the divided stream
            share = self.shares[positions[0] // SHARE_INDICES - 1]
            return share.read([position % SHARE_INDICES for position in positions])
        head = vars(self).get("_head", ())  # use the head only if it has been read already
        samples = {position: head[position] for position in positions if position < len(head)}
        if missing := sorted(set(positions) - samples.keys()):
            with LOCK:
                self._kept = max(self._kept, 2 * len(missing))  # a batch may be read again, whole or in parts
                cursor = self._take_cursor(missing[0])
                samples.update(zip(missing, cursor.read(missing, self._kept), strict=True))
                self._check_repetition(cursor)
                self._cursors.append(cursor)  # a failed cursor is not kept: its iterator would seem to have ended
                self.pass_samples = self.pass_samples or cursor.pass_samples
        return [samples[position] for position in positions]

    @property
    def num_samples(self) -> int:
        """The number of samples that count as an epoch."""
        return self.length or USUAL_EPOCH

    @property
    def version(self) -> str:
        """A stamp of the integers and text in the first samples."""
        return joined(fingerprint.digest.hex() for fingerprint in self._first)

    @property
    def window_samples(self) -> int:
        """The number of last samples that a reader of the whole stream keeps."""
        return self._kept

    @property
    def sketches(self) -> list[Sketch]:
        """The sketch of the cursor that has read furthest in this process, if there is one."""
        return [cursor.sketch for cursor in sorted(self._cursors, key=lambda cursor: cursor.position)[-1:]]

    @cached_property
    def training_sample(self) -> FairSample:
        """The samples on which `train/loss` is measured. Each process that evaluates draws them once."""
        return draw_training_sample(self, self._head_samples, self._seed)

    @cached_property
    def is_repeatable(self) -> bool:
        """Whether further copies of the dataset have yielded the same first samples."""
        if len(self._head) < len(self._first):  # reading the head compares it, but it may be too short
            self.skip_to(len(self._first))
        for _ in range(self._repetitions):
            cursor = self.open_cursor()
            cursor.first_pass(len(self._first))
            self._check_repetition(cursor)
        return not self._has_differed

    @property
    def is_unseeded(self) -> bool:
        """Whether the dataset, as the user has made it, has another order at every reading."""
        return self._was_seeded or not self.is_repeatable

    def divide(self, workers: int, shares: int, loaders: int) -> Division:
        """Return how to divide the stream, as `find_division` finds out. The result is cached."""
        key = workers, shares, loaders
        if key not in self._divisions:
            self._divisions[key] = find_division(self.source, self.is_repeatable, *key)
        return self._divisions[key]

    def begin_anew(self) -> None:
        """Drop the cursors that this process has inherited by a fork, since their threads exist only in the parent."""
        self._inherited, self._cursors = self._cursors, []  # keep the old cursors, or their finalizers would run

    def skip_to(self, position: int) -> None:
        """Read up to a position now, so that a run that resumes there does not read that far in its first step."""
        self.__getitems__([max(0, position - 1)])

    def batches(self, size: int) -> Iterator[list[Any]]:
        """Yield all samples without end, in lists of this size."""
        cursor = self.open_cursor()
        return (cursor.read(range(start, start + size), 1) for start in count(0, size))

    @cached_property
    def _head(self) -> list[Any]:
        cursor = self.open_cursor()
        head = cursor.first_pass(min(self._head_samples, self.length or self._head_samples))
        self.pass_samples = self.pass_samples or cursor.pass_samples
        self._check_repetition(cursor)
        return head

    def _read_first_samples(self, epoch_samples: int | None) -> Cursor:
        """Note the length and the first samples, and return their cursor.

        RANK and WORLD_SIZE are set only for a dataset that fails without them: others may infer that torchrun runs.
        """
        try:
            cursor = self.open_cursor()
            self.length = epoch_samples or _ask_for_length(cursor)
            self._first = list(map(Fingerprint.of, cursor.first_pass(_COMPARED)))
        except UserError as error:
            if self._sets_variables or not lacks_variables(error):
                raise
            self._sets_variables = True
            return self._read_first_samples(epoch_samples)
        return cursor

    def _check_repetition(self, cursor: Cursor) -> None:
        if cursor.differs_at is None:
            return
        self._has_differed = True
        if self.must_repeat:
            differs = f"sample {cursor.differs_at} of {self.field} differs each time that the stream is made"
            raise UserError(f"{differs}, so workers cannot agree on their samples: {GIVE_A_SEED}")

    def _take_cursor(self, position: int) -> Cursor:
        """Take the cursor that has the fewest samples to skip, or open another one if all are beyond the position.

        Simulated ranks, which are threads, share one cursor while they are close, and need at most one each.
        """
        usable = [cursor for cursor in self._cursors if cursor.oldest <= position]
        if usable:
            furthest = max(usable, key=lambda cursor: cursor.position)
            self._cursors.remove(furthest)
            return furthest
        del self._cursors[: -threading.active_count()]  # keep one cursor per thread, the most recently used ones
        return self.open_cursor()

    def open_cursor(self) -> Cursor:
        """Return a new reader of the whole stream, at its start."""

        def make_seeded() -> Any:
            return seed_webdataset(self._make(), self._seed)

        return Cursor(make_seeded, self.field, self._seed, self._first, sets_variables=self._sets_variables)


def _ask_for_length(cursor: Cursor) -> int | None:
    """Return the `len` of a dataset. Some, such as torch's `ChainDataset`, have a `__len__` that may raise an error."""
    with suppress(Exception), alone(cursor.group):
        return len(cursor.dataset) or None
    return None
