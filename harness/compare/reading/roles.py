"""Gives each setting that varies among some runs a role.

| role | by default | in a comparison |
|---|---|---|
| method | the algorithm and its settings, checkpoints, the budget | Methods compete with each other. |
| condition | hardware, workers, problem, data, faults | Each condition has its own winner. |
| repetition | seeds, and settings that follow the seed | Repetitions are averaged. |

The problem's own seed gives other data, so it is a condition unless it follows the run's seed.
"""

from collections.abc import Mapping, Sequence
from difflib import get_close_matches
from typing import Any

from harness.compare.reading.run import CHANGES, CONDITION, METHOD, REPETITION, ROLES, ComparedRun
from harness.compare.reading.settings import (
    COLUMNS,
    VERSIONS,
    WORKERS,
    ClassName,
    belongs_to_problem,
    list_swept_settings,
)
from harness.errors import UserError

METHOD_GROUPS = ("algorithm", "budget", "checkpoint", CHANGES)
NEVER_AVERAGED = ("algorithm", "hardware", WORKERS)  # a row of the ranking shows one value of each
_LACKING = object()  # counts as one more value of a setting that some runs do not have


def assign_roles(runs: Sequence[ComparedRun]) -> list[ComparedRun]:
    """Return the same runs with the default roles of the settings that vary among them."""
    roles = {}
    for setting in list_varied_settings(runs):
        if (_is_seed(setting) and not belongs_to_problem(setting)) or _follows_seed(setting, runs):
            roles[setting] = REPETITION
        else:
            roles[setting] = get_default_role(setting)
    return [run.changed(roles=roles) for run in runs]


def change_roles(runs: Sequence[ComparedRun], typed_roles: Mapping[str, str], option: str) -> list[ComparedRun]:
    """Return the same runs with the roles that the user has chosen.

    A role for `algorithm.optimizer` also holds for the settings below it, such as its `weight_decay`. A role
    for `algorithm`, `hardware` or `problem` (the `COLUMNS`) holds only for which of these a run has.

    Args:
        typed_roles: a role for each of some settings, such as {"algorithm.learning_rate": "condition"}.
        option: the start of an error message: the command-line option that named the roles, such as "--role ".

    Raises:
        UserError: if a setting does not vary, or cannot have its role.
    """
    if not runs:
        return []
    roles = dict(runs[0].roles)
    for typed_name, role in typed_roles.items():
        setting = str(typed_name).replace("/", ".")
        affected = [name for name in roles if name == setting]
        if setting not in COLUMNS:
            affected += [name for name in roles if name.startswith(f"{setting}.")]
        mistake = _find_mistake(setting, role, affected, list(roles))
        if mistake:
            raise UserError(f"{option}{typed_name}={role}: {mistake}")
        roles |= dict.fromkeys(affected, role)
    return [run.changed(roles=roles) for run in runs]


def get_default_role(setting: str) -> str:
    """Return the role of a setting that is no seed and does not follow one."""
    is_method = setting.partition(".")[0] in METHOD_GROUPS or setting == "target.resolution"
    return METHOD if is_method else CONDITION


def list_varied_settings(runs: Sequence[ComparedRun]) -> list[str]:
    """Return the settings with several values, or that only some runs of one algorithm, hardware and problem have."""
    values_by_name: dict[str, set] = {}
    swept_options: dict[str, set[str]] = {}  # `adam` and `adamw` have one class, so only the sweep's values differ
    names_by_components: dict[tuple, list[frozenset]] = {}  # the names of each run's settings
    for run in runs:
        for name, value in run.settings.items():
            values_by_name.setdefault(name, set()).add(value)
        for name, option in list_swept_settings(run.manifest).items():
            if isinstance(run.settings.get(name), ClassName) and isinstance(option, str):
                swept_options.setdefault(name, set()).add(option)
        components = run.kind, run.option, run.machine, run.problem_option  # clock, algorithm, hardware and problem
        names_by_components.setdefault(components, []).append(frozenset(run.settings))
    for name_sets in names_by_components.values():
        for name in frozenset.union(*name_sets) - frozenset.intersection(*name_sets):  # some runs have it, some do not
            values_by_name[name].add(_LACKING)
    with_several_options = {name for name, option_names in swept_options.items() if len(option_names) > 1}
    return [name for name, values in values_by_name.items() if len(values) > 1 or name in with_several_options]


def _is_seed(setting: str) -> bool:
    return setting.endswith((".seed", "_seed"))


def _follows_seed(setting: str, runs: Sequence[ComparedRun]) -> bool:
    """Return whether a setting has the run's seed in it, as with `path=data_${seed}.csv` in a sweep over seeds."""
    seeds_and_values = set()
    for run in runs:
        swept = list_swept_settings(run.manifest)
        # A swept value, a version number of code or data, or a whole component can contain the seed only by chance.
        if setting in swept or setting in run.manifest.get(VERSIONS, {}) or setting in COLUMNS:
            return False
        if setting not in run.settings:
            continue
        may_follow_seed = "seed" in swept or _is_seed(setting)  # otherwise a match with the seed is taken for chance
        if not may_follow_seed or not _contains_seed(run.settings[setting], run.seed):
            return False
        seeds_and_values.add((run.seed, run.settings[setting]))
    num_seeds = len({seed for seed, _ in seeds_and_values})
    return num_seeds > 1 and len(seeds_and_values) == num_seeds  # each of several seeds has exactly one value


def _contains_seed(value: Any, seed: int) -> bool:
    if isinstance(value, str):
        return str(seed) in value
    return type(value) is int and value == seed


def _find_mistake(setting: str, role: str, affected: Sequence[str], varied: Sequence[str]) -> str:
    """Return why a setting cannot have a role, and what to do; "" if it can."""
    if role not in ROLES:
        return f"the role must be {', '.join(ROLES[:-1])} or {ROLES[-1]}"
    if setting == "seed":
        return "" if role == REPETITION else "the seed is always a repetition: name the runs of one seed instead"
    if not affected:
        endings = [name for name in varied if name.endswith(f".{setting}")]
        close = endings or get_close_matches(setting, varied, n=1)
        if close:
            return f"these runs do not differ in that setting: did you mean {close[0]}?"
        return f"these runs do not differ in that setting: use one of {', '.join(varied[:10]) or 'none'}"
    needs_own_table = setting == "problem" or setting.partition(".")[0] in ("target", "timed_as")
    if needs_own_table and role != CONDITION:
        return "times on different problems or to different targets cannot be compared, so it must be a condition"
    if setting in NEVER_AVERAGED and role == REPETITION:
        return f"runs that differ in {setting} are never averaged, so it must be a method or a condition"
    return ""
