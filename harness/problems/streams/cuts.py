"""Makes a stream of `datasets` keep the rows that `take`, `skip` or a filter by index select from the whole stream.

`datasets` applies such a *cut* to the files of each rank and loader separately, and after `set_epoch` to another order.
The training set `rows.skip(40)` then contains rows of the test set `rows.take(40)`. Here a cut and all stages before it
count as one file with a fixed order, which `datasets` divides by rows. Later stages still shuffle in every epoch.
"""

import copy
from collections.abc import Iterator
from typing import Any, Self


def is_cut(stage: Any) -> bool:
    """Return whether a stage is a filter by index, or a `take` or `skip` of a stream that was not yet split by rank."""
    is_filter = hasattr(stage, "mask_column_name") and getattr(stage, "with_indices", False)
    return is_filter or getattr(stage, "split_when_sharding", False)


def fix_cuts(stage: Any) -> Any:
    """Return a copy of a stream's chain of stages, given its last one, in which every cut selects fixed rows."""
    if is_cut(stage):
        return _FixedRows(stage)
    stage = copy.copy(stage)
    if hasattr(stage, "ex_iterable"):  # the stage that this one reads from
        stage.ex_iterable = fix_cuts(stage.ex_iterable)
    if hasattr(stage, "ex_iterables"):  # several sources, as when streams are interleaved
        stage.ex_iterables = [fix_cuts(source) for source in stage.ex_iterables]
    return stage


class _FixedRows:
    """Presents a cut to `datasets` as a stage with a single file. Its rows and its state are those of the cut."""

    num_shards = 1

    def __init__(self, cut: Any) -> None:
        self._cut = copy.copy(cut)

    def __getattr__(self, name: str) -> Any:
        if name in ("_cut", "ex_iterable"):  # `datasets` reseeds the shuffles that it finds through `ex_iterable`
            raise AttributeError(name)
        return getattr(self._cut, name)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._cut)

    def shuffle_data_sources(self, generator: Any) -> Self:
        self._cut.shuffle_data_sources(generator)  # `take` and `skip` raise an error, which later stages expect
        return self

    def shard_data_sources(self, num_shards: int, index: int, contiguous: bool = True) -> Self:
        return self  # a single file cannot be divided

    def split_shard_indices_by_worker(self, num_shards: int, index: int, contiguous: bool = True) -> list[int]:
        return [0] if index == 0 else []  # only the first loader gets the file
