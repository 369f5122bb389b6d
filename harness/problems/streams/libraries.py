"""Divides and seeds the streams of `datasets` and WebDataset. Only the user's code imports these libraries."""

import copy
import random
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, nullcontext
from importlib import import_module
from itertools import islice
from typing import Any

from torch.utils.data import get_worker_info

from harness.environment.patching import patch
from harness.problems.streams.cuts import fix_cuts, is_cut

_PREPARE = "_prepare_ex_iterable_for_iteration"  # the method by which a stream of `datasets` sets up a pass


def is_of_datasets(dataset: Any) -> bool:
    """Return whether a dataset is a stream of Hugging Face's `datasets`; False if that library was never imported."""
    return isinstance(dataset, getattr(sys.modules.get("datasets"), "IterableDataset", ()))


def is_webdataset(dataset: Any) -> bool:
    """Return whether a dataset is a pipeline of WebDataset."""
    return isinstance(dataset, getattr(sys.modules.get("webdataset"), "DataPipeline", ()))


def seed_webdataset(dataset: Any, seed: int) -> Any:
    """Wrap a WebDataset that would shuffle by the time of day. Return any other dataset as it is."""
    if is_webdataset(dataset) and any(_lacks_seed(stage) for stage in dataset.pipeline):
        return SeededWebDataset(dataset, seed, splits=False)
    return dataset


def split_by_rank(dataset: Any, rank: int, size: int) -> Any:
    """Return one rank's share of a stream of `datasets`: whole files if `size` divides their number, else rows."""
    return import_module("datasets.distributed").split_dataset_by_node(dataset, rank, size)


def count_undivided_files(dataset: Any) -> int:
    """Return the number of files of a stream of `datasets` that is split by rows, not by files; else 0."""
    for rows in _find_streams(dataset):
        is_split = getattr(getattr(rows, "_distributed", None), "world_size", 1) > 1
        if is_split and rows.num_shards == rows._ex_iterable.num_shards:  # a split by files would leave it fewer
            return rows.num_shards
    return 0


def has_shuffle_buffer(dataset: Any) -> bool:
    """Return whether a stream of `datasets` shuffles its rows in a buffer."""
    return any(hasattr(stage, "buffer_size") for stage in _list_stages(dataset))


def has_cut(dataset: Any) -> bool:
    """Return whether a stream of `datasets` selects rows by their position."""
    return any(map(is_cut, _list_stages(dataset)))


def has_slice(dataset: Any) -> bool:
    """Return whether a wrapped WebDataset selects samples by their position."""
    stages = dataset.stages if isinstance(dataset, SeededWebDataset) else []
    return any(getattr(stage, "f", None) is islice for stage in stages)  # `f` is the function that a stage applies


def _list_stages(dataset: Any) -> Iterator[Any]:
    """Yield all stages (the source, and each `map`, `shuffle` and so on) of the streams that `_find_streams` finds."""
    stages: list[Any] = [getattr(rows, "_ex_iterable", None) for rows in _find_streams(dataset)]
    while stages:
        stage = stages.pop()
        yield stage
        stages += [stage.ex_iterable] if hasattr(stage, "ex_iterable") else getattr(stage, "ex_iterables", [])


def _find_streams(dataset: Any) -> list[Any]:
    """Return the streams of `datasets` among the dataset itself and its attributes."""
    attributes = getattr(dataset, "__dict__", {}).values()
    return list(filter(is_of_datasets, (dataset, *attributes)))


def correct_datasets(fixes_cuts: Callable[[], bool] = lambda: True) -> AbstractContextManager[Any]:
    """Return a context in which every stream of `datasets` keeps its held-out rows apart, and can resume in a loader.

    `cuts.py` explains the first correction. The second skips a load: `datasets` 5.2 loads a loader's state first into
    the whole stream, which fails if that has other stages, and only then into the loader's own stream.

    Args:
        fixes_cuts: returns whether the first correction applies to a pass that begins.
    """
    stream_class = getattr(sys.modules.get("datasets"), "IterableDataset", None)
    original = getattr(stream_class, _PREPARE, None)
    if original is None:
        return nullcontext()

    def prepare_iteration(rows: Any, *arguments: Any, **options: Any) -> Any:
        with ExitStack() as changes:
            if fixes_cuts() and has_cut(rows):
                changes.enter_context(patch(rows, "_ex_iterable", fix_cuts(rows._ex_iterable)))
                if getattr(rows._distributed, "strategy", None) == "shards":  # this refuses fewer files than ranks
                    changes.enter_context(patch(rows._distributed, "strategy", "auto"))
            if get_worker_info() is not None and not (arguments or options):  # `iter(batch_size)` loads only once
                changes.enter_context(patch(rows, "_starting_state_dict", None))
            return original(rows, *arguments, **options)

    return patch(stream_class, _PREPARE, prepare_iteration)


class SeededWebDataset:
    """A WebDataset whose order depends only on the seed, the epoch and its reader.

    The ranks of a replica then get equal samples, and so do a run and its twin.

    Args:
        splits: whether `split_by_node` replaces the default node splitter, which fails on several ranks.
    """

    def __init__(self, dataset: Any, seed: int, splits: bool) -> None:
        self._dataset = dataset
        self._seed = seed
        self._splits = splits
        self._epoch = 0

    def __len__(self) -> int:
        return len(self._dataset)

    def __iter__(self) -> Iterator[Any]:
        dataset = copy.copy(self._dataset)
        dataset.pipeline = [self._prepare_stage(stage, number) for number, stage in enumerate(dataset.pipeline)]
        return iter(dataset)

    @property
    def stages(self) -> list[Any]:
        """The stages of the user's pipeline."""
        return self._dataset.pipeline

    @property
    def is_resampled(self) -> bool:
        """Whether every reader draws its shards with replacement."""
        return any(isinstance(stage, sys.modules["webdataset"].ResampledShards) for stage in self.stages)

    def set_epoch(self, epoch: int) -> None:
        """Choose the order of the next pass."""
        self._epoch = epoch
        if hasattr(self._dataset, "set_epoch"):
            self._dataset.set_epoch(epoch)

    def _prepare_stage(self, stage: Any, number: int) -> Any:
        """Return the stage that takes the place of the pipeline's stage `number` in this epoch's pass."""
        library = sys.modules["webdataset"]
        if stage is library.single_node_only:
            return library.split_by_node if self._splits else iter  # as a stage, `iter` passes everything on
        if stage is library.compat.check_empty:  # a loader may have no shard, if its worker has some
            return iter
        if isinstance(stage, library.ResampledShards | library.detshuffle):
            stage = copy.copy(stage)
            stage.epoch += self._epoch  # these stages count their passes themselves
        if not _lacks_seed(stage):
            return stage
        stage = copy.copy(stage)
        generator = random.Random(f"{self._seed} {self._epoch} {number}")
        if isinstance(stage, library.ResampledShards):
            stage.deterministic = True
            stage.seed += generator.getrandbits(31)
        else:  # all ranks get the same seed, since they may split the shards after this shuffle
            stage.kw = {**stage.kw, "rng": generator}
        return stage


def _lacks_seed(stage: Any) -> bool:
    library = sys.modules["webdataset"]
    if isinstance(stage, library.ResampledShards):
        return not stage.deterministic
    if not isinstance(stage, library.filters.FilterFunction) or stage.f is not library.shuffle().f:  # not a shuffle
        return False
    return len(stage.args) < 3 and stage.kw.get("rng") is None and stage.kw.get("seed") is None  # args[2] is `rng`
