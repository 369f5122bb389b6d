"""Makes a stream of `datasets` keep the rows that `take`, `skip` or a filter by index select from the whole stream.

`datasets` applies such a *cut* to the files of each rank and loader separately, and after `set_epoch` to another order.
The training set `rows.skip(40)` then contains rows of the test set `rows.take(40)`. Here a cut and all stages before it
count as one file with a fixed order, which `datasets` divides by rows. Later stages still shuffle in every epoch.

Import this module only after the user's code has imported `datasets`.
"""

import copy
from collections.abc import Iterator
from typing import Any, Self

from datasets.iterable_dataset import _BaseExamplesIterable
from typing_extensions import override

from harness.problems.streams.libraries import is_cut


def fix_cuts(stage: Any) -> Any:
    """Return a copy of the last stage of a stream, in which every cut always selects the same rows."""
    if is_cut(stage):
        return _FixedRows(stage)
    stage = copy.copy(stage)
    if hasattr(stage, "ex_iterable"):
        stage.ex_iterable = fix_cuts(stage.ex_iterable)
    if hasattr(stage, "ex_iterables"):
        stage.ex_iterables = [fix_cuts(each) for each in stage.ex_iterables]
    return stage


class _FixedRows(_BaseExamplesIterable):
    """Presents a cut as a single file. It has no attribute `ex_iterable`, through which `datasets` reseeds shuffles."""

    def __init__(self, cut: Any) -> None:
        super().__init__()
        self._cut = copy.copy(cut)

    @override
    def __iter__(self) -> Iterator[Any]:
        return iter(self._cut)

    @property
    @override
    def iter_arrow(self) -> Any:
        return self._cut.iter_arrow

    @property
    @override
    def is_typed(self) -> bool:
        return self._cut.is_typed

    @property
    @override
    def features(self) -> Any:
        return self._cut.features

    @property
    @override
    def num_shards(self) -> int:
        return 1

    @property
    @override
    def sleep_on_threads_shutdown(self) -> bool:
        return self._cut.sleep_on_threads_shutdown

    @override
    def shuffle_data_sources(self, generator: Any) -> Self:
        self._cut.shuffle_data_sources(generator)  # `take` and `skip` raise an error, which later stages expect
        return self

    @override
    def shard_data_sources(self, num_shards: int, index: int, contiguous: bool = True) -> Self:
        return self

    @override
    def _init_state_dict(self) -> dict[str, Any]:
        self._state_dict = state = self._cut._init_state_dict()
        return state
