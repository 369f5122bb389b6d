"""Gives a problem's runs on equal machines one baseline: the best sequential setting among them and their baselines.

A run's own baseline has the run's learning rate, so a rate that harms the baseline would look like a speedup. The best
setting reaches the target with the most seeds, and then in the shortest time by the geometric mean. Each run is
compared with that setting's run of its own seed. If no setting reaches the target, the best one is that which gets
closest in the time of the shortest run. A setting that blew up is never the best. Neither is one whose memory was
interleaved over several NUMA nodes, if it has also run with local memory.

Several commands may have timed the best setting (`timings.py`). A run then gets the timing of its own command.

The best setting may miss the target with a run's seed. The run then keeps its own baseline if that one reaches the
target, or if the best value that the run and its baseline both reach is better with the own baseline.

Runs with `baseline=<run id>` keep their baseline. So do searches and ensembles, which are compared with themselves on
one worker.
"""

import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from statistics import fmean
from typing import Any

from harness.compare.grouping.cells import Cell, least_disturbed
from harness.compare.grouping.machines import identify_machine
from harness.compare.grouping.quantities import quantity, value
from harness.compare.ranking import timings
from harness.compare.ranking.candidates import FOUND as FOUND
from harness.compare.ranking.candidates import is_named, list_sequential_runs
from harness.compare.ranking.references import ID, attach_baselines, own_id
from harness.compare.ranking.timings import describe_training, get_command, has_timed_baseline
from harness.compare.reading.labels import in_brackets, list_common_settings
from harness.compare.reading.run import Run
from harness.compare.reading.runs import complete_runs
from harness.compare.reading.settings import depends_on_length, training
from harness.compare.reading.versions import number_versions
from harness.errors import UserError
from harness.records.canonical import find_class_name
from harness.records.metrics import COMMON_KEYS, INTERVAL_KEYS, RANGE_KEYS, TIMING_KEYS, compare_at_common_value
from harness.records.speedup import Speedup
from harness.records.time_scale import BEST_FACTOR, OWN_ID
from harness.target import BLEW_UP, Target, is_rough
from harness.terminal.caveats import MACHINES, SPEED_CHANGE
from harness.terminal.doubts import CHEAPER_STEP, has_cheaper_step
from harness.terminal.speedup import AGE

TUNED = "speedup/baseline_tuned"
FROM_RECIPE = "speedup/baseline_from_recipe"
LIMIT = "speedup/baseline_limit"  # why only the throughput, or nothing, can be compared with a run's baseline

_TIME = "target/time_s"
_RESULT = ("speedup/baseline_name", "speedup/baseline_s", "speedup/throughput", "stat/efficiency_ratio")
_OF_ANY_BASELINE: tuple[str, ...] = ("speedup/self", "speedup/self_over", OWN_ID)  # these outlast a change of baseline
_OF_ANY_BASELINE += ("speedup/tune_command", "speedup/recipe_command")
_OF_ANY_BASELINE += ("speedup/self_extent", "speedup/self_limit", "speedup/self_margin_frac", *TIMING_KEYS)
_SEVERAL_MACHINES = "the speedups have different baselines, one for each machine, so compare machines by their times"


