"""The interface through which an algorithm saves its model and optimizer by name, for loading in any layout."""

from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from typing import Any

from harness.core.checkpoints.chunks import ChunkReader, Shard
from harness.core.checkpoints.writing import Item

MODEL = "model"  # the first part of the keys of the weights
STATE = ("optimizer", "state")  # the optimizer's keys begin with this or with `GROUPS`, as in torch's `get_state_dict`
GROUPS = ("optimizer", "param_groups")


class NamedState(ABC):
    """A rank's shard of the run's model and optimizer. Ranks that hold the same element have the same value."""

    @abstractmethod
    def weights(self) -> Mapping[str, Shard]:
        """Return the trainable parameters, by their names in the unsplit model. They are not copies."""

    @abstractmethod
    def optimizer_items(self) -> Iterator[Item]:
        """Yield the optimizer's state under `STATE` and the options of its groups under `GROUPS`.

        The name of a group is any string that is equal on all ranks. The groups are sorted by their names.
        """

    @abstractmethod
    def groups(self) -> Mapping[str, list[str]]:
        """Return the names of this rank's parameters in each parameter group."""

    @abstractmethod
    def rest(self) -> Any:
        """Return the rank's remaining state, which it needs to resume in the same layout, as plain values."""

    @abstractmethod
    def load_(self, reader: ChunkReader, weights_key: str, rest: Any, is_moved: bool) -> None:
        """Restore the weights and the optimizer.

        Args:
            weights_key: the first part of the weights' keys.
            rest: the result of `rest()` on this rank, or on rank 0 if the checkpoint has another layout.
            is_moved: whether the checkpoint was saved in another layout.
        """
