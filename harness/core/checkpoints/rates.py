"""Rescales the learning rates in a saved state when a run resumes with another learning rate.

Optimizers and schedulers keep the rate in their `state_dict`. A checkpoint records the rates that a tracked object had
before its first step. If the resumed object begins with another rate, the saved rate changes by the same factor. So a
rate that does not follow from `algorithm.learning_rate`, such as that of an outer optimizer, is unchanged.
"""

from collections.abc import Iterator, Mapping
from typing import Any

_RATES = {"lr", "learning_rate", "initial_lr", "max_lr", "min_lr", "swa_lr", "base_lrs", "max_lrs", "_last_lr"}
# Rprop (option `etas`) and ASGD (option `lambd`) also keep a learning rate in their per-parameter state.
_RATES_IN_STATE = {"etas": "step_size", "lambd": "eta"}


def rates_in(state: Any) -> dict[str, float]:
    """Return the learning rates in a `state_dict`, by their paths.

    >>> rates_in({"param_groups": [{"lr": 0.1, "eps": 1e-8}], "base_lrs": [0.2]})
    {'/param_groups/0/lr': 0.1, '/base_lrs/0': 0.2}
    """
    return {path: float(holder[key]) for path, holder, key in _find_rates(state, "", False)}


def rescale_(state: Any, then: Mapping[str, float], now: Mapping[str, float]) -> None:
    """Multiply saved learning rates by now / then: the initial `rates_in` of this execution and of the saved one."""
    factors = {path: now[path] / then[path] for path in then.keys() & now.keys() if then[path]}
    if any(factor != 1 for factor in factors.values()):
        for path, holder, key in list(_find_rates(state, "", False)):
            holder[key] = holder[key] * _find_nearest_factor(path, factors)
    for path, optimizer in _find_optimizers(state, ""):
        for number, group in enumerate(optimizer["param_groups"]):
            for index in group["params"]:
                factor = _find_nearest_factor(f"{path}/param_groups/{number}/lr", factors)
                rescale_state_(optimizer["state"].get(index, {}), group, factor)


def rescale_state_(state: dict[str, Any], group: Mapping[str, Any], factor: float) -> None:
    """Rescale the state of one parameter, if its optimizer keeps a multiple of the learning rate there."""
    for option, key in _RATES_IN_STATE.items():
        if factor != 1 and option in group and key in state:
            state[key] *= factor


def _find_nearest_factor(path: str, factors: Mapping[str, float]) -> float:
    """Return the factor for a path. A rate that began at 0, or was added later, uses the nearest path's factor."""
    while path and path not in factors:
        path = path.rpartition("/")[0]
        neighbours = [candidate for candidate in factors if candidate.startswith(f"{path}/")]
        if neighbours:
            return factors[min(neighbours)]
    return factors.get(path, 1.0)


def _list_children(state: Any) -> list[tuple[Any, Any]]:
    if isinstance(state, Mapping):
        return list(state.items())
    return list(enumerate(state)) if isinstance(state, list | tuple) else []


def _find_rates(state: Any, path: str, is_rate: bool) -> Iterator[tuple[str, Any, Any]]:
    """Yield the path, container and key of each rate that can be changed. With `is_rate`, `state` has only rates."""
    for key, value in _list_children(state):
        is_number = isinstance(value, float) or getattr(value, "shape", None) == ()
        has_rate_name = is_rate or key in _RATES
        if is_number and has_rate_name and not isinstance(state, tuple):
            yield f"{path}/{key}", state, key
        elif isinstance(value, Mapping | list | tuple):
            yield from _find_rates(value, f"{path}/{key}", key in _RATES)


def _find_optimizers(state: Any, path: str) -> Iterator[tuple[str, Any]]:
    if isinstance(state, Mapping) and {"state", "param_groups"} <= state.keys():
        yield path, state
        return
    for key, value in _list_children(state):
        if isinstance(value, Mapping | list | tuple):
            yield from _find_optimizers(value, f"{path}/{key}")
