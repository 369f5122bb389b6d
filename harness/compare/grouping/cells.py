"""Groups the runs that differ only in their repetition into cells."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

lazy import pandas as pd

from harness.compare.reading.frames import RUN, SEED, group_rows, tabulate_histories, tabulate_settings
from harness.compare.reading.run import REPETITION, ComparedRun


@dataclass(frozen=True)
class Cell:
    """One or more runs that are equal in everything but seed and repetition.

    Args:
        replaced: disturbed runs that do not count, because their seeds were repeated with less disturbance.
    """

    runs: Sequence[ComparedRun]
    replaced: Sequence[ComparedRun] = ()

    @property
    def first_run(self) -> ComparedRun:
        """The run that stands for all where only their common settings matter."""
        return self.runs[0]

    @property
    def clock(self) -> str:
        """The kind of clock that measured the seconds of the runs: "wall" or "virtual"."""
        return self.first_run.clock

    @property
    def machine(self) -> str:
        """The hardware of all runs without its settings, such as `sim_ethernet`."""
        return self.first_run.machine

    @property
    def is_disturbed(self) -> bool:
        """Whether one of the runs shared its cores with other programs."""
        return any(run.is_disturbed for run in self.runs)

    @property
    def has_one_seed(self) -> bool:
        """Whether all runs repeat the same seed, so that they do not show how much seeds differ."""
        return len({run.repetition for run in self.runs}) == 1

    @property
    def has_blown_up(self) -> bool:
        """Whether one of the runs blew up or diverged. The cell then has no speedup."""
        return any(run.has_blown_up for run in self.runs)

    @property
    def kind(self) -> str:
        """The clock of the runs: "real" or "simulated"."""
        return self.first_run.kind

    @property
    def problem(self) -> str:
        """The problem of all runs."""
        return self.first_run.problem

    @property
    def algorithm(self) -> str:
        """The algorithm of all runs, with its non-default settings."""
        return self.first_run.algorithm

    @property
    def option(self) -> str:
        """The algorithm of all runs without its settings, such as `hogwild`."""
        return self.first_run.option

    @property
    def hardware(self) -> str:
        """The hardware of all runs, with the settings that vary in the comparison."""
        return self.first_run.hardware

    @property
    def num_workers(self) -> int:
        """The number of workers of each run."""
        return self.first_run.num_workers

    @cached_property
    def evaluations(self) -> pd.DataFrame:
        """The table of evaluations of the runs, one run after the other."""
        return tabulate_histories(self.runs)

    def values(self, key: str) -> list[float]:
        """Return the values of a key of `summary.json`, from the runs that have the key."""
        return [run.summary[key] for run in self.runs if key in run.summary]


def cells(runs: Sequence[ComparedRun]) -> list[Cell]:
    """Group runs that differ only in seed or repetition, in order of first appearance."""
    if not runs:
        return []
    frame = tabulate_settings(runs)
    roles = runs[0].roles
    columns = [name for name in frame.columns if name not in (RUN, SEED) and roles.get(name) != REPETITION]
    return [least_disturbed([runs[place] for place in places]) for places in group_rows(frame, columns)]


def least_disturbed(runs: Sequence[ComparedRun]) -> Cell:
    """Return a cell of the least disturbed repetitions of each seed."""
    least: dict[Any, tuple[bool, bool]] = {}
    for run in runs:
        disturbance = _rate_disturbance(run)
        least[run.repetition] = min(disturbance, least.get(run.repetition, disturbance))
    counting = []
    replaced = []
    for run in runs:
        if _rate_disturbance(run) == least[run.repetition]:
            counting.append(run)
        else:
            replaced.append(run)
    return Cell(tuple(counting), tuple(replaced))


def _rate_disturbance(run: ComparedRun) -> tuple[bool, bool]:
    """Return a key that is smallest for the least disturbed run. Its own disturbance outweighs its baseline's."""
    return run.is_disturbed, run.has_disturbed_baseline
