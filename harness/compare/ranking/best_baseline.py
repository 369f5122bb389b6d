"""Chooses the best sequential setting among some runs of one machine and their baselines.

The best setting reaches the target with the most seeds, and then in the shortest time by the geometric mean. If no
setting reaches the target, the best one is that which gets closest in the time of the shortest run. A setting that blew
up is never the best. Neither is one whose memory was interleaved over several NUMA nodes, if it has also run with local
memory.
"""

import math
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import cycle
from statistics import fmean
from typing import Any

from harness.compare.grouping.cells import Cell, least_disturbed
from harness.compare.grouping.machines import identify_machine
from harness.compare.grouping.quantities import quantity, value
from harness.compare.ranking.candidates import is_named, list_sequential_runs
from harness.compare.ranking.references import own_id
from harness.compare.ranking.timings import get_command, has_timed_baseline
from harness.compare.reading.labels import in_brackets
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.runs import complete_runs
from harness.compare.reading.settings import depends_on_length, training
from harness.compare.reading.versions import number_versions
from harness.errors import UserError
from harness.records.time_scale import ID
from harness.target import Target, is_rough
from harness.terminal.speedup import has_suited_rate

TUNED = "speedup/baseline_tuned"
FROM_RECIPE = "speedup/baseline_from_recipe"
LIMIT = "speedup/baseline_limit"  # why only the throughput, or nothing, can be compared with a run's baseline

_TIME = "target/time_s"


