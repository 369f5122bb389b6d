"""Gives all runs of a problem and clock one baseline: the best sequential setting among them and their baselines.

A run's own baseline has the run's learning rate, so a rate that harms the baseline would look like a speedup. The best
setting reaches the target with the most seeds, and then in the shortest time by the geometric mean. Each run is
compared with that setting's run of its own seed. If no setting reaches the target, the best one is that which gets
closest in the time of the shortest run. A setting that blew up is never the best.

A run loses nothing by that: it keeps its own baseline if the best one misses the target with its seed, and the own one
reaches it or has a better value in common with the run.

Runs with `baseline=<run id>` keep their baseline. So do searches and ensembles, which are compared with themselves on
one worker. A baseline whose folder is gone counts as far as the recorded speedups describe it, and only for the
recorded target.
"""

import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from statistics import fmean
from typing import Any

from harness.compare.grouping.cells import Cell, least_disturbed
from harness.compare.grouping.quantities import quantity, value
from harness.compare.ranking.references import ID, OWN_ID, own_id, references
from harness.compare.ranking.timings import align_times
from harness.compare.reading.labels import in_brackets
from harness.compare.reading.run import Run
from harness.compare.reading.runs import complete_runs
from harness.compare.reading.settings import depends_on_length, training
from harness.compare.reading.versions import number_versions
from harness.errors import UserError
from harness.records.canonical import find_class_name
from harness.records.metrics import COMMON_KEYS, TIMING_FACTOR, compare, compare_at_common_value
from harness.target import BLEW_UP, is_rough
from harness.terminal.doubts import CHEAPER_STEP, has_cheaper_step

TUNED = "speedup/baseline_tuned"
LIMIT = "speedup/baseline_limit"
# Keywords of the setting `baseline`; any other value is the id of a run.
FOUND = ("auto", "fresh", "full", "tuned", "none")

_TIME = "target/time_s"
_RESULT = ("speedup/baseline_name", "speedup/baseline_s", "speedup/throughput", "stat/efficiency_ratio")
_OF_ANY_BASELINE: tuple[str, ...] = ("speedup/self", "speedup/self_over", "speedup/tune_command", OWN_ID)
_OF_ANY_BASELINE += ("speedup/self_extent", "speedup/self_limit", TIMING_FACTOR)


