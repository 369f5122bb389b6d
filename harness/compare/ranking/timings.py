"""Tells which command has timed a run or a baseline, and whether the machine's speed has changed between commands.

A run counts with its own time, or with the median of its repetitions. One stored baseline has a timing from each
command that has used it.
"""

from collections.abc import Sequence
from itertools import permutations
from typing import Any

from harness.compare.reading.labels import in_brackets, split_settings
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.settings import ClassName
from harness.records.time_scale import BEST_FACTOR, COMMAND_ID, TIMING_FACTOR, find_median_factor

CHANGED = 1.15  # timings of one step that differ by more than this factor get a caveat
SIMILAR = 2.0  # first steps are slower, so one command's timings are compared only if their lengths are this similar

_TARGET_RATE = "target/samples_per_s"
_TRAINING = ("algorithm.", "loader.num_workers", "hardware.simd", "hardware.tf32", "hardware.cudnn_benchmark")
_FREE = ("algorithm.learning_rate", "algorithm.schedule")  # these settings do not change what a step costs


def apply_median(run: ComparedRun, baseline: ComparedRun | None) -> ComparedRun:
    """Return a run with the median of its timings. If it was repeated only up to its target, only that time changes."""
    ends_at_target = _TARGET_RATE in run.summary and _TARGET_RATE in (baseline or run).summary
    is_timed_in_part = ends_at_target and not run.has_chosen_target
    return run.scale_times(find_median_factor(run.summary), "target/" if is_timed_in_part else "")


def has_timed_baseline(run: ComparedRun) -> bool:
    """Return whether a run's command has timed its baseline too. A simulated twin has timed the steps of both."""
    return any(key in run.summary for key in (COMMAND_ID, TIMING_FACTOR, BEST_FACTOR, "measured/step_s"))


def get_command(run: ComparedRun) -> str:
    """Return the id of the command that has timed a run or a baseline. A run without one is its own command."""
    if "measured/step_s" in run.summary:  # the twins of a sweep share their timed steps
        return run.summary.get(COMMAND_ID) or run.manifest.get("group") or run.id
    return run.summary.get(COMMAND_ID, run.id)


def describe_training(sequential: ComparedRun) -> dict[str, Any]:
    """Return the settings that decide the work of a sequential run, in the same form for a row and for a baseline."""
    settings = {"algorithm": sequential.option}
    for name, value in sequential.settings.items():
        if name.startswith(_TRAINING) and value and not isinstance(value, ClassName):
            settings[name] = value
    # A baseline's manifest lacks the classes of its parts, but its name has their options.
    for setting in split_settings(in_brackets(sequential.name, sequential.option)):
        name, _, option = setting.partition("=")
        if name in ("optimizer", "schedule"):
            settings[f"algorithm.{name}"] = option
    return settings


def describe_speed_change(runs: Sequence[ComparedRun]) -> str:
    """Return a sentence if the commands of one machine's runs have timed the same step differently; else ""."""
    timings_by_step: dict[tuple, set[tuple[float, float, str]]] = {}  # each timing: samples per s, samples, command
    for run in filter(has_timed_baseline, runs):
        baseline = run.baseline if run.baseline and get_command(run.baseline) == get_command(run) else run.own_baseline
        if baseline is None:
            continue
        settings = describe_training(baseline).items()
        step = frozenset((name, value) for name, value in settings if not name.startswith(_FREE))
        rate = baseline.summary.get(_TARGET_RATE) or baseline.summary["perf/samples_per_s"]
        samples = rate * (baseline.summary.get("target/time_s") or baseline.summary["time/run_s"])
        key = (step, baseline.num_workers, *run.problem_variant.values())
        timings_by_step.setdefault(key, set()).add((rate, samples, get_command(run)))
    largest = 1.0
    for timings in timings_by_step.values():
        for (rate, samples, command), (other_rate, other_samples, other_command) in permutations(timings, 2):
            if command != other_command or max(samples, other_samples) < SIMILAR * min(samples, other_samples):
                largest = max(largest, rate / other_rate)
    if largest <= CHANGED:
        return ""
    return f"the machine's speed has changed between the runs, whose baselines' timings differ by {largest - 1:.0%}"
