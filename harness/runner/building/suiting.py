"""Replaces the defaults that do not suit a run's options, as conf/suited.yaml says, so that any two options train.

No default gives way in a configuration from `hydra.compose`, which does not say what the user typed.
"""

import inspect
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import torch

from algorithms.base import Algorithm
from algorithms.parts.federation.clients import WithClients
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.torch_optimizers import TorchOptimizer, optimizer_class
from hardware.base import Hardware
from harness.core.contract import interleaving
from harness.errors import UserError
from harness.problems.base import Problem
from harness.runner.settings import WORKERS
from harness.sampling.splits import ByUser
from harness.settings.defaults import Defaults, written
from harness.settings.folders import CONF
from harness.settings.options import plain
from harness.settings.suited import table

RATE = "algorithm.learning_rate"
BATCH = "algorithm.batch_size"
CLIENTS = "algorithm.num_clients"
EPOCHS = "budget.epochs"
SGD_RATE = "problem.minibatch_learning_rate"
BATCH_RATE = f"${{{SGD_RATE}}}"  # how an algorithm's file asks for the problem's rate


def suit_options_(defaults: Defaults) -> None:
    """Replace the defaults that another option would refuse, or with which the algorithm would miss its target."""
    choices = defaults.choices
    for clash in (each for each in table()["clashes"] if choices.get("algorithm") in each["algorithms"]):
        if not any(choices.get(group) in options for group, options in clash.get("unless", {}).items()):
            _replace_each_(defaults, clash["values"], clash["reason"])
    values = get_problem_entry(defaults).get("algorithms", {}).get(choices.get("algorithm"), {})
    if values and not defaults.has_usual_optimizer():  # the rates were measured with the usual one
        values = {key: value for key, value in values.items() if not key.endswith(".learning_rate")}
    _replace_each_(defaults, values, "that suits the algorithm on this problem")


def suit_training_(defaults: Defaults, algorithm: Algorithm, hardware: Hardware) -> None:
    """Give a federation its workers, and an optimizer other than plain SGD its default learning rate."""
    if isinstance(algorithm, WithClients) and algorithm.wanted_workers and _is_simulated_cluster(hardware):
        _add_workers_for_clients_(defaults, algorithm.wanted_workers, hardware)
    optimizer = algorithm.known_settings.optimizer
    is_default = defaults.has(RATE) or (defaults.may_change and written(defaults.config, RATE) == BATCH_RATE)
    if optimizer is not None and is_default and not defaults.is_chosen(SGD_RATE):
        rate = _choose_learning_rate(defaults, algorithm, optimizer)
        if rate is not None:
            defaults.replace_(RATE, rate, "that suits the optimizer")


def suit_clients_(defaults: Defaults, algorithm: Algorithm, problem: Problem) -> Algorithm:
    """Return the algorithm with one client for each user, if its clients are the users of the data."""
    if not (isinstance(algorithm, WithClients) and isinstance(algorithm.partition, ByUser) and defaults.has(CLIENTS)):
        return algorithm
    if problem.user_of_sample is None:  # the algorithm refuses this
        return algorithm
    num_users = len(np.unique(problem.user_of_sample))
    defaults.replace_(CLIENTS, num_users, "the data have this number of users")
    return replace(algorithm, num_clients=num_users)


def _is_simulated_cluster(hardware: Hardware) -> bool:
    """Return whether further workers would be further simulated devices, which take no cores from the others."""
    if hardware.kind != "simulated":
        return False
    has_cores = (hardware.shares_memory and not hardware.has_gpus) or hardware.known_settings.cores is not None
    return not has_cores


def _add_workers_for_clients_(defaults: Defaults, sampled: int, hardware: Hardware) -> None:
    """Give each sampled client a worker. A single worker is a sequential run, and a replay keeps its recorded ranks."""
    offered = hardware.workers_offered
    replay = defaults.config.replay
    if not 1 < offered < sampled or (replay and len(interleaving.read(Path(replay, interleaving.FILE))) <= sampled):
        return
    try:
        replace(hardware, num_workers=sampled + 1).check(num_servers=1)
    except UserError:
        defaults.notes[WORKERS] = f"{sampled} sampled clients queue for {offered} workers: the network is too small"
        return
    defaults.config.hardware.num_workers = sampled
    choice = f"with algorithm.queue_clients=true they queue for {offered}"
    defaults.notes[WORKERS] = f"{WORKERS}={sampled}, so that the sampled clients work side by side; {choice}"


def _choose_learning_rate(defaults: Defaults, algorithm: Algorithm, optimizer: Optimizer) -> float | None:
    """Return the rate for an optimizer other than plain SGD; None if the default suits it."""
    name = type(optimizer).__name__
    if rate := get_problem_entry(defaults).get("learning_rate", {}).get(name):
        return rate
    highest = (
        _find_default_rate(optimizer) if isinstance(optimizer, TorchOptimizer) else table()["learning_rate"].get(name)
    )
    is_too_high = highest is not None and algorithm.learning_rate > highest
    return highest if is_too_high and _follows_problem(defaults) else None


def _find_default_rate(optimizer: TorchOptimizer) -> float | None:
    """Return the default of the argument `lr` of an optimizer's class; None for SGD, or if there is none."""
    kind = optimizer_class(optimizer.name)
    default = getattr(inspect.signature(kind).parameters.get("lr"), "default", None)
    return default if isinstance(default, float) and not issubclass(kind, torch.optim.SGD | torch.optim.ASGD) else None


def _follows_problem(defaults: Defaults) -> bool:
    """Return whether the algorithm takes the problem's rate for SGD, and no user has chosen that rate."""
    if written(defaults.config, RATE) != BATCH_RATE:
        return False
    # A user's own problem may inherit the rate from any of our files for the same class.
    rate = written(defaults.config, SGD_RATE)
    kind = written(defaults.config, "problem._target_")
    ours = map(plain, (CONF / "problem").glob("*.yaml"))
    return defaults.has(SGD_RATE) or any(
        (each.get("_target_"), each.get("minibatch_learning_rate")) == (kind, rate) for each in ours
    )


def get_problem_entry(defaults: Defaults) -> dict[str, Any]:
    """Return what conf/suited.yaml says of the run's problem, whatever settings the problem has."""
    return table()["problems"].get(defaults.choices.get("problem"), {})


def _replace_each_(defaults: Defaults, values: dict[str, Any], reason: str) -> None:
    for key, value in values.items():
        if defaults.has(key):
            defaults.replace_(key, value, reason)