@dataclass(frozen=True)
class Baseline:
    """The best sequential setting on one machine.

    Args:
        cell: the runs of this setting.
        tried: the number of sequential settings from which the baseline was chosen.
        is_tuned: whether `baseline=tuned` has found this setting.
        is_from_recipe: whether the problem's recipe has measured this setting as the best.
        machine: the key of `identify_machine`; "" if the baseline serves all rows of its clock.
        has_suited_rate: whether it is the own baseline of a run whose rate was searched, or is that of its problem.
    """

    cell: Cell
    tried: int
    is_tuned: bool
    is_from_recipe: bool = False
    machine: str = ""
    has_suited_rate: bool = False

    def serves(self, run: ComparedRun) -> bool:
        """Return whether a run had this baseline's clock and machine."""
        return run.kind == self.cell.kind and (not self.machine or self.machine == identify_machine(run))

    def of_seed(self, seed: int) -> ComparedRun:
        """Return the baseline's run with this seed (the median of several), or its median run if none has the seed."""
        with_seed = [run for run in self.cell.runs if run.seed == seed]
        runs = with_seed or self.cell.runs
        runs = _take_reached(runs) or _take_longest(runs)
        ranked = sorted(runs, key=lambda run: _rank_setting(Cell([run])))
        return ranked[len(ranked) // 2]

    def pair_seeds(self, runs: Sequence[ComparedRun]) -> dict[int, int]:
        """Return for each seed of some runs the seed to pass to `of_seed`.

        Several seeds that the baseline lacks take its seeds in turn, first those that none of the runs has. So the
        interval of their speedup includes the baseline's spread. A single one gets the median run.
        """
        seeds = {run.seed for run in runs}
        pairs = {seed: seed for seed in seeds}
        lacking = sorted(seeds - {run.seed for run in self.cell.runs})
        if len(lacking) > 1:
            available = {run.seed for run in _take_reached(self.cell.runs) or self.cell.runs}
            partners = [*sorted(available - seeds), *sorted(available & seeds)]
            pairs |= zip(lacking, cycle(partners), strict=False)
        return pairs

    def find_partner(self, run: ComparedRun, seed: int) -> ComparedRun | None:
        """Return the baseline's run to compare a run with; None if none had the run's variant of the problem.

        Args:
            seed: the seed that `pair_seeds` has given the run.
        """
        partners = []
        for candidate in self.cell.runs:
            if all(candidate.settings.get(name) == value for name, value in run.problem_variant.items()):
                partners.append(candidate)
        if not partners:
            return None
        timed = [other for other in partners if (get_command(other), other.seed) == (get_command(run), run.seed)]
        if timed and has_timed_baseline(run):  # prefer the timing that the run's own command has measured
            partners = timed
        return replace(self, cell=Cell(partners)).of_seed(seed)

    def is_that_of(self, run: ComparedRun) -> bool:
        """Return whether a run's speedups are measured against this baseline."""
        return _has_run(self.cell, run.summary.get(ID))


def choose_baseline(runs: Sequence[ComparedRun]) -> Baseline | None:
    """Return the best sequential setting among some runs and their baselines; None if there is none."""
    runs = [run for run in runs if not is_its_own_measure(run) and LIMIT not in run.summary]
    runs_by_setting: dict[tuple, list[ComparedRun]] = {}
    for run in number_versions(complete_runs(list_sequential_runs(runs))):
        runs_by_setting.setdefault(_identify_setting(run), []).append(run)
    local_names = set()
    for (name, _), setting_runs in runs_by_setting.items():
        if _read_memory_policy(setting_runs[0]) == "first_touch":
            local_names.add(name)
    names = set()
    cells = []
    for (name, _), setting_runs in runs_by_setting.items():
        if name in local_names and _read_memory_policy(setting_runs[0]) == "interleave":
            continue
        names.add(name)
        cell = _build_cell(setting_runs)
        if not cell.has_blown_up or cell.values(_TIME):
            cells.append(cell)
    if not cells:
        return None
    best = min(cells, key=_rank_setting)
    if not best.values(_TIME):
        best = _choose_closest(cells)
    is_from_recipe = any(run.summary.get(FROM_RECIPE) and _has_run(best, run.summary.get(ID)) for run in runs)
    originals = {run.own_baseline.algorithm for run in runs if run.own_baseline and not is_named(run)}
    is_suited = any(has_suited_rate(run.summary) and not is_named(run) and _has_run(best, own_id(run)) for run in runs)
    tried = max(len(names), len(originals))
    return Baseline(best, tried, _is_tuned(best, runs), is_from_recipe, has_suited_rate=is_suited)


def _read_memory_policy(run: ComparedRun) -> str | None:
    """Return the policy that placed a run's memory on NUMA nodes; None if its machine had only one."""
    hardware = run.config.get("hardware", {})
    placement = hardware.get("memory") or hardware  # a simulation has these settings in its model of memory
    cores = run.manifest.get("facts", {}).get("topology") or ()
    num_nodes = placement.get("sockets") or len({core.get("node") for core in cores})
    return placement.get("memory_policy") if num_nodes > 1 else None


def _choose_closest(cells: Sequence[Cell]) -> Cell:
    """Return the setting that gets closest to the target in the time of the shortest run."""
    lengths_s = []
    for cell in cells:
        for run in _take_longest(cell.runs):
            lengths_s.append(run.summary.get("time/run_s", 0.0))
    shortest_s = min(lengths_s)
    return min(cells, key=lambda cell: (_measure_gap(cell, shortest_s), _rank_setting(cell)))


def _is_tuned(cell: Cell, runs: Sequence[ComparedRun]) -> bool:
    """Return whether `baseline=tuned` has chosen a run of the cell as the baseline of one of `runs`."""
    for run in runs:
        if run.summary.get(TUNED) and _has_run(cell, run.summary.get(ID)):
            return True
        if run.config.get("baseline") == "tuned" and _has_run(cell, own_id(run)):
            return True
    return False


def _identify_setting(run: ComparedRun) -> tuple:
    """Return the key that identifies a sequential setting, name first. The budget may differ between its seeds."""
    epochs = None
    if depends_on_length(run.config):
        epochs = run.config.get("budget", {}).get("epochs")
    name = (run.option, in_brackets(run.name, run.option), run.machine, epochs)
    return name, training(run.manifest)


def _build_cell(runs: Sequence[ComparedRun]) -> Cell:
    """Return a setting's runs as a cell. Of each seed, it has the runs that tell most about the time to the target."""
    best_ratings: dict[Any, tuple[bool, bool]] = {}
    for run in runs:
        rating = rate_time(run)
        best_ratings[run.repetition] = max(rating, best_ratings.get(run.repetition, rating))
    return least_disturbed([run for run in runs if rate_time(run) == best_ratings[run.repetition]])


def rate_time(run: ComparedRun) -> tuple[bool, bool]:
    """Return whether a run has a time to the target, and whether that is exact. A larger pair tells more."""
    return _TIME in run.summary, not is_rough(run.summary)


def _measure_gap(cell: Cell, time_s: float) -> float:
    """Return by how much a setting's longest runs miss the target at best, within a time; infinite if unknown."""
    with suppress(UserError):  # a history may be damaged
        smallest_gaps = []
        for run in _take_longest(cell.runs):
            target = Target(0.0) if run.target.level is None else run.target  # without a target, the lowest loss counts
            gaps = [target.gap(row) for row in run.evaluations if row["time/run_s"] <= time_s]
            smallest_gaps.append(min(gaps, default=math.inf))
        return fmean(smallest_gaps)
    return math.inf


def _rank_setting(cell: Cell) -> tuple[int, float, float]:
    """Return a setting's sort key: the most seeds at the target first, then the shortest time, then the throughput."""
    seeds = {run.seed for run in _take_reached(cell.runs)}
    time = quantity(cell, partial(value, key=_TIME))
    rate = quantity(cell, partial(value, key="perf/samples_per_s"))
    # A rough time counts at its latest, so that it does not replace an exact one by the luck of its interpolation.
    uncertainties = [run.summary["target/uncertainty_frac"] for run in cell.runs if is_rough(run.summary)]
    latest_s = math.inf
    if time:
        latest_s = (1 + max(uncertainties, default=0)) * time.value
    slowness = -rate.value if rate else 0.0
    return -len(seeds), latest_s, slowness


def is_its_own_measure(run: ComparedRun) -> bool:
    """Return whether a run is compared with itself on one worker, like a search, which trains many models."""
    if "search/trials" in run.summary or "ensemble/members" in run.summary:
        return True
    baseline = run.own_baseline
    if baseline is None or baseline.id == run.id or is_named(run):
        return False
    return baseline.option == run.option and run.option != "sgd"


def _has_run(cell: Cell, run_id: str | None) -> bool:
    return any(run.id == run_id for run in cell.runs)


def _take_reached(runs: Sequence[ComparedRun]) -> list[ComparedRun]:
    """Return the runs that have a time to the target."""
    return [run for run in runs if _TIME in run.summary]


def _take_longest(runs: Sequence[ComparedRun]) -> list[ComparedRun]:
    """Return the runs that processed the most samples."""
    most = max(run.summary.get("progress/sample", 0) for run in runs)
    return [run for run in runs if run.summary.get("progress/sample", 0) == most]
