"""The part of a divided stream that one loader reads, and its state for checkpoints.

A dataset or its iterator keeps its position by `state_dict` and `load_state_dict`, as for torchdata's
`StatefulDataLoader`. That class is not used: it divides a stream among loaders only by starting processes, which
simulated ranks lack, and it does not tell the dataset a rank.

All parts begin a pass with equally seeded global generators, so that `random.shuffle(files)` agrees among them. The
dataset's state is taken one sample early. A resumed part reads that sample again with the generators as they were when
the pass began, which repeats such a shuffle, and only then restores them, which continues random augmentation.
"""

import copy
import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple

from harness.errors import UserError
from harness.problems.named.targets import reported
from harness.problems.streams.alone import LoaderInfo, OneRank, act_as_reader
from harness.problems.streams.libraries import (
    SeededWebDataset,
    correct_datasets,
    is_of_datasets,
    is_webdataset,
    split_by_rank,
)
from harness.state.random_streams import GeneratorStates, forked_generators, seed_generators
from harness.state.stateful import plain

Way = Literal["rank", "library", "worker_info"]
Resuming = Literal["state", "pass", "start", "anew"]
_END = object()  # returned in place of a sample when a pass over the dataset has ended


@dataclass(frozen=True)
class Division:
    """How a run divides its stream.

    Args:
        way: what makes the shares differ. rank: the dataset asks for its rank; library: its library splits it by rank;
            worker_info: it knows only `get_worker_info()`, which then counts the loaders of all workers.
        shares: the number of different batches in a step. Ranks that split one model read the same share.
        loaders: the number of loaders of each worker; 0 if the worker reads its share itself.
        resuming: how a part finds its position again. state: by `load_state_dict`; pass: it reads its current pass
            again; start: it reads all passes again; anew: it cannot, and begins the next pass.
        draws: whether the dataset draws from the global generators after its first sample.
        loses_buffer: whether the dataset's state lacks its shuffle buffer.
        undivided_files: the number of files that all ranks read, since `datasets` cannot divide them; else 0.
        has_cut: whether a stream of `datasets` selects rows by their position, so that its files are not divided.
        has_slice: whether a WebDataset selects samples by their position, which each reader counts for itself.
    """

    way: Way
    shares: int
    loaders: int
    resuming: Resuming = "start"
    draws: bool = False
    loses_buffer: bool = False
    undivided_files: int = 0
    has_cut: bool = False
    has_slice: bool = False


class StreamSource(NamedTuple):
    """A function that returns a new copy of a dataset, the setting that names it, and the seed of its reading."""

    make: Callable[[], Any]
    field: str
    seed: int


class StreamChunk(NamedTuple):
    """Consecutive samples of a part, whether its pass has ended, and the part's state after them, if it was wanted."""

    samples: list[Any]
    ends_pass: bool
    state: dict[str, Any] | None


