"""Lets the group `tracking` name a user's own `Tracker`, such as one for TensorBoard."""

import copy
import logging
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar, override

from harness.errors import UserError
from harness.problems.named.targets import reported
from harness.records.manifest import RunInfo
from harness.records.metrics import Row, Summary
from harness.records.tracker import Tracker
from harness.records.tracking import Tracking

logger = logging.getLogger(__name__)


def wrap_tracker(component: Any) -> Tracking:
    """Return the service for what the group `tracking` has built.

    Raises:
        UserError: if it is neither a tracker nor one of Twinclock's own services.
    """
    if isinstance(component, Tracker):
        return UsersTracking(component)
    if not isinstance(component, Tracking):
        path = f"{type(component).__module__}.{type(component).__name__}"
        raise UserError(f"tracking._target_={path} is of another kind: derive it from twinclock.Tracker")
    return component


@dataclass(frozen=True)
class UsersTracking(Tracking):
    """Reports each run to a copy of a user's tracker. The original stays unopened, so workers can receive it."""

    label: ClassVar[str] = "tracker"

    tracker: Tracker

    @override
    def open(self, info: RunInfo) -> Tracker:
        tracker = copy.deepcopy(self.tracker)
        folder = Path(info.folder or "")
        folder.mkdir(parents=True, exist_ok=True)
        with reported(f"tracking: {type(tracker).__name__}.begin fails", "correct its code or its settings"):
            tracker.begin(info.name, folder, copy.deepcopy(info.config))
        return _Guarded(tracker)


class _Guarded(Tracker):
    """Finishes a user's tracker only once. An error in it gives one warning, and never fails the run."""

    def __init__(self, tracker: Tracker) -> None:
        self._tracker = tracker
        self._has_ended = False
        self._has_failed = False

    @property
    @override
    def hint(self) -> str:
        with self._warn_on_error("hint"):
            return self._tracker.hint
        return ""  # after an error

    @override
    def log(self, rows: Sequence[Row]) -> None:
        with self._warn_on_error("log"):
            self._tracker.log([dict(row) for row in rows])

    @override
    def catch_up(self, rows: Sequence[Row]) -> None:
        with self._warn_on_error("catch_up"):
            self._tracker.catch_up([dict(row) for row in rows])

    @override
    def replace_rows(self, rows: Sequence[Row]) -> None:
        with self._warn_on_error("replace_rows"):
            self._tracker.replace_rows([dict(row) for row in rows])

    @override
    def finish(self, summary: Summary, exit_code: int, tags: Sequence[str] = ()) -> None:
        if not self._has_ended:
            self._has_ended = True
            with self._warn_on_error("finish"):
                self._tracker.finish(dict(summary), exit_code, tags)

    @contextmanager
    def _warn_on_error(self, method: str) -> Iterator[None]:
        try:
            with reported(f"tracking: {type(self._tracker).__name__}.{method} fails", "the run's files are complete"):
                yield
        except UserError as error:
            if not self._has_failed:
                logger.warning("%s", error)
            self._has_failed = True