@dataclass(frozen=True)
class Baseline:
    """The best sequential setting on one machine.

    Args:
        cell: the runs of this setting.
        tried: the number of sequential settings from which the baseline was chosen.
        is_tuned: whether `baseline=tuned` has found this setting.
        is_from_recipe: whether the problem's recipe has measured this setting as the best.
        machine: the key of `identify_machine`; "" if the baseline serves all rows of its clock.
    """

    cell: Cell
    tried: int
    is_tuned: bool
    is_from_recipe: bool = False
    machine: str = ""

    def serves(self, run: Run) -> bool:
        """Return whether a run had this baseline's clock and machine."""
        return run.kind == self.cell.kind and (not self.machine or self.machine == identify_machine(run))

    def of_seed(self, seed: int) -> Run:
        """Return the baseline's run with this seed (the median of several), or its median run if none has the seed."""
        with_seed = [run for run in self.cell.runs if run.seed == seed]
        runs = with_seed or self.cell.runs
        runs = _take_reached(runs) or _take_longest(runs)
        ranked = sorted(runs, key=lambda run: _rank_setting(Cell([run])))
        return ranked[len(ranked) // 2]

    def find_partner(self, run: Run) -> Run | None:
        """Return the baseline's run to compare a run with; None if none had the run's variant of the problem."""
        partners = []
        for candidate in self.cell.runs:
            if all(candidate.settings.get(name) == value for name, value in run.problem_variant.items()):
                partners.append(candidate)
        if not partners:
            return None
        timed = [other for other in partners if (get_command(other), other.seed) == (get_command(run), run.seed)]
        if timed and has_timed_baseline(run):  # prefer the timing that the run's own command has measured
            partners = timed
        return replace(self, cell=Cell(partners)).of_seed(run.seed)

    def is_that_of(self, run: Run) -> bool:
        """Return whether a run's speedups are measured against this baseline."""
        return _has_run(self.cell, run.summary.get(ID))


def shared(runs: Sequence[Run]) -> tuple[list[Run], list[Baseline]]:
    """Recompute the speedups of one problem's runs against each machine's best baseline. Return runs and baselines.

    A run keeps a baseline that the user has named, and so does an algorithm that is compared with itself.
    """
    compared = attach_baselines(runs)
    baselines = []
    for kind in ("real", "simulated"):
        places_by_machine: dict[str, list[int]] = {}
        for place, run in enumerate(runs):
            if run.kind == kind:
                places_by_machine.setdefault(identify_machine(run), []).append(place)
        for machine, places in places_by_machine.items():
            machine_runs = [compared[place] for place in places]
            best = _choose_baseline(machine_runs)
            if best and len(places_by_machine) > 1:
                best = _name_machine(replace(best, machine=machine), machine_runs)
            for place, run in zip(places, _compare_on_machine(machine_runs, best), strict=True):
                compared[place] = run
            if best and any(best.is_that_of(compared[place]) for place in places):
                baselines.append(best)
    return _add_caveat_on_machines(compared), baselines


def _compare_on_machine(runs: Sequence[Run], best: Baseline | None) -> list[Run]:
    """Compare runs with `best`. If the machine's speed has changed, no run gets a timing from another command."""
    compared = [_compare_with_best(run.changed(baseline=None), best) for run in runs]
    change = timings.describe_speed_change(compared)
    if not change:
        return compared
    for place, run in enumerate(compared):
        if run.baseline and has_timed_baseline(run) and get_command(run.baseline) != get_command(run):
            jobs = [other for other in runs if get_command(other) == get_command(run)]
            compared[place] = _compare_with_best(runs[place].changed(baseline=None), _choose_baseline(jobs))
    return [run.changed(summary={**run.summary, SPEED_CHANGE: change}) for run in compared]


def _name_machine(baseline: Baseline, runs: Sequence[Run]) -> Baseline:
    """Return a baseline whose label has the settings that set the machine of its runs apart."""
    settings = ",".join(list_common_settings([run.hardware for run in runs]))
    labelled_runs = [run.changed(varied={"hardware": settings, **run.varied}) for run in baseline.cell.runs]
    return replace(baseline, cell=replace(baseline.cell, runs=labelled_runs))


def _add_caveat_on_machines(runs: Sequence[Run]) -> list[Run]:
    """Return the runs, with a caveat for those on a clock whose speedups have baselines of several machines."""
    noted = list(runs)
    for kind in ("real", "simulated"):
        places = [place for place, run in enumerate(runs) if run.kind == kind and ID in run.summary]
        has_several_baselines = len({runs[place].summary[ID] for place in places}) > 1
        if has_several_baselines and len({identify_machine(runs[place]) for place in places}) > 1:
            for place in places:
                noted[place] = runs[place].changed(summary={**runs[place].summary, MACHINES: _SEVERAL_MACHINES})
    return noted


def against(run: Run, baseline: Run | None) -> Run:
    """Return a run with its speedups against a baseline; unchanged if the baseline is None or not comparable."""
    if run.has_blown_up:  # earlier versions recorded speedups for such a run
        without_speedups = {key: number for key, number in run.summary.items() if not is_speedup(key)}
        return run.changed(summary=without_speedups | {BLEW_UP: True})
    if baseline is None or not _is_comparable(run, baseline):
        return run
    if "run/changes" in run.summary or (LIMIT in run.summary and baseline.id == own_id(run)):
        return run  # a resume has changed the run, or its baseline is limited: only the recorded speedups are known
    summary = dict(run.summary)
    for stale_key in (LIMIT, "speedup/baseline_extent", BEST_FACTOR, AGE):
        summary.pop(stale_key, None)
    speedups = _compute_speedups(run, baseline, summary)
    if summary.get(ID, baseline.id) != baseline.id:
        summary[OWN_ID] = own_id(run)
        # The same baseline on another network changes no number, so the summary's remarks on it still hold.
        if any(summary.get(key) != speedups.get(key) for key in _RESULT):
            summary = {key: number for key, number in summary.items() if not depends_on_baseline(key)}
    if _has_cheaper_step(run, baseline):
        speedups[CHEAPER_STEP] = True
    return run.changed(summary=summary | speedups, baseline=baseline)


def _compute_speedups(run: Run, baseline: Run, summary: Mapping[str, Any]) -> dict[str, Any]:
    """Return a run's speedups against a baseline. The ranges in its `summary` are scaled like its throughput."""
    speedups = Speedup(run, baseline).summarize()
    if run.has_chosen_target and "speedup/time_to_target" in speedups:  # the files of such a table have both speedups
        speedups |= compare_at_common_value(run.evaluations, baseline.evaluations, run.target)
    for key in RANGE_KEYS:
        if key in summary and "speedup/throughput" in summary:
            speedups[key] = summary[key] * (speedups["speedup/throughput"] / summary["speedup/throughput"])
    if baseline.id != own_id(run) and baseline.time_scale != 1:
        speedups[BEST_FACTOR] = baseline.time_scale
    return speedups


def _has_cheaper_step(run: Run, baseline: Run) -> bool:
    """Return whether a speedup may exceed the number of workers, through a cheaper step or another optimizer."""
    if run.summary.get("time/clock") != "wall" and "measured/step_s" not in run.summary:
        return False
    optimizers = set()
    for compared in (run, baseline):
        optimizer = compared.config.get("algorithm", {}).get("optimizer") or {}
        optimizers.add(find_class_name(optimizer))
    return len(optimizers - {""}) > 1 or has_cheaper_step(run.config, baseline.summary)


def depends_on_baseline(key: str) -> bool:
    """Return whether a key of `summary.json` is out of date when a run gets another baseline."""
    if key in ("stat/efficiency_ratio", *COMMON_KEYS, *INTERVAL_KEYS):
        return True
    return key.startswith("speedup/") and not key.startswith("speedup/timing") and key not in _OF_ANY_BASELINE


def is_speedup(key: str) -> bool:
    """Return whether a key of `summary.json` compares a run with another one."""
    return depends_on_baseline(key) or key.startswith("speedup/")


def _compare_with_best(run: Run, best: Baseline | None) -> Run:
    """Return a run compared with the best baseline, or with its own one in the cases listed at the top of this file."""
    if best is None or is_named(run) or is_its_own_measure(run):
        return against(run, run.own_baseline)
    baseline = best.find_partner(run) or run.own_baseline
    if baseline and _has_timed_itself(run, baseline):
        baseline = run.own_baseline
    compared = against(run, baseline)
    if compared.baseline is None:
        return compared
    if _TIME not in compared.baseline.summary:  # this baseline missed the target, so the run's own one may tell more
        against_own_baseline = against(run, run.own_baseline)
        if _rate_comparison(against_own_baseline) > _rate_comparison(compared):
            return against_own_baseline
    summary = dict(compared.summary)
    if best.is_tuned:
        summary.pop("speedup/tune_command", None)
    summary[TUNED] = best.is_tuned
    summary.pop(FROM_RECIPE, None)
    if best.is_from_recipe:
        summary[FROM_RECIPE] = True
    return compared.changed(summary=summary)


def _has_timed_itself(run: Run, best: Run) -> bool:
    """Return whether the run's own baseline, which its command has timed, can stand in for `best`."""
    baseline = run.own_baseline
    if baseline is None or not has_timed_baseline(run):
        return False
    if baseline.id == best.id or get_command(best) == get_command(run):
        return baseline.id == best.id
    # Another command has timed `best`. The run's own timing is preferred if it is as exact, and of the same training.
    is_as_exact = LIMIT not in run.summary and _rate_time(baseline) >= _rate_time(best)
    return is_as_exact and describe_training(baseline) == describe_training(best)


def _has_run(cell: Cell, run_id: str | None) -> bool:
    return any(run.id == run_id for run in cell.runs)


def _rate_comparison(run: Run) -> float:
    """Return a number that is larger if a run is compared with its baseline at a better value."""
    if "speedup/time_to_target" in run.summary:
        return math.inf
    if "target/common_value" not in run.summary:
        return -math.inf
    if run.target.rises:
        return run.summary["target/common_value"]
    return -run.summary["target/common_value"]


def _take_reached(runs: Sequence[Run]) -> list[Run]:
    """Return the runs that have a time to the target."""
    return [run for run in runs if _TIME in run.summary]


def _take_longest(runs: Sequence[Run]) -> list[Run]:
    """Return the runs that processed the most samples."""
    most = max(run.summary.get("progress/sample", 0) for run in runs)
    return [run for run in runs if run.summary.get("progress/sample", 0) == most]


def _choose_baseline(runs: Sequence[Run]) -> Baseline | None:
    """Return the best sequential setting among some runs and their baselines; None if there is none."""
    runs = [run for run in runs if not is_its_own_measure(run) and LIMIT not in run.summary]
    runs_by_setting: dict[tuple, list[Run]] = {}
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
    return Baseline(best, max(len(names), len(originals)), _is_tuned(best, runs), is_from_recipe)


def _read_memory_policy(run: Run) -> str | None:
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


def _is_tuned(cell: Cell, runs: Sequence[Run]) -> bool:
    """Return whether `baseline=tuned` has chosen a run of the cell as the baseline of one of `runs`."""
    for run in runs:
        if run.summary.get(TUNED) and _has_run(cell, run.summary.get(ID)):
            return True
        if run.config.get("baseline") == "tuned" and _has_run(cell, own_id(run)):
            return True
    return False


def _identify_setting(run: Run) -> tuple:
    """Return the key that identifies a sequential setting, name first. The budget may differ between its seeds."""
    epochs = None
    if depends_on_length(run.config):
        epochs = run.config.get("budget", {}).get("epochs")
    name = (run.option, in_brackets(run.name, run.option), run.machine, epochs)
    return name, training(run.manifest)


def _build_cell(runs: Sequence[Run]) -> Cell:
    """Return a setting's runs as a cell. Of each seed, it has the runs that tell most about the time to the target."""
    best_ratings: dict[Any, tuple[bool, bool]] = {}
    for run in runs:
        rating = _rate_time(run)
        best_ratings[run.repetition] = max(rating, best_ratings.get(run.repetition, rating))
    return least_disturbed([run for run in runs if _rate_time(run) == best_ratings[run.repetition]])


def _rate_time(run: Run) -> tuple[bool, bool]:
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


def is_its_own_measure(run: Run) -> bool:
    """Return whether a run is compared with itself on one worker, like a search, which trains many models."""
    if "search/trials" in run.summary or "ensemble/members" in run.summary:
        return True
    baseline = run.own_baseline
    if baseline is None or baseline.id == run.id or is_named(run):
        return False
    return baseline.option == run.option and run.option != "sgd"


def _is_comparable(run: Run, baseline: Run) -> bool:
    """Return whether a run finished with the baseline's target and samples per epoch. A data file may have changed."""
    if run.status != "finished" or "perf/samples_per_s" not in run.summary or run.target != baseline.target:
        return False
    run_samples = _count_epoch_samples(run.summary)
    baseline_samples = _count_epoch_samples(baseline.summary)
    if run_samples is None or baseline_samples is None:
        return True
    return math.isclose(run_samples, baseline_samples, rel_tol=1e-10)


def _count_epoch_samples(summary: Mapping[str, Any]) -> float | None:
    if "target/samples_per_s" not in summary:
        return None
    return summary["target/samples_per_s"] * summary[_TIME] / summary["stat/epochs_to_target"]
