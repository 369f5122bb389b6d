"""The command that gives undecided contests more seeds. It extends their sweep, so that only the new jobs train."""

import json
import re
import shlex
from collections.abc import Collection, Sequence
from itertools import count
from pathlib import Path

from harness.compare.grouping.cells import Cell
from harness.compare.verdict.contests import Contest
from harness.compare.verdict.repeating import command, find_sweep_folders
from harness.terminal.commands import typed

LISTED = 10  # more seeds than these are written as a range, if they are one
MOST_COMMANDS = 3  # runs that are no jobs of one sweep need a command for each cell


def count_needed_seeds(contests: Sequence[Contest]) -> int:
    """Return about how many seeds in all would decide some contests; 0 if seeds would decide none."""
    return max((contest.result.seeds_needed for contest in contests), default=0)


def write_seeds_command(contests: Sequence[Contest]) -> str:
    """Return the command that adds the seeds which some contests need; "" if they need none, or if it is unknown."""
    num_seeds = count_needed_seeds(contests)
    if not num_seeds:
        return ""
    cells = _list_open_cells(contests)
    seeds = set()
    sweeps: set[Path | None] = set()
    for cell in cells:
        for run in cell.runs:
            seeds.add(run.seed)
            sweeps.add(next(iter(find_sweep_folders([run])), None))
    num_new = max(1, num_seeds - min(len({run.seed for run in cell.runs}) for cell in cells))
    folder = sweeps.pop() if len(sweeps) == 1 else None
    extension = _extend_sweep(folder, seeds, num_new) if folder else ""
    if extension or len(cells) > MOST_COMMANDS or any(cell.machine == "torchrun" for cell in cells):
        return extension
    commands = [command(cell, [], _choose_new_seeds(seeds, num_new)) for cell in cells]
    return " && ".join(commands) if all(commands) else ""


def _list_open_cells(contests: Sequence[Contest]) -> list[Cell]:
    """Return the cells of the duels that need more seeds, each once."""
    cells = {}
    for contest in contests:
        for duel in contest.result.open_duels:
            if duel.verdict and duel.verdict.seeds_needed:
                for line in filter(None, (contest.result.first, duel.rival)):
                    cells[id(line.cell)] = line.cell
    return list(cells.values())


def _extend_sweep(folder: Path, compared_seeds: Collection[int], num_new: int) -> str:
    """Return a sweep's own command with more seeds and `resume=`; "" if it has saved none."""
    from harness.settings.arguments import is_override, of_hydra  # noqa: PLC0415 - imports Hydra
    from harness.settings.defaults import SWEEP_FILE  # noqa: PLC0415
    from harness.settings.folders import shown  # noqa: PLC0415
    from harness.settings.saved_command import SavedCommand  # noqa: PLC0415

    saved = SavedCommand.read(folder, SWEEP_FILE)
    if saved is None or not saved.arguments:
        return ""
    overrides = []
    for argument in filter(is_override, saved.arguments):
        if not of_hydra(argument) and not argument.lstrip("+").startswith(("seed=", "runs_dir=", "resume=")):
            overrides.append(saved.move_paths(argument))
    seeds = _read_planned_seeds(folder / SWEEP_FILE) or sorted(compared_seeds)
    num_left_out = len(set(seeds) - set(compared_seeds))  # the command ends with a comparison that has these too
    seeds += _choose_new_seeds(seeds, max(0, num_new - num_left_out))
    values = ",".join(map(str, seeds))
    if len(seeds) > LISTED and seeds == list(range(len(seeds))):
        values = f"range({len(seeds)})"
    return f"{typed('run')} {shlex.join(['-m', *overrides, f'seed={values}', f'resume={shown(folder)}'])}"


def _read_planned_seeds(file: Path) -> list[int]:
    """Return the seeds that a sweep gives each setting, a repeated one as often as it is; nothing if it sets none.

    The comparison may have only some of the jobs, but an extension must keep them all.
    """
    seeds_by_setting: dict[tuple[str, ...], list[int]] = {}
    for job in json.loads(file.read_text(encoding="utf-8")).get("jobs", ()):
        seeds = []
        others = []
        for override in job["overrides"]:
            match = re.fullmatch(r"\+*seed=(\d+)", override)
            if match:
                seeds.append(int(match[1]))
            else:
                others.append(override)
        seeds_by_setting.setdefault(tuple(others), []).extend(seeds)
    return max(seeds_by_setting.values(), key=len, default=[])


def _choose_new_seeds(seeds: Collection[int], num_new: int) -> list[int]:
    """Return the smallest seeds that are not among some."""
    unused = (seed for seed in count() if seed not in seeds)
    return [next(unused) for _ in range(num_new)]
