"""Lists the sequential runs that compete for the best baseline of a machine."""

from collections.abc import Mapping, Sequence

from harness.compare.grouping.machines import identify_machine
from harness.compare.ranking.timings import (
    get_command,
)
from harness.compare.reading.run import Run
from harness.records.time_scale import BEST_FACTOR, COMMAND_ID
from harness.terminal.caveats import has_invalid_time

# Keywords of the setting `baseline`; any other value is the id of a run.
FOUND = ("auto", "fresh", "full", "tuned", "none")


def list_sequential_runs(runs: Sequence[Run], recorded: Mapping[str, Run]) -> list[Run]:
    """Return the sequential ones of some runs, their original baselines and their present ones, each timing once."""
    candidates: list[Run | None] = [run for run in runs if run.id in recorded]
    for run in runs:
        candidates += _list_candidates(run)
    timings: dict[tuple, Run] = {}
    for run in filter(None, candidates):
        if _is_sequential(run) and not has_invalid_time(run.summary):
            timings.setdefault((run.id, get_command(run)), run)
    return list(timings.values())


def _list_candidates(run: Run) -> list[Run | None]:
    """Return those of a run's two baselines that compete for the best one of its machine."""
    original = [] if is_named(run) else [run.own_baseline]
    # The user may have named a baseline of another machine, and a sweep of an earlier release may have chosen one.
    if run.baseline is None or run.baseline in original or not _has_same_machine(run.baseline, run):
        return original
    if BEST_FACTOR in run.summary and COMMAND_ID not in run.summary and not run.is_retargeted:
        return [run.baseline]  # a sweep of 0.13 keeps its choice, and so its speedups
    return [*original, run.baseline]


def _has_same_machine(baseline: Run, run: Run) -> bool:
    """Return whether a baseline ran on a run's machine. If its folder is gone, that is assumed."""
    # The run's own baseline counts too, since only a baseline's manifest states all defaults.
    runs_on_machine = [run] if is_named(run) else [run, run.own_baseline]
    return not baseline.config or identify_machine(baseline) in map(identify_machine, filter(None, runs_on_machine))


def _is_sequential(run: Run) -> bool:
    """Return whether a run had one worker with one thread, and no server to send anything to."""
    threads = run.config.get("hardware", {}).get("intra_op_threads", 1)
    return run.num_workers == 1 and threads == 1 and not run.summary.get("comm/bytes_total")


def is_named(run: Run) -> bool:
    """Return whether the user has named a run's baseline by its id."""
    return run.config.get("baseline", "auto") not in FOUND
