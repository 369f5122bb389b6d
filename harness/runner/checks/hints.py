"""Warns about the `training_hints` of a problem that name no optimizer, algorithm or setting, and so have no effect."""

from collections.abc import Collection, Iterator
from dataclasses import is_dataclass
from typing import Any

import torch
from omegaconf import DictConfig

from algorithms.parts.optimizers.built_in import PlainSGD
from algorithms.parts.optimizers.sign import SignSGD
from algorithms.parts.optimizers.torch_optimizers import TorchOptimizer, optimizer_class
from harness.problems.hints import get_hints
from harness.runner.setup import Setup
from harness.settings.build import nearest, setting_names
from harness.settings.defaults import Defaults
from harness.settings.options import option_files
from harness.settings.users_files import list_values


def warn_about_hints(setup: Setup) -> list[str]:
    """Return a warning for each hint with an unknown name. It is no error, since it may suit another --config-dir."""
    if setup.invocation.config is None:
        return []
    findings = [*_find_unknown_optimizers(setup), *_find_unknown_algorithms(setup)]
    return [f"problem.training_hints.{finding}" for finding in findings]


def list_optimizer_names(setup: Setup) -> list[str]:
    """Return the names by which a hint may call the run's optimizer, the most specific first; none for plain SGD."""
    optimizer = setup.algorithm.known_settings.optimizer
    if optimizer is None or type(optimizer) is PlainSGD:
        return []
    kind = optimizer_class(optimizer.name) if isinstance(optimizer, TorchOptimizer) else type(optimizer)
    option = setup.invocation.choices.get("algorithm/optimizer") or "sgd"  # a recipe may have replaced sgd
    if option == "sgd" and setup.problem.recipe is None:
        option = get_hints(setup.problem).optimizer or option
    return [kind.__name__] if option == "sgd" else [option, kind.__name__]


def _find_unknown_optimizers(setup: Setup) -> Iterator[str]:
    """Yield a sentence for each key of `training_hints.learning_rates` that names plain SGD, or no known optimizer."""
    rates = get_hints(setup.problem).learning_rates or {}
    used = [name.lower() for name in list_optimizer_names(setup)]
    options = [file.stem.lower() for file in option_files(setup.invocation.sources, "algorithm/optimizer")]
    valid_names = [name.lower() for name in (*used, *options, SignSGD.__name__, *torch.optim.__all__)]
    for name in rates:
        if name.lower() in ("sgd", "plainsgd") and name.lower() not in used:
            yield f"learning_rates.{name} has no effect: the rate of plain SGD is problem.minibatch_learning_rate"
        elif name.lower() not in valid_names:
            close = nearest(name.lower(), options) or nearest(name.lower(), valid_names)
            fix = f"did you mean {close}?" if close else "use the name of its class or of its option, such as Adam"
            yield f"learning_rates.{name} has no effect, since no known optimizer has that name: {fix}"


def _find_unknown_algorithms(setup: Setup) -> Iterator[str]:
    """Yield the unknown options among the hints, and the unknown settings in the hints for the run's own algorithm."""
    by_option = get_hints(setup.problem).algorithms
    if not by_option:
        return
    used = [setup.choices["algorithm"], Defaults(DictConfig({}), setup.invocation).find_our_option("algorithm")]
    options = [file.stem for file in option_files(setup.invocation.sources, "algorithm")]
    for option, values in by_option.items():
        if option in used:
            for key, _ in list_values(values, ""):
                if fix := _correct_key(setup.algorithm, key):
                    yield f"algorithms.{option}.{key} has no effect, since the algorithm has no such setting: {fix}"
        elif option not in options:
            fix = _suggest_name(option, options)
            yield f"algorithms.{option} has no effect, since no algorithm has that name: {fix}"


def _correct_key(component: Any, key: str) -> str:
    """Return a fix for a dotted key that names no setting of a component or of its parts; else ""."""
    if not key or not is_dataclass(component):
        return ""
    name, _, rest = key.partition(".")
    names = setting_names(type(component))
    if name in names:
        return _correct_key(getattr(component, names[name]), rest)
    return "" if name in getattr(component, "options", ()) else _suggest_name(name, names)  # torch gets the `options`


def _suggest_name(name: str, valid_names: Collection[str]) -> str:
    close = nearest(name, list(valid_names))
    return f"did you mean {close}?" if close else f"use one of {', '.join(sorted(valid_names))}"
