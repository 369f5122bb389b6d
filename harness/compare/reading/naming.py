"""Completes the labels of runs that are read together, so that no two rows of a comparison have the same label."""

from collections.abc import Mapping, Sequence
from typing import Any

from harness.compare.reading.labels import differing
from harness.compare.reading.run import METHOD, REPETITION, ComparedRun
from harness.compare.reading.settings import COLUMNS, UNSET, belongs_to_problem, settings


def distinguished(runs: Sequence[ComparedRun]) -> list[ComparedRun]:
    """Return the same runs, with the differing settings added to labels that would otherwise be equal."""
    labelled_runs = [run.changed(varied={}) for run in runs]
    for column in COLUMNS:  # a run has three labels, in its attributes `problem`, `algorithm` and `hardware`
        namesakes: dict[tuple, list[int]] = {}  # the positions of the runs that have the same label
        for place, run in enumerate(labelled_runs):
            key: tuple = (getattr(run, column),)
            if column == "algorithm":  # defaults may follow the problem and the workers, which a row shows anyway
                key += (run.problem, run.num_workers)
            namesakes.setdefault(key, []).append(place)
        for places in namesakes.values():
            labels = differing([_list_shown_settings(labelled_runs[place], column) for place in places])
            for place, label in zip(places, labels, strict=True):
                labelled_runs[place] = _extend_label(labelled_runs[place], column, label)
    return _separate_remaining_namesakes(labelled_runs)


def _list_shown_settings(run: ComparedRun, column: str) -> dict[str, Any]:
    """Return the settings that a run's label in this column may show. Repetitions, such as seeds, are left out."""
    values = settings(run.manifest, column)
    for name, role in run.roles.items():
        # Methods compete within one problem's table. So a problem's setting with that role goes into the algorithm's
        # label, since in the problem's label it would give each of its values a table.
        moves_to_algorithm = role == METHOD and belongs_to_problem(name)
        if role == REPETITION or (moves_to_algorithm and column == "problem"):
            values.pop(name, None)
        elif moves_to_algorithm and column == "algorithm":
            values[name] = run.settings.get(name, UNSET)
    return values


def _separate_remaining_namesakes(runs: list[ComparedRun]) -> list[ComparedRun]:
    """Add what labels usually leave out, such as defaults, where two rows would have equal labels without it."""
    namesakes: dict[tuple, list[int]] = {}
    for place, run in enumerate(runs):
        namesakes.setdefault((run.kind, run.problem, run.algorithm, run.hardware, run.num_workers), []).append(place)
    for places in namesakes.values():
        if len(places) == 1:
            continue
        all_unset: dict[str, Any] = {}  # a run that lacks a setting gets `UNSET`, so that `differing` sees a difference
        for place in places:
            all_unset |= dict.fromkeys(runs[place].settings, UNSET)
        labels = differing([_drop_repetitions({**all_unset, **runs[place].settings}, runs[place]) for place in places])
        for place, label in zip(places, labels, strict=True):
            runs[place] = _extend_label(runs[place], "algorithm", label)
    return runs


def _drop_repetitions(values: Mapping[str, Any], run: ComparedRun) -> dict[str, Any]:
    return {name: value for name, value in values.items() if run.roles.get(name) != REPETITION}


def _extend_label(run: ComparedRun, column: str, text: str) -> ComparedRun:
    label = ",".join(filter(None, (run.varied.get(column), text)))
    return run.changed(varied={**run.varied, column: label})