@dataclass(frozen=True)
class Baseline:
    """The best sequential setting on one clock.

    Args:
        cell: the runs of this setting.
        tried: the number of sequential settings from which the baseline was chosen.
        is_tuned: whether `baseline=tuned` has found this setting.
    """

    cell: Cell
    tried: int
    is_tuned: bool

    def of_seed(self, seed: int) -> Run:
        """Return the baseline's run with this seed (the median of several), or its median run if none has the seed."""
        runs = [run for run in self.cell.runs if run.seed == seed] or self.cell.runs
        runs = [run for run in runs if _TIME in run.summary] or _take_longest(runs)
        return sorted(runs, key=lambda run: _order(Cell([run])))[len(runs) // 2]

    def find_partner(self, run: Run) -> Run | None:
        """Return the baseline's run for a run: `of_seed` among those on the same variant of the problem, if any."""
        partners = []
        for candidate in self.cell.runs:
            if all(candidate.settings.get(name) == value for name, value in run.problem_variant.items()):
                partners.append(candidate)
        return replace(self, cell=Cell(partners)).of_seed(run.seed) if partners else None

    def is_that_of(self, run: Run) -> bool:
        """Return whether a run's speedups are measured against this baseline."""
        return any(each.id == run.summary.get(ID) for each in self.cell.runs)


def shared(runs: Sequence[Run]) -> tuple[list[Run], list[Baseline]]:
    """Recompute the speedups of one problem's runs against each clock's best baseline. Return runs and baselines.

    A run keeps a baseline that the user has named, and so does an algorithm that is compared with itself. Times
    are aligned with repeated timings first (`timings.py`).
    """
    known = references(runs)
    aligned = align_times(runs, known, _list_repetitions(runs, known))
    known = {key: aligned.get(key, run) for key, run in known.items()}
    runs = [aligned.get(run.id, run) for run in runs]
    runs = [run.changed(own_baseline=known.get(own_id(run) or "")) for run in runs]
    best = {kind: _best([run for run in runs if run.kind == kind], known) for kind in ("real", "simulated")}
    compared = [_compared(run, best[run.kind]) for run in runs]
    return compared, [each for each in best.values() if each and any(map(each.is_that_of, compared))]


def against(run: Run, baseline: Run | None) -> Run:
    """Return a run with its speedups against a baseline; unchanged if the baseline is None or not comparable."""
    if run.has_blown_up:  # earlier versions recorded speedups for such a run
        kept = {key: each for key, each in run.summary.items() if not is_speedup(key)}
        return run.changed(summary=kept | {BLEW_UP: True})
    if baseline is None or not _is_comparable(run, baseline):
        return run
    if "run/changes" in run.summary or (LIMIT in run.summary and baseline.id == own_id(run)):
        return run  # the recorded speedups are all that is known
    summary = {key: each for key, each in run.summary.items() if key not in (LIMIT, "speedup/baseline_extent")}
    found = compare(summary, dict(baseline.summary))
    if summary.get(ID, baseline.id) != baseline.id:
        summary[OWN_ID] = own_id(run)
        # The same baseline on another network changes no number, so the summary's remarks on it still hold.
        if any(summary.get(key) != found.get(key) for key in _RESULT):
            summary = {key: each for key, each in summary.items() if not depends_on_baseline(key)}
    if "speedup/time_to_target" not in found and "target/common_value" not in summary:
        with suppress(UserError):  # a baseline whose folder is gone has no curve
            found |= compare_at_common_value(run.evaluations, baseline.evaluations, run.target)
    if _has_cheaper_step(run, baseline):
        found[CHEAPER_STEP] = True
    return run.changed(summary=summary | found, baseline=baseline)


def _has_cheaper_step(run: Run, baseline: Run) -> bool:
    """Return whether a run may gain more than its workers. A table's baseline may also have another optimizer."""
    if run.summary.get("time/clock") != "wall" and "measured/step_s" not in run.summary:
        return False
    optimizers = set()
    for compared in (run, baseline):
        optimizer = compared.manifest["config"].get("algorithm", {}).get("optimizer") or {}
        optimizers.add(find_class_name(optimizer))
    return len(optimizers - {""}) > 1 or has_cheaper_step(run.config, baseline.summary)


def _list_repetitions(runs: Sequence[Run], known: Mapping[str, Run]) -> list[list[Run]]:
    """Group the real baselines that are no rows of the table by their setting and seed."""
    ids = {run.id for run in runs}
    baselines = [run for key, run in known.items() if key not in ids and run.kind == "real" and _is_sequential(run)]
    groups: dict[tuple, list[Run]] = {}
    for baseline in number_versions(complete_runs(baselines)):
        key = _setting(baseline), baseline.seed, _TIME in baseline.summary
        problem = [baseline.settings.get(name) for name in runs[0].problem_variant]
        groups.setdefault((*key, *problem), []).append(baseline)
    return [*groups.values()]


def depends_on_baseline(key: str) -> bool:
    """Return whether a key of `summary.json` is out of date when a run gets another baseline."""
    return key in ("stat/efficiency_ratio", *COMMON_KEYS) or (
        key.startswith("speedup/") and key not in _OF_ANY_BASELINE
    )


def is_speedup(key: str) -> bool:
    """Return whether a key of `summary.json` compares a run with another one."""
    return depends_on_baseline(key) or key.startswith("speedup/")


def _compared(run: Run, best: Baseline | None) -> Run:
    if best is None or _is_named(run) or is_its_own_measure(run):
        return against(run, run.own_baseline)
    # A twin's step was timed in turns with that of its own baseline too.
    is_timed_beside = TIMING_FACTOR in run.summary or "measured/step_s" in run.summary
    keeps_own = is_timed_beside and any(baseline.id == own_id(run) for baseline in best.cell.runs)
    found = against(run, run.own_baseline if keeps_own else best.find_partner(run) or run.own_baseline)
    if found.baseline is None:
        return found
    if _TIME not in found.baseline.summary:
        own = against(run, run.own_baseline)
        if _rate_comparison(own) > _rate_comparison(found):
            return own
    kept = {key: each for key, each in found.summary.items() if not (best.is_tuned and key == "speedup/tune_command")}
    return found.changed(summary=kept | {TUNED: best.is_tuned})


def _rate_comparison(run: Run) -> float:
    """Return a number that is larger if a run is compared with its baseline at a better value."""
    if "speedup/time_to_target" in run.summary:
        return math.inf
    if "target/common_value" not in run.summary:
        return -math.inf
    return run.summary["target/common_value"] * (1 if run.target.rises else -1)


def _take_longest(runs: Sequence[Run]) -> list[Run]:
    """Return the runs that processed the most samples."""
    most = max(run.summary.get("progress/sample", 0) for run in runs)
    return [run for run in runs if run.summary.get("progress/sample", 0) == most]


def _best(runs: Sequence[Run], known: Mapping[str, Run]) -> Baseline | None:
    """Return the best sequential setting among some runs and their baselines; None if there is none."""
    runs = [run for run in runs if not is_its_own_measure(run) and LIMIT not in run.summary]
    ids = dict.fromkeys([*(run.id for run in runs), *map(own_id, runs), *(run.summary.get(ID) for run in runs)])
    found: dict[tuple, list[Run]] = {}
    sequential = [known[key] for key in filter(None, ids) if key in known and _is_sequential(known[key])]
    for run in number_versions(complete_runs(sequential)):
        found.setdefault(_setting(run), []).append(run)
    cells = [cell for cell in map(_cell, found.values()) if not cell.has_blown_up or cell.values(_TIME)]
    if not cells:
        return None
    best = min(cells, key=_order)
    if not best.values(_TIME):
        shortest_s = min(run.summary.get("time/run_s", 0.0) for cell in cells for run in _take_longest(cell.runs))
        best = min(cells, key=lambda cell: (_measure_gap(cell, shortest_s), _order(cell)))
    tuned = {run.summary.get(ID) for run in runs if run.summary.get(TUNED)}
    tuned |= {own_id(run) for run in runs if run.config.get("baseline") == "tuned"}
    return Baseline(best, len({name for name, *_ in found}), any(run.id in tuned for run in best.runs))


def _setting(run: Run) -> tuple:
    """Return the key that identifies a sequential setting, name first. The budget may differ between its seeds."""
    config = run.config
    option, machine, *_ = run.manifest["tags"]
    epochs = config.get("budget", {}).get("epochs") if depends_on_length(config) else None
    return (option, in_brackets(run.name, option), machine, epochs), training(run.manifest)


def _cell(runs: Sequence[Run]) -> Cell:
    """Return a setting's runs as a cell. Of each seed, it has the runs that tell most about the time to the target."""
    marks = [(_TIME in run.summary, not is_rough(run.summary)) for run in runs]
    best = {run.repetition: mark for mark, run in sorted(zip(marks, runs, strict=True), key=lambda pair: pair[0])}
    return least_disturbed([run for run, mark in zip(runs, marks, strict=True) if mark == best[run.repetition]])


def _measure_gap(cell: Cell, time_s: float) -> float:
    """Return by how much a setting's longest runs miss the target at best, within a time; infinite if unknown."""
    with suppress(UserError):  # a baseline whose folder is gone has no curve
        return fmean(
            min((run.target.gap(row) for row in run.evaluations if row["time/run_s"] <= time_s), default=math.inf)
            for run in _take_longest(cell.runs)
        )
    return math.inf


def _order(cell: Cell) -> tuple[int, float, float]:
    """Return the sort key of a setting. Settings that never reach the target are ordered by throughput."""
    seeds = {run.seed for run in cell.runs if _TIME in run.summary}
    time, rate = (quantity(cell, partial(value, key=key)) for key in (_TIME, "perf/samples_per_s"))
    # A rough time counts at its latest, so that it does not replace an exact one by the luck of its interpolation.
    latest = 1 + max((run.summary["target/uncertainty_frac"] for run in cell.runs if is_rough(run.summary)), default=0)
    return -len(seeds), latest * time.value if time else math.inf, -rate.value if rate else 0.0


def _is_sequential(run: Run) -> bool:
    """Return whether a run had one worker with one thread, and no server to send anything to."""
    threads = run.config.get("hardware", {}).get("intra_op_threads", 1)
    return run.num_workers == 1 and threads == 1 and not run.summary.get("comm/bytes_total")


def _is_named(run: Run) -> bool:
    return run.config.get("baseline", "auto") not in FOUND


def is_its_own_measure(run: Run) -> bool:
    """Return whether a run is compared with itself on one worker, like a search, which trains many models."""
    if "search/trials" in run.summary or "ensemble/members" in run.summary:
        return True
    option = run.option
    own = run.own_baseline
    return own is not None and own.id != run.id and not _is_named(run) and own.manifest["tags"][0] == option != "sgd"


def _is_comparable(run: Run, baseline: Run) -> bool:
    """Return whether a run finished with the baseline's target and training set, whose file may have changed."""
    if run.status != "finished" or "perf/samples_per_s" not in run.summary or run.target != baseline.target:
        return False
    own = _epoch_samples(run.summary)
    other = _epoch_samples(baseline.summary)
    return own is None or other is None or math.isclose(own, other, rel_tol=1e-10)


def _epoch_samples(summary: Mapping[str, Any]) -> float | None:
    if "target/samples_per_s" not in summary:
        return None
    return summary["target/samples_per_s"] * summary[_TIME] / summary["stat/epochs_to_target"]
