"""Gives the advice to tune a sweep: one command for all its jobs, which replaces their advice on the learning rate.

One rate is too low for workers that average their steps, and may be too high for stale updates. So the jobs' own advice
would contradict itself, and a changed rate would reach the baseline too.
"""

import shlex
from collections.abc import Sequence

from harness.compare.reading.run import ComparedRun
from harness.compare.verdict.repeating import read_hydra_command, take_compared_target
from harness.terminal.calls import CHOSEN_BY_TUNING, TUNE, describe_call, is_python_caller

COMMAND = "speedup/tune_command"  # the key in `summary.json` of the command that tunes one run
TUNE_RATES = "tune the rates for a fair comparison"


def find_tune_command(runs: Sequence[ComparedRun]) -> str:
    """Return the command that tunes some runs, or the call in Python; "" unless they are the jobs of one sweep."""
    tunable = [run for run in runs if COMMAND in run.summary]
    jobs = list_jobs(tunable[0], runs) if tunable else []
    if not jobs or len(jobs) < len(runs):
        return ""
    return widen_tune_command(tunable[0].summary[COMMAND], tunable[0], jobs)


def widen_tune_command(command: str, job: ComparedRun, runs: Sequence[ComparedRun]) -> str:
    """Return one command that tunes all runs of a job's sweep, given the job's. A caller in Python gets a call."""
    jobs = list_jobs(job, runs) or [job]
    if is_python_caller():
        changes = job.summary.get(TUNE, {})
        return describe_call(
            "tune", take_compared_target(changes.get("settings", ()), jobs), changes.get("dropped", ())
        )
    if command not in [run.summary.get(COMMAND) for run in jobs]:
        # Only a warning has this command. That is free text, which may go on after it, so it is not parsed.
        return " ".join([command, *map(shlex.quote, take_compared_target([], jobs))])
    by_job = []
    for run in jobs:
        if run.has_blown_up:  # it has no command, and needs another rate most of all
            by_job.append(_adapt_command(command, run))
        elif COMMAND in run.summary:
            by_job.append(run.summary[COMMAND])
    return shlex.join(take_compared_target(shlex.split(join_commands(by_job)), jobs))


def _adapt_command(command: str, run: ComparedRun) -> str:
    """Return the command that tunes another job of the sweep, with the values, algorithm and hardware of this run."""
    settings = _read_settings(command)
    arguments, _ = read_hydra_command(run)
    for key, value in _read_settings(shlex.join(arguments)).items():
        if key in settings or key.lstrip("+~").startswith(("algorithm", "hardware")):
            settings[key] = value
    return shlex.join(key + value for key, value in settings.items())


def list_jobs(job: ComparedRun, runs: Sequence[ComparedRun]) -> list[ComparedRun]:
    """Return the runs that belong to the same sweep as `job`, in its order; none if it is no job of a sweep."""
    sweep = job.manifest.get("group")
    if not sweep:
        return []
    jobs = [run for run in runs if run.manifest.get("group") == sweep]
    return sorted(jobs, key=_read_job_number)


def _read_job_number(job: ComparedRun) -> tuple[int, str]:
    """Return the number with which the name of a job's folder begins, or 0 if it has none, and then that name."""
    number = job.directory.name.partition("-")[0]
    return int(number) if number.isdecimal() else 0, job.directory.name


def join_commands(commands: Sequence[str]) -> str:
    """Return one command with all values that some commands give each setting.

    >>> join_commands(["twinclock tune algorithm=ddp seed=0", "twinclock tune algorithm=diloco algorithm.period=4 seed=1"])
    'twinclock tune algorithm=ddp,diloco algorithm.period=4'
    """  # noqa: E501
    values_by_key: dict[str, dict[str, None]] = {}  # the values are ordered sets
    for command in commands:
        for key, value in _read_settings(command).items():
            values_by_key.setdefault(key, {})[value] = None
    words = []
    for key, values in values_by_key.items():
        is_left_out = len(values) > 1 and key.strip("+=") in CHOSEN_BY_TUNING
        if not is_left_out:
            words.append(key + ",".join(values))
    return shlex.join(words)


def _read_settings(command: str) -> dict[str, str]:
    """Return the values of a command by their keys, such as "seed=". Any other word is a key without a value."""
    values = {}
    for word in shlex.split(command):
        key, equals, value = word.partition("=")
        if word.startswith("-"):
            values[word] = ""
        else:
            values[key + equals] = value
    return values
