"""Replaces the advice to tune one job's baseline by one command for its whole sweep.

That command tunes all jobs, or measures a recipe: the problem's best sequential settings, which all algorithms inherit.
"""

import shlex
from collections.abc import Sequence

from harness.compare.reading.run import Run

COMMAND = "speedup/tune_command"  # the key in `summary.json` of the command that tunes one run
CHOSEN_BY_TUNING = ("seed", "algorithm.learning_rate")  # a tuning refuses several values of these
RECIPE_COMMAND = "speedup/recipe_command"  # the key of the command that measures a recipe, if the problem has none
MANY_ROWS = 6  # from so many settings to tune on, a recipe is much cheaper, since it tunes only three, on one worker


def widen_tune_command(warning: str, runs: Sequence[Run]) -> str:
    """Return a job's warning, in which the command that tunes the job is replaced by one for all these runs."""
    commands = [run.summary[COMMAND] for run in runs if COMMAND in run.summary]
    quoted = [command for command in commands if command in warning]
    if not quoted:
        return warning
    # One command may be the beginning of another, so replace the longest that the warning quotes.
    return warning.replace(max(quoted, key=len), _find_cheaper_recipe(runs) or join_commands(commands))


def _find_cheaper_recipe(runs: Sequence[Run]) -> str:
    """Return the command for a recipe, if one serves all runs and saves most of their tuning; else ""."""
    summaries = [run.summary for run in runs if COMMAND in run.summary]
    if not all(RECIPE_COMMAND in summary for summary in summaries):
        return ""
    rows = {_drop_machine(summary[COMMAND]) for summary in summaries}  # the distinct settings that would be tuned
    recipes = {_drop_machine(summary[RECIPE_COMMAND]) for summary in summaries}
    return str(summaries[0][RECIPE_COMMAND]) if len(rows) >= MANY_ROWS and len(recipes) == 1 else ""


def _drop_machine(command: str) -> frozenset[str]:
    """Return the words of a command without its seed and its machine, which hardly change what has to be tuned."""
    words = shlex.split(command)
    workers = [word for word in words if word.startswith("hardware.num_workers=")]  # of the hardware, only this stays
    others = [word for word in words if not word.lstrip("+").startswith(("seed=", "hardware"))]
    return frozenset(workers + others)


def list_jobs(job: Run, runs: Sequence[Run]) -> list[Run]:
    """Return the runs that belong to the same sweep as `job`; none if it is no job of a sweep."""
    sweep = job.manifest.get("group")
    if not sweep:
        return []
    return [run for run in runs if run.manifest.get("group") == sweep]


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
        is_refused = len(values) > 1 and key.strip("+=") in CHOSEN_BY_TUNING
        if not is_refused:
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
