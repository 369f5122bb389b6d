"""The speedup of a run over its baseline. The run's summary, the tables, the report and W&B all take it from here."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Protocol

from harness.errors import UserError
from harness.records.metrics import Summary, compare_at_common_value, compare_at_target
from harness.records.speedup_curves import Point, derive_curves
from harness.target import Target


class Trained(Protocol):
    """A run that has a summary and a curve, such as a stored run or one that has just ended."""

    @property
    def summary(self) -> Mapping[str, Any]:
        """The run's summary."""

    @property
    def evaluations(self) -> Sequence[Mapping[str, Any]]:
        """The run's rows and probes, in the order of their samples."""


@dataclass(frozen=True)
class Speedup:
    """The speedup as a pure function of a run and its baseline. It has two methods, so that a table needs no history.

    Both runs have the same target, and their times are already scaled to the median timing (`time_scale.py`).
    """

    run: Trained
    baseline: Trained

    def summarize(self) -> Summary:
        """Return the speedup and the efficiency with intervals. If a run missed the target, use a value both reach.

        Raises:
            UserError: if the runs had different targets.
        """
        entries = compare_at_target(self.run.summary, self.baseline.summary)
        if entries.get("speedup/throughput_over") == "run":
            target = Target.of(self.run.summary)
            with suppress(UserError):  # a baseline whose folder is gone has no curve
                entries |= compare_at_common_value(self.run.evaluations, self.baseline.evaluations, target)
        return entries

    def list_points(self) -> list[Point]:
        """Return the speedup and the efficiency at each value reached; during a run, only points that are final.

        Raises:
            UserError: if a history cannot be read.
        """
        has_ended = self.run.summary.get("run/status") != "running"
        return derive_curves(self.run.evaluations, self.baseline.evaluations, Target.of(self.run.summary), has_ended)
