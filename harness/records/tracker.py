"""The interface of trackers, which report one run to a service. `harness.records.tracking` has the services."""

from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from harness.errors import UserError
from harness.records.metrics import Row, Summary
from harness.records.record import Record


class Tracker(ABC):
    """Reports one run. As a context manager it ends the report on exit, as failed unless `finish` was called.

    To add a logger, write a dataclass that derives from this class, and name it as `_target_` in `tracking/NAME.yaml`.
    Each run gets its own copy, on which it calls `begin`, then `log` for new rows, and `finish` once.
    docs/guides/wandb.md has an example.
    """

    @property
    def hint(self) -> str:
        """One line that tells the user how to view the run; "" if there is nothing to view."""
        return ""

    def begin(self, name: str, folder: Path, config: Mapping[str, Any]) -> None:  # noqa: B027 - optional
        """Receive the run's name, its folder and its settings before the first row. A resumed run calls this again."""

    @abstractmethod
    def log(self, rows: Sequence[Row]) -> None:
        """Report new rows of the history. It is called during training, so it must not wait for a server."""

    def catch_up(self, rows: Sequence[Row]) -> None:  # noqa: B027 - optional
        """Receive the rows from before a resume, and report those that the service may be missing."""

    def replace_rows(self, rows: Sequence[Row]) -> None:  # noqa: B027 - optional
        """Receive the final history before `finish`. Its times may differ from those of the rows that were logged."""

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


def exit_code_of(summary: Mapping[str, Any]) -> int:
    """Return 0 if a summary is that of a finished run, else 1."""
    return int(summary.get("run/status") != "finished")


def report_record(tracker: Tracker, record: Record) -> None:
    """Finish a tracker with what a run's files hold, so that the service has the same rows, summary and status."""
    summary = record.summary()
    tracker.replace_rows(record.rows())
    tracker.finish(summary, exit_code_of(summary), record.manifest()["tags"])


@contextmanager
def reporting_errors(tracker: Tracker, record: Record | None, run_id: str) -> Iterator[None]:
    """Finish a tracker with the files of the run `run_id` if the block raises, as after a late Ctrl-C."""
    try:
        yield
    except BaseException:
        with suppress(UserError):  # the run has no files yet
            if record is not None and record.manifest().get("id") == run_id:
                report_record(tracker, record)
        raise