class Part:
    """Reads a new copy of a dataset as one loader of one worker, pass after pass.

    Attributes:
        group: the default process group that the dataset sees.
        info: the result of `get_worker_info()` while the dataset is iterated.
        generators: the states of the global generators that the dataset draws from.
    """

    def __init__(self, source: StreamSource, division: Division, share: int, loader: int) -> None:
        self._source = source
        self._division = division
        self._share = share
        self._name = f"share {share} of {source.field}"
        loaders = max(1, division.loaders)
        number = share * loaders + loader  # this loader's index among those of all shares
        self.group = OneRank(share, division.shares)
        self.info = LoaderInfo(loader, loaders, source.seed + number) if division.loaders else None
        if division.way == "worker_info":
            self.group = OneRank()
            self.info = LoaderInfo(number, division.shares * loaders, source.seed + number)
        self._iterator: Iterator[Any] | None = None  # None between passes
        self._pass = 0
        self._count = 0  # the number of samples that this pass has yielded
        self._saved: dict[str, Any] = {"count": 0}  # the last states of the dataset and its iterator, and their count
        self._is_loaded = False  # whether this pass began with the dataset's `load_state_dict`
        self._fixes_cuts = True  # False for the rest of a pass that was saved by a version without `cuts.py`
        with forked_generators(source.seed):
            self.dataset = self._make_dataset()
            self.generators = GeneratorStates.now()

    @property
    def has_state(self) -> bool:
        """Whether the dataset, or the iterator of the current pass, can save its position."""
        return _is_stateful(self.dataset) or _is_stateful(self._iterator)

    def has_drawn_since(self, states: GeneratorStates) -> bool:
        """Return whether the dataset has used the global generators since `generators` had this value."""
        with self._activate():
            return states.have_advanced()

    def read(self, size: int, with_state: bool = False) -> StreamChunk:
        """Return the next `size` samples, or fewer if the pass ends before."""
        samples: list[Any] = []
        with self._activate():
            while len(samples) < size:
                if with_state and len(samples) == size - 1 and self._count:  # one sample early: see the top of the file
                    self._save_position()
                sample = self._take_sample()
                if sample is _END:
                    if with_state:
                        self._save_position()
                    break
                samples.append(sample)
        state = {"pass": self._pass, "count": self._count, "saved": self._saved, "generators": tuple(self.generators)}
        return StreamChunk(samples, len(samples) < size, state if with_state else None)

    def resume(self, state: Mapping[str, Any]) -> None:
        """Bring a new part to the position of a `StreamChunk.state`, by the method that `Division.resuming` names."""
        resuming = self._division.resuming
        if resuming == "anew":
            self._pass = state["pass"] + (state["count"] > 0)  # skip the rest of a pass that has begun
            return
        with self._activate(resumes=True):
            while resuming == "start" and self._pass < state["pass"]:  # read all earlier passes again
                self._take_sample()
            self._pass = state["pass"]
            self._saved = state["saved"]
            self._count = self._saved["count"]  # 0 unless the dataset or its iterator has saved a state
            self._begin_pass(copy.deepcopy(self._saved))
            while self._count < state["count"]:  # read from there up to the checkpoint's position
                if self._take_sample() is not _END:
                    continue
                if resuming != "state":
                    fix = "restore its files, or start a new run"
                    raise UserError(f"{self._name} ends before the sample that the checkpoint had reached: {fix}")
                # The state lacks a shuffle buffer, which held the rest of the pass. The next chunk reports the end.
                self._pass = state["pass"]
                self._count = state["count"]
                self._iterator = iter(())
            if self._count:
                GeneratorStates(*state["generators"]).restore()

    def _make_dataset(self) -> Any:
        splits = self._division.way == "library"
        with act_as_reader(self.group, None):  # a DataLoader's dataset is made before its loaders start
            dataset = self._source.make()
            if is_webdataset(dataset):
                dataset = SeededWebDataset(dataset, self._source.seed, splits)
            elif splits and is_of_datasets(dataset):
                dataset = split_by_rank(dataset, self._share, self._division.shares)
        if self.info is not None:
            self.info.dataset = dataset
        return dataset

    def _take_sample(self) -> Any:
        """Return the next sample, or `_END` once at the end of each pass."""
        sample = next(self._begin_pass({}) if self._iterator is None else self._iterator, _END)
        if sample is _END and self._pass and not self._count:  # a loaded state may be that of the last pass's end
            sample = next(self._begin_pass({}), _END)
        if sample is _END and self._pass and not self._count:  # the dataset may wrap an exhausted iterator
            seed_generators(self._source.seed)
            self.dataset = self._make_dataset()
            sample = next(self._begin_pass({}), _END)
        if sample is not _END:
            self._count += 1
            return sample
        if self._is_loaded:  # `datasets` would begin every later pass at the loaded position
            self.dataset.load_state_dict(self.dataset.state_dict())
            self._is_loaded = False
        self._iterator = None
        self._pass += 1
        self._count = 0
        return _END

    def _begin_pass(self, saved: Mapping[str, Any]) -> Iterator[Any]:
        """Return a new iterator over the dataset, at the saved position if there is one."""
        if self._pass:  # the first pass goes on with the generators that the dataset was made with
            seed_generators(zlib.crc32(f"{self._source.seed} {self._pass}".encode()))
        if hasattr(self.dataset, "set_epoch"):
            self.dataset.set_epoch(self._pass)
        self._is_loaded = "dataset" in saved
        self._fixes_cuts = saved.get("fixes_cuts", not self._is_loaded)
        if self._is_loaded:
            self.dataset.load_state_dict(saved["dataset"])
        iterator = iter(self.dataset)
        if "iterator" in saved:
            iterator.load_state_dict(saved["iterator"])
        self._iterator = iterator
        return iterator

    def _save_position(self) -> None:
        if self._division.resuming != "state":  # the other methods need no state of the dataset
            return
        self._saved = {"count": self._count, "fixes_cuts": self._fixes_cuts}
        holders: dict[str, Any] = {"dataset": self.dataset, "iterator": self._iterator}
        for name, holder in holders.items():
            if _is_stateful(holder):
                self._saved[name] = copy.deepcopy(plain(holder.state_dict(), f"{self._source.field}.state_dict()"))

    @contextmanager
    def _activate(self, resumes: bool = False) -> Iterator[None]:
        """Run a block with this part's rank, loader and generators, and report an error of the dataset in one line."""
        with act_as_reader(self.group, self.info), forked_generators(), correct_datasets(lambda: self._fixes_cuts):
            self.generators.restore()
            try:
                yield
            except Exception:
                what = f"sample {self._count} of {self._name} cannot be read"
                fix = "correct the dataset or its files"
                if resumes:
                    what = f"{self._name} cannot go back to its position in the checkpoint"
                    fix = "resume with the dataset and packages that saved it, or start a new run with weights.load"
                with reported(what, fix):
                    raise
            self.generators = GeneratorStates.now()


def _is_stateful(holder: Any) -> bool:
    return hasattr(holder, "state_dict") and hasattr(holder, "load_state_dict")
