"""Gives the rows of a resumed tuning the problem and the settings that they had, whichever defaults have changed since.

A row takes its settings from its own finished run, as a job of a sweep takes them from its sibling.
"""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from harness.commands.tune.cases import Case, TuningRow
from harness.commands.tune.executing import as_overrides
from harness.commands.tune.folder import read_arguments
from harness.commands.tune.journal import Journal
from harness.runner.build import build_setup
from harness.runner.defaults.sibling import format_sibling, list_outdated
from harness.settings.arguments import read_setting_key, select_options

_SET_BY_TUNING = ("seed", "baseline", "budget", "target")


def list_default_problems(rows: Sequence[TuningRow]) -> dict[str, str]:
    """Return the problems that the rows have taken by default, by their algorithms."""
    return {row.setup.choices["algorithm"]: row.setup.choices["problem"] for row in rows if _takes_default(row.case)}


class ResumedRows:
    """The rows of the tuning in a folder."""

    def __init__(self, folder: Path) -> None:
        self._default_problems = read_arguments(folder)["default_problems"]
        self._journal = Journal(folder)

    def restore(self, case: Case) -> Case:
        """Return a row's case with the overrides by which it trains as before; itself if no default has changed."""
        case = self._name_problem(case)
        finished = self._journal.find_final_run(case)
        if finished is None:
            return case
        trial, folder = finished
        differing = [*_SET_BY_TUNING, *dict(trial.settings)]
        config = case.config(*as_overrides(trial.settings), f"seed={trial.seed}")
        if not list_outdated(config, build_setup(config), folder, differing):
            return case
        return replace(case, hidden=(*case.hidden, format_sibling(folder, differing)))

    def _name_problem(self, case: Case) -> Case:
        if not _takes_default(case):
            return case
        choices = replace(case, overrides=tuple(select_options(case.overrides))).config().hydra.runtime.choices
        stored = self._default_problems.get(choices["algorithm"], choices["problem"])
        return case if stored == choices["problem"] else replace(case, overrides=(f"problem={stored}", *case.overrides))


def _takes_default(case: Case) -> bool:
    return {"problem", "experiment"}.isdisjoint(map(read_setting_key, case.overrides))
