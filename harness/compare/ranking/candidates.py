"""Lists the sequential runs that compete for the best baseline of a machine. `best_baseline.py` picks it.

The candidates are the compared runs and their baselines. `references.py` explains a run's "original" and "present" one.
"""

from collections.abc import Sequence

from harness.compare.grouping.machines import identify_machine
from harness.compare.ranking.timings import get_command
from harness.compare.reading.run import ComparedRun
from harness.records.time_scale import BEST_FACTOR, COMMAND_ID
from harness.terminal.caveats import has_invalid_time

# The keywords of the setting `baseline`, such as `baseline=auto`. Any other value is the id of a run.
FOUND = ("auto", "fresh", "full", "tuned", "none")


def list_sequential_runs(runs: Sequence[ComparedRun]) -> list[ComparedRun]:
    """Return the sequential runs among `runs` and their baselines, without those whose time is invalid.

    A stored baseline is listed once for each command that has timed it, since each command has measured its own time.
    """
    candidates: list[ComparedRun | None] = [run for run in runs if run.is_usable_as_baseline]
    for run in runs:
        candidates += _list_competing_baselines(run)
    by_id_and_command: dict[tuple, ComparedRun] = {}
    for run in filter(None, candidates):
        if _is_sequential(run) and not has_invalid_time(run.summary):
            by_id_and_command.setdefault((run.id, get_command(run)), run)
    return list(by_id_and_command.values())


def _list_competing_baselines(run: ComparedRun) -> list[ComparedRun | None]:
    """Return a run's original baseline, its present one, both or neither. A missing original one is listed as None."""
    original = [] if is_named(run) else [run.own_baseline]  # a named baseline has to pass the check of its machine
    # A baseline of another machine does not compete.
    if run.baseline is None or run.baseline in original or not _has_same_machine(run.baseline, run):
        return original
    # Without a command, the timings of the two baselines cannot be told apart. So the choice of the run's sweep stands.
    is_settled_by_sweep = BEST_FACTOR in run.summary and COMMAND_ID not in run.summary
    if is_settled_by_sweep and not run.is_retargeted:
        return [run.baseline]
    return [*original, run.baseline]


def _has_same_machine(baseline: ComparedRun, run: ComparedRun) -> bool:
    """Return whether a baseline ran on the same kind of machine as a run."""
    if not baseline.config:  # the baseline's folder is gone, so the same machine is assumed
        return True
    # A match with the run's original baseline is enough, since only a baseline's manifest states all defaults.
    runs_on_machine = [run] if is_named(run) else [run, run.own_baseline]
    return identify_machine(baseline) in map(identify_machine, filter(None, runs_on_machine))


def _is_sequential(run: ComparedRun) -> bool:
    """Return whether a run had one worker with one thread, and no server to send anything to."""
    threads = run.config.get("hardware", {}).get("intra_op_threads", 1)
    return run.num_workers == 1 and threads == 1 and not run.summary.get("comm/bytes_total")


def is_named(run: ComparedRun) -> bool:
    """Return whether the user has named a run's baseline, with `baseline=<run id>`."""
    return run.config.get("baseline", "auto") not in FOUND
