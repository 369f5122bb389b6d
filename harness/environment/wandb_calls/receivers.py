"""Decides who receives the calls that a user's code makes to `wandb`. The place in which that code runs decides.

| place | receiver |
|---|---|
| a rank that trains or serves | `harness/core/worker/rank_receiver.py` makes curves of the numbers |
| an evaluation | `harness/core/user_logs/logged.py` keeps numbers and media in the run's folder |
| imports, building, dry runs and warm-ups | `EarlyReceiver` keeps the keys, so that the run can warn of lost ones |
| a loader process, or a thread that the user has started | `RefusingReceiver` says that nothing is recorded |
"""

import os
import sys
from collections.abc import Mapping
from functools import cache
from typing import Any, ClassVar, override

SUMMARY = "summary/"  # prefixes the keys of `wandb.summary`, so that they replace no result and no curve
PLACES = "in a metric, and in all that an algorithm's `train` calls, such as a loss or a model"


class Receiver:
    """Receives the calls of one place.

    Attributes:
        records: whether the values reach the run. Elsewhere, `wandb.init` begins a run of the user's own.
        summary: the values that `wandb.summary` has in this place.
        pid: the process that can record the calls. A fork of it cannot.
    """

    records: ClassVar[bool] = False

    def __init__(self) -> None:
        self.summary: dict[str, Any] = {}
        self.pid = os.getpid()

    def log_nested(self, data: Mapping[str, Any]) -> None:
        """Record the values of `wandb.log`, as the user has passed them."""
        self.log(flatten_values(data))

    def log(self, data: Mapping[str, Any]) -> None:
        """Record the values of `wandb.log`, which are not nested."""

    def set_summary(self, key: str, value: Any) -> None:
        """Record a value that has been put into `summary`."""

    def note(self, sentence: str) -> None:
        """Tell the user, once, that a call has no effect."""

    def prepare(self) -> None:
        """Get ready for calls, now that wandb has been imported."""

    def get_folder(self) -> str | None:
        """Return the value of `wandb.run.dir`; None if this place has no folder."""
        return None


class EarlyReceiver(Receiver):
    """Remembers the keys of calls outside of training. Most are dry runs, so it is not yet known if a value is lost.

    Attributes:
        keys: the keys since the run's components began to be built.
        notices: the sentences about calls without effect since then.
    """

    def __init__(self) -> None:
        super().__init__()
        self.keys: set[str] = set()
        self.notices: set[str] = set()

    def clear(self) -> None:
        """Forget the calls of earlier runs."""
        self.summary.clear()
        self.keys.clear()
        self.notices.clear()

    @override
    def log(self, data: Mapping[str, Any]) -> None:
        self.keys.update(data)

    @override
    def set_summary(self, key: str, value: Any) -> None:
        self.keys.add(SUMMARY + key)

    @override
    def note(self, sentence: str) -> None:
        self.notices.add(sentence)


class RefusingReceiver(Receiver):
    """Tells the user that the values of this process or thread cannot reach the run."""

    @override
    def log(self, data: Mapping[str, Any]) -> None:
        print_note(f"W&B gets no value from a loader process or a thread of your own: log it {PLACES}")

    @override
    def set_summary(self, key: str, value: Any) -> None:
        self.log({key: value})

    @override
    def note(self, sentence: str) -> None:
        print_note(sentence)


def is_nested(value: Any) -> bool:
    """Return whether a logged value holds further ones. A mapping with a `_type` is one value of W&B's."""
    return isinstance(value, Mapping) and "_type" not in value


def flatten_values(data: Mapping[Any, Any], prefix: str = "") -> dict[str, Any]:
    """Return nested values under the keys that W&B gives them.

    >>> flatten_values({"terms": {"penalty": 1}, "norm": 2})
    {'terms.penalty': 1, 'norm': 2}
    """
    flat: dict[str, Any] = {}
    for key, value in data.items():
        if is_nested(value):
            flat |= flatten_values(value, f"{prefix}{key}.")
        else:
            flat[f"{prefix}{key}"] = value
    return flat


@cache
def print_note(sentence: str) -> None:
    """Print a note, once in this process."""
    print(f"note: {sentence}", file=sys.stderr, flush=True)
