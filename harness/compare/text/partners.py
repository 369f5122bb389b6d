"""Explains why a run has no twin on the other clock, and reports differences in software versions."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from harness.compare.grouping.cells import Cell
from harness.compare.grouping.twins import Twins, unlike
from harness.compare.reading.labels import format_label
from harness.compare.reading.run import Run
from harness.compare.reading.settings import VERSIONS, schedule
from harness.records.canonical import differences

COMPARED = ("problem", "timed_as", "algorithm", "data", "budget", "target")  # settings that twins share


def alone(pairs: Sequence[Twins]) -> Iterator[str]:
    """Yield a sentence for each real cell and each seed without a twin, if there are simulated runs at all."""
    simulated = [pair.simulated for pair in pairs if pair.simulated]
    lone: list[Cell] = []
    for pair in pairs if simulated else ():
        if pair.real and pair.simulated:
            yield from _seeds(pair.real, pair.simulated)
            yield from _seeds(pair.simulated, pair.real)
        elif pair.real and (reason := _reason(pair.real, simulated)):
            yield f"{described(pair.real)} has no simulated twin: {reason}"
        elif pair.real:
            lone.append(pair.real)
    if lone:
        yield f"never simulated: {', '.join(dict.fromkeys(cell.algorithm for cell in lone))}"


def versions(runs: Sequence[Run]) -> str:
    """Return the versions in which runs differ, such as "torch 2.12.0 and 2.13.0"; "" if there are none."""
    found: dict[str, dict[str, None]] = {}
    for run in runs:
        named = {**run.manifest.get("versions", {}), "commit": run.manifest.get("git", {}).get("commit", "")[:7]}
        for name, version in named.items():
            found.setdefault(name, {})[version.partition("+")[0]] = None  # +cpu and +cu126 are builds of one version
    several = {name: [each for each in seen if each] for name, seen in found.items() if len(seen) > 1}
    return ", ".join(f"{name} {' and '.join(seen)}" for name, seen in several.items())


def described(cell: Cell) -> str:
    """Describe a cell in words, such as "hogwild on numa2 with 2 workers"."""
    return format_label(f"{cell.algorithm} on {cell.hardware} with {workers(cell)}")


def workers(cell: Cell) -> str:
    """Return how many workers a cell has, such as "2 workers"."""
    return f"{cell.num_workers} worker{'' if cell.num_workers == 1 else 's'}"


def _seeds(cell: Cell, twin: Cell) -> Iterator[str]:
    if lacking := sorted({run.seed for run in cell.runs} - {run.seed for run in twin.runs}):
        seeds = f"seed{'' if len(lacking) == 1 else 's'} {', '.join(map(str, lacking))}"
        yield f"{described(cell)}: {seeds} not run on {twin.hardware}"


def _reason(cell: Cell, simulated: Sequence[Cell]) -> str:
    """Return the setting in which a real cell differs from the most similar simulated one; "" if none is similar."""
    kin = [each for each in simulated if each.option == cell.option]
    found = min(
        ([*differences(_settings(cell), _settings(each)), *unlike(cell, each)] for each in kin), key=len, default=[]
    )
    if kin and not found:
        is_taken = {run.settings_id for run in cell.runs} & {run.settings_id for each in kin for run in each.runs}
        return "the simulated runs are paired with other real ones" if is_taken else "no seed in common"
    return f"{found[0][0]} is {found[0][1]} here and {found[0][2]} there" if found else ""


def _settings(cell: Cell) -> Mapping[str, Any]:
    config = cell.first_run.config
    values = {"num_workers": cell.num_workers} | {key: config[key] for key in COMPARED if key in config}
    return values | schedule(config) | cell.first_run.manifest.get(VERSIONS, {})
