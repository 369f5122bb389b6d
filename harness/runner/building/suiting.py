"""Replaces the defaults that do not suit a run's options, as conf/suited.yaml says, so that any two options train.

No default gives way in a configuration from `hydra.compose`, which does not say what the user typed.
"""

import inspect
import math
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import torch

from algorithms.base import Algorithm
from algorithms.parts.federation.clients import WithClients
from algorithms.parts.optimizers.built_in import Optimizer, PlainSGD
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
# These settings of a problem do not change which learning rates suit it.
_NEUTRAL = ("dtype", "seed", "target_loss", "learning_rate")


def suit_options_(defaults: Defaults) -> None:
    """Replace the defaults that another option would refuse, or with which the algorithm would miss its target."""
    choices = defaults.choices
    for clash in (each for each in table()["clashes"] if choices.get("algorithm") in each["algorithms"]):
        if not any(choices.get(group) in options for group, options in clash.get("unless", {}).items()):
            _replace_all_(defaults, clash["values"], clash["reason"])
    _replace_measured_(defaults, "algorithms", "that suits the algorithm on this problem")


def suit_training_(defaults: Defaults, algorithm: Algorithm, hardware: Hardware, workers: Callable[[], int]) -> None:
    """Replace the default batch size, learning rate and budget by those that suit the optimizer and the hardware.

    Args:
        workers: returns the number of workers. It is called only if needed, since it may look for devices.
    """
    if isinstance(algorithm, WithClients) and algorithm.wanted_workers and _is_simulated_cluster(hardware):
        _add_workers_for_clients_(defaults, algorithm.wanted_workers, hardware)
    name = defaults.choices.get("algorithm")
    optimizer = algorithm.known_settings.optimizer
    if name in _get_entry(defaults).get("on_gpus", ()) and hardware.has_gpus and not hardware.runs_kernels:
        _replace_measured_(defaults, "on_gpus", "GPUs run no native kernel for single samples")
    is_combining = any(name in names for names in table()["workers"].values())
    if (is_combining or name in _get_entry(defaults).get("epochs", ())) and _get_valid_entry(defaults):
        _suit_steps_(defaults, algorithm, workers() if is_combining else 1)
    if optimizer is not None and RATE not in defaults.notes:
        rate = _choose_learning_rate(defaults, algorithm, optimizer)
        if rate is not None and defaults.has(RATE):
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


def _suit_steps_(defaults: Defaults, algorithm: Algorithm, num_workers: int) -> None:
    """Choose the batch size, plain SGD's learning rate and the epochs on a problem for which they were measured."""
    if not defaults.has(RATE):
        return
    entry = _get_entry(defaults)
    config = defaults.config
    name = defaults.choices["algorithm"]
    usual = config.problem.minibatch_size
    has_default_batch = defaults.has(BATCH)
    if "largest_batch" in entry and not algorithm.known_settings.linear_scaling:
        if has_default_batch:
            size = min(entry["largest_batch"], usual * max(1, entry["global_batch"] // (usual * num_workers)))
            defaults.replace_(BATCH, size, "larger batches hide the fixed cost of a step")
        if isinstance(algorithm.known_settings.optimizer, PlainSGD):
            total = min(entry["global_batch"], max(usual, num_workers * config.algorithm.batch_size))
            shares = num_workers if name in table()["workers"]["adding"] else 1
            defaults.replace_(RATE, algorithm.learning_rate * total / usual / shares, "that suits the global batch")
    is_usual = has_default_batch and not any(map(defaults.is_chosen, ("target.loss", "target.value")))
    if is_usual and defaults.has(EPOCHS) and config.budget.epochs:
        factor = max(1, num_workers * config.algorithm.batch_size / entry["global_batch"])
        epochs = float(math.ceil(factor * entry.get("epochs", {}).get(name, config.budget.epochs)))
        defaults.replace_(EPOCHS, epochs, "that suffices for the target")


def _choose_learning_rate(defaults: Defaults, algorithm: Algorithm, optimizer: Optimizer) -> float | None:
    """Return the rate for an optimizer other than plain SGD; None if the default suits it."""
    name = type(optimizer).__name__
    if rate := _get_valid_entry(defaults).get("learning_rate", {}).get(name):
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
    if written(defaults.config, RATE) != f"${{{SGD_RATE}}}" or defaults.is_chosen(SGD_RATE):
        return False
    # A user's own problem may inherit the rate from any of our files for the same class.
    rate = written(defaults.config, SGD_RATE)
    kind = written(defaults.config, "problem._target_")
    ours = map(plain, (CONF / "problem").glob("*.yaml"))
    return defaults.has(SGD_RATE) or any(
        (each.get("_target_"), each.get("minibatch_learning_rate")) == (kind, rate) for each in ours
    )


def _get_entry(defaults: Defaults) -> dict[str, Any]:
    return table()["measured"].get(defaults.choices.get("problem"), {})


def _get_valid_entry(defaults: Defaults) -> dict[str, Any]:
    """Return the table's entry for the problem; {} if there is none, or if its data or model are not the default."""
    option = defaults.choices.get("problem")
    if option not in table()["measured"] or defaults.is_chosen(SGD_RATE):
        return {}
    usual = plain(CONF / "problem" / f"{option}.yaml")
    keys = (key for key in usual if key not in _NEUTRAL)
    is_usual = all(written(defaults.config, f"problem.{key}") == usual[key] for key in keys)
    return table()["measured"][option] if is_usual else {}


def _replace_measured_(defaults: Defaults, section: str, reason: str) -> None:
    values = _get_entry(defaults).get(section, {}).get(defaults.choices.get("algorithm"))
    if values and _get_valid_entry(defaults):
        if not defaults.has_usual_optimizer():  # the rates were measured with the usual one
            values = {key: value for key, value in values.items() if not key.endswith(".learning_rate")}
        _replace_all_(defaults, values, reason)


def _replace_all_(defaults: Defaults, values: dict[str, Any], reason: str) -> None:
    """Replace settings that belong together, unless the user has chosen one of them."""
    if all(map(defaults.has, values)):
        for key, value in values.items():
            defaults.replace_(key, value, reason)
