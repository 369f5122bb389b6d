"""Explains why a run has no twin on the other clock, and reports differences in software versions."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from harness.compare.grouping.cells import Cell
from harness.compare.grouping.twins import Twins, unlike
from harness.compare.reading.labels import format_value
from harness.compare.reading.options import spell_label
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.settings import list_shared_versions, schedule
from harness.records.canonical import differences

COMPARED = ("problem", "timed_as", "algorithm", "data", "budget", "target")  # settings that twins share


def alone(pairs: Sequence[Twins]) -> Iterator[str]:
    """Yield a sentence for each real cell and each seed without a twin, if there are simulated runs at all."""
    simulated = [pair.simulated for pair in pairs if pair.simulated]
    if not simulated:
        return
    never_simulated = []
    for pair in pairs:
        if pair.real and pair.simulated:
            yield from _describe_lacking_seeds(pair.real, pair.simulated)
            yield from _describe_lacking_seeds(pair.simulated, pair.real)
        elif pair.real:
            reason = _explain_lacking_twin(pair.real, simulated)
            if reason:
                yield f"{described(pair.real)} has no simulated twin: {reason}"
            else:
                never_simulated.append(name_algorithm(pair.real))
    if never_simulated:
        yield f"never simulated: {', '.join(dict.fromkeys(never_simulated))}"


def versions(runs: Sequence[ComparedRun]) -> str:
    """Return the versions in which runs differ, such as "torch 2.12.0 and 2.13.0"; "" if there are none."""
    versions_by_name: dict[str, list[str]] = {}
    for run in runs:
        commit = run.manifest.get("git", {}).get("commit", "")[:7]
        builds = {**run.manifest.get("versions", {}), "commit": commit}
        for name, build in builds.items():
            version = build.partition("+")[0]  # +cpu and +cu126 are builds of one version
            distinct = versions_by_name.setdefault(name, [])
            if version and version not in distinct:
                distinct.append(version)
    phrases = [f"{name} {' and '.join(distinct)}" for name, distinct in versions_by_name.items() if len(distinct) > 1]
    return ", ".join(phrases)


def described(cell: Cell) -> str:
    """Describe a cell in words, such as "hogwild on numa2 with 2 workers"."""
    return f"{name_algorithm(cell)} on {name_hardware(cell)} with {workers(cell)}"


def name_algorithm(cell: Cell) -> str:
    """Return the label of a cell's algorithm as people read it, such as "gossip(data=by_label)"."""
    return spell_label(cell.algorithm, cell.first_run)


def name_hardware(cell: Cell) -> str:
    """Return the label of a cell's hardware as people read it, such as "sim_ethernet(latency=1 ms)"."""
    return spell_label(cell.hardware, cell.first_run)


def workers(cell: Cell) -> str:
    """Return how many workers a cell has, such as "2 workers"."""
    return "1 worker" if cell.num_workers == 1 else f"{cell.num_workers} workers"


def _describe_lacking_seeds(cell: Cell, twin: Cell) -> Iterator[str]:
    """Yield a sentence with the seeds of a cell that its twin lacks, if there are any."""
    lacking = sorted({run.seed for run in cell.runs} - {run.seed for run in twin.runs})
    if lacking:
        noun = "seed" if len(lacking) == 1 else "seeds"
        yield f"{described(cell)}: {noun} {', '.join(map(str, lacking))} not run on {name_hardware(twin)}"


def _explain_lacking_twin(cell: Cell, simulated: Sequence[Cell]) -> str:
    """Return why a real cell is no twin of the most similar simulated one; "" if its algorithm was never simulated."""
    mismatches = []  # for each simulated cell of this algorithm, the settings in which it differs
    simulated_ids: set[str] = set()
    for candidate in simulated:
        if candidate.option != cell.option:
            continue
        mismatches.append([*differences(_read_settings(cell), _read_settings(candidate)), *unlike(cell, candidate)])
        simulated_ids.update(run.settings_id for run in candidate.runs)
    if not mismatches:
        return ""
    fewest = min(mismatches, key=len)
    if fewest:
        name, real_value, simulated_value = fewest[0]
        return f"{name} is {format_value('', real_value)} here and {format_value('', simulated_value)} there"
    if any(run.settings_id in simulated_ids for run in cell.runs):
        return "the simulated runs are paired with other real ones"
    return "no seed in common"


def _read_settings(cell: Cell) -> Mapping[str, Any]:
    """Return the settings of a cell that its twin must share."""
    config = cell.first_run.config
    values: dict[str, Any] = {"num_workers": cell.num_workers}
    values |= {key: config[key] for key in COMPARED if key in config}
    return values | schedule(config) | list_shared_versions(cell.first_run.manifest)
