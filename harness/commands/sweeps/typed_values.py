"""Compares two sweeps by their overrides alone, which is quick but cannot always tell if one extends the other.

`matching.py` decides the other cases from the jobs' composed settings.
"""

from collections.abc import Sequence
from typing import Any

from hydra.core.override_parser.types import Override, ValueType

from harness.commands.sweeps.saved import decides_runs
from harness.environment.sizes import JOBS
from harness.settings.varied import num_values, parsed


def read_values(overrides: Sequence[str]) -> dict[str, Any]:
    """Return the values of one job's overrides by their keys, however they are spelled.

    >>> read_values(["++algorithm.learning_rate=1e-1", "runs_dir=elsewhere", "~target.loss", "problem='cnn'"])
    {'algorithm.learning_rate': 0.1, '~target.loss': None, 'problem': 'cnn'}
    """
    return {key: override.value() for key, override in _read_overrides(overrides).items()}


def explain_lost_value(earlier: Sequence[str], later: Sequence[str]) -> str:
    """Return words about a value that the later overrides certainly lack; "" if there is no such value.

    >>> explain_lost_value(["seed=0,1", "problem=cnn"], ["seed=range(1,5)"])
    'it has seed=0,1 and this command has seed=range(1,5)'
    >>> explain_lost_value(["seed=1,0", "algorithm.learning_rate=0.1"], ["algorithm.learning_rate=1e-1", "seed=0,1,2"])
    ''
    """
    now = _read_overrides(later)
    for key, override in _read_overrides(earlier).items():
        if key not in now or _has_all_values(now[key], override):
            continue
        if _is_literal(override) and _is_literal(now[key]):
            return f"it has {override.input_line} and this command has {now[key].input_line}"
    return ""


def only_adds_values(earlier: Sequence[str], later: Sequence[str]) -> bool:
    """Return whether the later overrides name the same settings as the earlier ones, with all of their values."""
    then = _read_overrides(earlier)
    now = _read_overrides(later)
    return then.keys() == now.keys() and all(_has_all_values(now[key], then[key]) for key in then)


def _read_overrides(arguments: Sequence[str]) -> dict[str, Override]:
    overrides = parsed(list(filter(decides_runs, arguments)))
    return {override.get_key_element().lstrip("+"): override for override in overrides}


def _has_all_values(override: Override, other: Override) -> bool:
    values = _list_values(override)
    required = _list_values(other)
    if values is None or required is None:
        return override.input_line == other.input_line
    return all(value in values for value in required)


def _is_literal(override: Override) -> bool:
    """Return whether an override's values are those of the jobs. A mapping is merged with the default, so it is not."""
    values = _list_values(override)
    if values is None:
        return False
    return not any(isinstance(value, dict) or "${" in str(value) for value in values)


def _list_values(override: Override) -> list[Any] | None:
    """Return the values of an override; None for a pattern, an interval, or more values than a sweep may have."""
    if not override.is_sweep_override():
        return [override.value()]
    is_listed = override.is_discrete_sweep() and override.value_type is not ValueType.GLOB_CHOICE_SWEEP
    if not is_listed or num_values(override) > JOBS.most:
        return None
    singles = parsed([f"value={text}" for text in override.sweep_string_iterator()])
    return [single.value() for single in singles]
