"""The command that gives undecided contests more seeds. It extends their sweep, only for the rows in question.

The estimate of its time assumes that the jobs run in turn.
"""

import json
import re
import shlex
from collections.abc import Collection, Sequence
from itertools import count
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

from harness.compare.grouping.cells import Cell
from harness.compare.reading.run import ComparedRun
from harness.compare.verdict.contests import Contest
from harness.compare.verdict.durations import read_durations_s
from harness.compare.verdict.repeating import command, find_sweep_folders
from harness.settings.folders import SWEEP_FILE, shown
from harness.terminal.commands import typed
lazy from harness.settings.arguments import is_override, of_hydra  # imports Hydra
lazy from harness.settings.saved_command import SavedCommand

LISTED = 10  # more seeds than this are written as `range(n)`, if they count up from 0
MOST_COMMANDS = 3  # without a sweep to extend, each cell needs its own command; for more cells, none is given


class MoreSeeds(NamedTuple):
    """A command that adds seeds, or "" if it is unknown, and about how long its runs take one after the other.

    Args:
        settings: the overrides by which the command differs from that of the runs.
    """

    command: str = ""
    wait_s: float = 0.0
    settings: Sequence[str] = ()


def count_needed_seeds(contests: Sequence[Contest]) -> int:
    """Return about how many seeds in all would decide some contests; 0 if seeds would decide none."""
    return max((contest.result.seeds_needed for contest in contests), default=0)


def plan_more_seeds(contests: Sequence[Contest]) -> MoreSeeds:
    """Return the command that adds the seeds which some contests need: their sweep's, or else one for each cell."""
    if not count_needed_seeds(contests):
        return MoreSeeds()
    cells = _list_open_cells(contests)
    fewest = min(map(_count_seeds, cells))
    num_seeds = max(count_needed_seeds(contests), fewest + 1)
    cells += _list_baseline_givers(cells, contests)
    runs = [run for cell in cells for run in cell.runs]
    durations_s = read_durations_s(runs)
    wait_s = 0.0
    for cell in cells:
        wait_s += max(0, num_seeds - _count_seeds(cell)) * fmean(durations_s[run.directory] for run in cell.runs)
    sweeps = {next(iter(find_sweep_folders([run])), None) for run in runs}  # None for a run outside any sweep
    folder = sweeps.pop() if len(sweeps) == 1 else None
    extension = _extend_sweep(folder, runs, num_seeds) if folder else MoreSeeds()
    uses_torchrun = any(cell.machine == "torchrun" for cell in cells)
    if extension.command or len(cells) > MOST_COMMANDS or uses_torchrun:
        return extension._replace(wait_s=wait_s)
    new_seeds = _choose_new_seeds({run.seed for run in runs}, num_seeds - fewest)
    commands = [command(cell, [], new_seeds) for cell in cells]
    seeds = f"seed={','.join(map(str, new_seeds))}"
    return MoreSeeds(" && ".join(commands) if all(commands) else "", wait_s, [seeds])


def _count_seeds(cell: Cell) -> int:
    return len({run.seed for run in cell.runs})


def _list_baseline_givers(cells: Sequence[Cell], contests: Sequence[Contest]) -> list[Cell]:
    """Return the further cells whose runs have trained a baseline of `cells`. That baseline needs the new seeds too."""
    lacking = _find_lacking_baselines([cell.first_run for cell in cells])
    givers = []
    for contest in contests:
        for line in contest.lines:
            trained = _collect_trained_ids(line.cell.runs)
            if lacking & trained:
                givers.append(line.cell)
                lacking -= trained
    return givers


def _find_lacking_baselines(runs: Sequence[ComparedRun]) -> set[str]:
    """Return the ids of the baselines with which these runs are compared, but which none of these runs has trained."""
    return {run.baseline.id for run in runs if run.baseline} - _collect_trained_ids(runs)


def _collect_trained_ids(runs: Sequence[ComparedRun]) -> set[str]:
    """Return the ids of some runs and of the baselines that they had when they ended."""
    return {run.id for run in runs} | {run.own_baseline.id for run in runs if run.own_baseline}


def _list_open_cells(contests: Sequence[Contest]) -> list[Cell]:
    """Return the cells of the duels that need more seeds, each once."""
    cells = {}
    for contest in contests:
        for duel in contest.result.open_duels:
            if duel.verdict and duel.verdict.seeds_needed:
                for line in filter(None, (contest.result.first, duel.rival)):
                    cells[id(line.cell)] = line.cell
    return list(cells.values())


def _extend_sweep(folder: Path, runs: Sequence[ComparedRun], num_seeds: int) -> MoreSeeds:
    """Return the command that resumes a sweep with more seeds for the settings of `runs`; empty if it saved none."""
    saved = SavedCommand.read(folder, SWEEP_FILE)
    if saved is None or not saved.arguments:
        return MoreSeeds()
    overrides = []
    for argument in filter(is_override, saved.arguments):
        if not of_hydra(argument) and not argument.lstrip("+").startswith(("seed=", "runs_dir=", "resume=")):
            overrides.append(saved.move_paths(argument))
    settings = _read_settings(folder / SWEEP_FILE)
    # The comparison may have only some of the jobs, but an extension must keep them all.
    typed_seeds = max((setting.seeds for setting in settings), key=len, default=[])
    seeds = typed_seeds or sorted({run.seed for run in runs})
    seeds += _choose_new_seeds(seeds, num_seeds - len(set(seeds)))
    values = ",".join(map(str, seeds))
    if len(seeds) > LISTED and seeds == list(range(len(seeds))):
        values = f"range({len(seeds)})"
    added = [f"seed={values}"]
    folders = {run.directory.absolute() for run in runs}
    numbers = [str(setting.number) for setting in settings if not folders.isdisjoint(setting.folders)]
    if 0 < len(numbers) < len(settings) and not _find_lacking_baselines(runs):  # only these settings need new seeds
        added.append(f"+hydra.sweeper.only_like=[{','.join(numbers)}]")
    added.append(f"resume={shown(folder)}")
    return MoreSeeds(f"{typed('run')} {shlex.join(['-m', *overrides, *added])}", settings=added)


class _Setting(NamedTuple):
    """A sweep's jobs that differ only in seed: the first job's number, their folders, and the seeds that were typed."""

    number: int
    folders: list[Path]
    seeds: list[int]


def _read_settings(file: Path) -> list[_Setting]:
    """Return the jobs in a sweep's file by their settings. A repeated seed is listed as often as it was typed."""
    settings: dict[frozenset[str], _Setting] = {}
    for number, job in enumerate(json.loads(file.read_text(encoding="utf-8")).get("jobs", ())):
        seeds = []
        other_overrides = []
        for override in job["overrides"]:
            match = re.fullmatch(r"\+*seed=(\d+)", override)
            if match:
                seeds.append(int(match[1]))
            else:
                other_overrides.append(override)
        setting = settings.setdefault(frozenset(other_overrides), _Setting(number, [], []))
        setting.folders.append(file.parent / job["folder"])
        setting.seeds.extend(seeds)
    return list(settings.values())


def _choose_new_seeds(seeds: Collection[int], num_new: int) -> list[int]:
    """Return the `num_new` smallest seeds that are not in `seeds`."""
    unused = (seed for seed in count() if seed not in seeds)
    return [next(unused) for _ in range(num_new)]
