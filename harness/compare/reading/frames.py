"""Runs as two tidy pandas tables: one with a row for each run, and one with a row for each evaluation.

    run         clock      algorithm  hardware.num_workers  algorithm.period  seed  target/time_s  eval/accuracy  ...
    c49bf73b12  simulated  local_sgd                     4                16     0         0.0215          0.87
    a3519cd380  simulated  all_reduce                    4                       0         0.0374          0.86

Both begin with the run's id, its clock, its options, its workers, every other setting that varies, and its seed. The
columns `option.algorithm`, `option.hardware` and `option.problem` repeat the options, as on W&B and in the records. The
keys of `summary.json` follow in the table of runs, and those of `history.jsonl` in the table of evaluations.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

lazy import pandas as pd  # takes half a second, and the jobs of a sweep import this module too

from harness.compare.reading.options import name_options
from harness.compare.reading.roles import list_varied_settings
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.settings import UNSET, WORKERS

RUN = "run"
CLOCK = "clock"  # "real" or "simulated"
SEED = "seed"
ALWAYS_SHOWN = ("problem", "algorithm", "hardware", WORKERS)


def tabulate_settings(runs: Sequence[ComparedRun]) -> pd.DataFrame:
    """Return the columns with which both tables begin. Values keep their types, and what a run lacks is None."""
    columns: dict[str, list] = {RUN: [run.id for run in runs], CLOCK: [run.kind for run in runs]}
    for setting in dict.fromkeys([*ALWAYS_SHOWN, *list_varied_settings(runs)]):
        columns[setting] = [None if value == UNSET else value for value in name_options(setting, runs)]
    columns[SEED] = [run.seed for run in runs]
    return make_frame(columns, dtype=object)


def tabulate_runs(runs: Sequence[ComparedRun]) -> pd.DataFrame:
    """Return a row for each run: its settings, its folder, and the numbers and texts of its summary."""
    frame = _tabulate_names(runs)
    frame["folder"] = [str(run.directory) for run in runs]
    summaries = []
    for run in runs:  # lists, such as histograms, do not fit into a table
        summaries.append({key: value for key, value in run.summary.items() if not isinstance(value, list | dict)})
    return _join_results(frame, make_frame(summaries))


def tabulate_evaluations(runs: Sequence[ComparedRun]) -> pd.DataFrame:
    """Return a row for each evaluation of each run: the run's settings, and the row of its history."""
    places = []
    for place, run in enumerate(runs):
        places += [place] * len(run.evaluations)
    frame = _tabulate_names(runs).take(places).reset_index(drop=True)
    return _join_results(frame, tabulate_histories(runs))


def tabulate_histories(runs: Sequence[ComparedRun]) -> pd.DataFrame:
    """Return the table of evaluations without its settings, which runs of one cell share."""
    evaluations: list[Mapping[str, Any]] = []
    for run in runs:
        evaluations += run.evaluations
    return make_frame(evaluations)


def group_rows(frame: pd.DataFrame, columns: Sequence[str]) -> list[list[int]]:
    """Return the positions of the rows that agree in some columns, in the order of first appearance."""
    if frame.empty:
        return []
    if not columns:
        return [list(range(len(frame)))]
    groups: dict[int, list[int]] = {}
    for place, number in enumerate(frame.groupby(list(columns), dropna=False, sort=False).ngroup()):
        groups.setdefault(number, []).append(place)
    return list(groups.values())


def make_frame(data: Any, dtype: Any = None) -> pd.DataFrame:
    """Return a DataFrame of rows or columns."""
    return pd.DataFrame(data, dtype=dtype)


def _tabulate_names(runs: Sequence[ComparedRun]) -> pd.DataFrame:
    """Return the settings of each run, followed by its options under the names that they have on W&B."""
    return tabulate_settings(runs).infer_objects().join(make_frame([run.options for run in runs]))


def _join_results(settings: pd.DataFrame, results: pd.DataFrame) -> pd.DataFrame:
    """Return both tables side by side. A user's metric may have the name of a setting."""
    return settings.join(results.rename(columns={name: f"{name}_result" for name in settings.columns}))
