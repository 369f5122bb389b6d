"""What an algorithm provides so that its model and optimizer are saved by name, and can be loaded in another layout."""

from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from typing import Any

from harness.core.checkpoints.chunks import Reader, Shard
from harness.core.checkpoints.writing import Item

MODEL = "model"
STATE, GROUPS = ("optimizer", "state"), ("optimizer", "param_groups")  # as in torch's `get_state_dict`


class NamedState(ABC):
    """A rank's part of the one model of a run, and of its optimizer. Ranks that hold the same element agree on it."""

    @abstractmethod
    def weights(self) -> Mapping[str, Shard]:
        """Return the trainable parameters, by their names in the unsplit model. They are not copies."""

    @abstractmethod
    def optimizer_items(self) -> Iterator[Item]:
        """Yield the optimizer's state under `STATE` and the options of its groups under `GROUPS`.

        A group is named by any text that all ranks agree on, and that sorts it among the others.
        """

    @abstractmethod
    def groups(self) -> Mapping[str, list[str]]:
        """Return the names of this rank's parameters in each of these groups."""

    @abstractmethod
    def rest(self) -> Any:
        """Return the rank's remaining state, which it needs to resume in the same layout, as plain values."""

    @abstractmethod
    def load_(self, reader: Reader, weights_key: str, rest: Any, is_moved: bool) -> None:
        """Restore the weights and the optimizer.

        Args:
            weights_key: the first part of the weights' keys.
            rest: what `rest` has returned on this rank; on rank 0 if the layout was another one.
        """
