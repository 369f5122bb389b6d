"""Rescales the learning rates in a saved state when a run resumes with another learning rate.

Optimizers and schedulers keep the rate in their `state_dict`. A checkpoint records the rates that a tracked object had
before its first step. If the resumed object begins with another rate, the saved rate changes by the same factor. So a
rate that does not follow from `algorithm.learning_rate`, such as that of an outer optimizer, is unchanged.
"""

from collections.abc import Iterator, Mapping
from typing import Any

_RATES = {"lr", "learning_rate", "initial_lr", "max_lr", "min_lr", "swa_lr", "base_lrs", "max_lrs", "_last_lr"}
# Rprop and ASGD also keep a learning rate in each parameter's state. This maps an option by which one recognizes the
# optimizer (Rprop has `etas`, ASGD has `lambd`) to the key of that rate in the state.
_RATES_IN_STATE = {"etas": "step_size", "lambd": "eta"}


def rates_in(state: Any) -> dict[str, float]:
    """Return the learning rates in a `state_dict`, by their paths.

    >>> rates_in({"param_groups": [{"lr": 0.1, "eps": 1e-8}], "base_lrs": [0.2]})
    {'/param_groups/0/lr': 0.1, '/base_lrs/0': 0.2}
    """
    return {path: float(container[key]) for path, container, key in _find_rates(state)}


def rescale_(state: Any, then: Mapping[str, float], now: Mapping[str, float]) -> None:
    """Multiply the rates in `state` by now / then. These are the initial rates of the resumed and of the saved run."""
    factors = {path: now[path] / then[path] for path in then.keys() & now.keys() if then[path] != 0}
    if any(factor != 1 for factor in factors.values()):
        for path, container, key in list(_find_rates(state)):
            container[key] = container[key] * _find_nearest_factor(path, factors)
    for path, optimizer in _find_optimizers(state):
        for number, group in enumerate(optimizer["param_groups"]):
            factor = _find_nearest_factor(f"{path}/param_groups/{number}/lr", factors)
            for index in group["params"]:
                rescale_state_(optimizer["state"].get(index, {}), group, factor)


def rescale_state_(state: dict[str, Any], group: Mapping[str, Any], factor: float) -> None:
    """Rescale the state of one parameter, if its optimizer keeps a multiple of the learning rate there."""
    for option, key in _RATES_IN_STATE.items():
        if factor != 1 and option in group and key in state:
            state[key] *= factor


def _find_nearest_factor(path: str, factors: Mapping[str, float]) -> float:
    """Return a path's factor. A rate without one (it began at 0, or is new) borrows that of its nearest relative."""
    while path and path not in factors:
        path = path.rpartition("/")[0]  # go up one level, as from "/param_groups/1/lr" to "/param_groups/1"
        relatives = [candidate for candidate in factors if candidate.startswith(f"{path}/")]
        if relatives:
            return factors[min(relatives)]  # the first in alphabetical order
    return factors.get(path, 1.0)


def _list_children(state: Any) -> list[tuple[Any, Any]]:
    if isinstance(state, Mapping):
        return list(state.items())
    return list(enumerate(state)) if isinstance(state, list | tuple) else []


def _find_rates(state: Any, path: str = "", holds_rates: bool = False) -> Iterator[tuple[str, Any, Any]]:
    """Yield each rate's path, container and key. `holds_rates` says that all items are rates, as in `base_lrs`."""
    for key, value in _list_children(state):
        is_number = isinstance(value, float) or getattr(value, "shape", None) == ()  # a rate may be a 0-d tensor
        has_rate_name = holds_rates or key in _RATES
        if is_number and has_rate_name and not isinstance(state, tuple):  # a rate in a tuple cannot be changed
            yield f"{path}/{key}", state, key
        elif isinstance(value, Mapping | list | tuple):
            yield from _find_rates(value, f"{path}/{key}", holds_rates=key in _RATES)


def _find_optimizers(state: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    if isinstance(state, Mapping) and {"state", "param_groups"} <= state.keys():
        yield path, state
        return
    for key, value in _list_children(state):
        if isinstance(value, Mapping | list | tuple):
            yield from _find_optimizers(value, f"{path}/{key}")
