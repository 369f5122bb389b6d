"""Groups runs: a cell holds runs that differ only in seed or repetition; twins are a real and a simulated cell."""

from collections.abc import Sequence
from dataclasses import dataclass

from harness.compare.reading.runs import Run
from harness.compare.reading.settings import COLUMNS, settings


@dataclass(frozen=True)
class Cell:
    """One or more runs that are equal in everything but seed and repetition.

    Args:
        replaced: disturbed runs that do not count, because their seeds were repeated with less disturbance.
    """

    runs: Sequence[Run]
    replaced: Sequence[Run] = ()

    @property
    def first_run(self) -> Run:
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
    def has_blown_up(self) -> bool:
        """Whether one of the runs blew up or diverged. The cell then has no speedup."""
        return any(run.has_blown_up for run in self.runs)

    @property
    def kind(self) -> str:
        """The clock of the runs: "real" or "simulated"."""
        return self.runs[0].kind

    @property
    def problem(self) -> str:
        """The problem of all runs."""
        return self.runs[0].problem

    @property
    def algorithm(self) -> str:
        """The algorithm of all runs, with its non-default settings."""
        return self.runs[0].algorithm

    @property
    def option(self) -> str:
        """The algorithm of all runs without its settings, such as `hogwild`."""
        return self.runs[0].manifest["tags"][0]

    @property
    def hardware(self) -> str:
        """The hardware of all runs, with the settings that vary in the comparison."""
        return self.runs[0].hardware

    @property
    def num_workers(self) -> int:
        """The number of workers of each run."""
        return self.runs[0].num_workers

    def values(self, key: str) -> list[float]:
        """Return the values of a key of `summary.json`, from the runs that have the key."""
        return [run.summary[key] for run in self.runs if key in run.summary]


def cells(runs: Sequence[Run]) -> list[Cell]:
    """Group runs that differ only in seed or repetition, in order of first appearance."""
    found: dict[tuple, list[Run]] = {}
    for run in runs:
        # Labels hide the algorithm's defaults, but another release may have given it others.
        hidden = [key for key in run.manifest.get("suited", ()) if not key.startswith("algorithm.")]
        same = [frozenset(settings({**run.manifest, "suited": hidden}, column).items()) for column in COLUMNS]
        same.append(frozenset(run.manifest.get("changes", ())))
        found.setdefault((run.kind, *run.manifest["tags"][:3], run.num_workers, *same), []).append(run)
    return [least_disturbed(each) for each in found.values()]


def least_disturbed(runs: Sequence[Run]) -> Cell:
    """Return a cell of the least disturbed repetitions of each seed."""
    marks = [(run.is_disturbed, run.has_disturbed_baseline) for run in runs]
    least: dict[int, tuple[bool, bool]] = {}
    for run, mark in zip(runs, marks, strict=True):
        least[run.seed] = min(mark, least.get(run.seed, mark))
    kept = tuple(run for run, mark in zip(runs, marks, strict=True) if mark == least[run.seed])
    return Cell(kept, tuple(run for run, mark in zip(runs, marks, strict=True) if mark != least[run.seed]))
