"""The interface of trackers, which report one run to a service. `harness.records.tracking` has the services."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from types import TracebackType
from typing import Self

from harness.records.metrics import Row, Summary


class Tracker(ABC):
    """Reports one run. As a context manager it ends the report on exit, as failed unless `finish` was called."""

    @property
    @abstractmethod
    def hint(self) -> str:
        """One line that tells the user how to view the run; "" if there is nothing to view."""

    @abstractmethod
    def log(self, rows: Sequence[Row]) -> None:
        """Report new rows of the history. It is called during training, so it must not wait for a server."""

    def catch_up(self, rows: Sequence[Row]) -> None:  # noqa: B027 - optional
        """Receive the rows from before a resume, and report those that the service may be missing."""

    @abstractmethod
    def finish(self, summary: Summary, exit_code: int, tags: Sequence[str] = ()) -> None:
        """Report the summary and end the report. A second call does nothing.

        Args:
            exit_code: 0 for a run that finished.
            tags: tags that became known during the run.
        """

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.finish({}, exit_code=1)
