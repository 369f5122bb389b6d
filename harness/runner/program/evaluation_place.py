"""Decides where a run's model is evaluated: on its workers, or in the main process, from their snapshots.

Asynchronous algorithms, those with servers, `pipedream` and `data=streamed` need snapshots. So do models with
TorchScript modules or quantized parameters, and a user's algorithm that does not set `observes_together`. The main
process then needs memory for the whole model.
"""

from collections.abc import Mapping

import torch
from torch import nn

from algorithms.base import Algorithm
from hardware.base import Hardware
from harness.errors import UserError
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem
from harness.problems.on_meta import on_meta
from harness.runner.settings import EvaluateOn
from harness.runner.setup import Setup
from harness.sampling.policies import DataPolicy


def evaluates_on_workers(setup: Setup) -> bool:
    """Return whether the workers evaluate and save the model, so that this process needs no copy of it.

    Raises:
        UserError: if `evaluate_on=workers`, and the workers cannot evaluate.
    """
    wanted = setup.settings.evaluate_on
    if setup.settings.evaluate_replicas and setup.algorithm.decentralised:
        _check_own_models(wanted, setup.algorithm)
        return False
    return is_on_workers(wanted, setup.algorithm, setup.problem, setup.data, setup.hardware, setup.choices)


def is_on_workers(
    wanted: EvaluateOn,
    algorithm: Algorithm,
    problem: Problem,
    data: DataPolicy,
    hardware: Hardware,
    choices: Mapping[str, str],
) -> bool:
    """Return whether the workers evaluate the model. Simulated workers never do: they live in the main process.

    Raises:
        UserError: if `evaluate_on=workers` is set, and the workers cannot evaluate.
    """
    if wanted == "main" or not hardware.evaluates_on_workers or algorithm.compared_with == "nothing" or problem.is_fake:
        return False
    gains = algorithm.splits_model or problem.evaluates_on_device  # otherwise one CPU evaluates the whole model anyway
    if wanted == "auto" and not ((gains and problem.is_large) or problem.dry_run_device.type != "cpu"):
        return False
    reason = _why_not_on_workers(algorithm, problem, data, choices)
    if reason and wanted == "workers":
        raise UserError(f"evaluate_on=workers is not possible, as {reason}: set evaluate_on=main")
    return not reason


def _check_own_models(wanted: EvaluateOn, algorithm: Algorithm) -> None:
    """Refuse `evaluate_replicas=true` if the main process would get no snapshots of the replicas' own models."""
    needs = "evaluate_replicas=true needs a snapshot of each replica's own model"
    if wanted == "workers":
        raise UserError(f"{needs}, and evaluate_on=workers takes none: set evaluate_on=main")
    if algorithm.known_settings.evaluate == "outer":
        raise UserError(f"{needs}, and algorithm.evaluate=outer takes none: set algorithm.evaluate=mean")


def _why_not_on_workers(algorithm: Algorithm, problem: Problem, data: DataPolicy, choices: Mapping[str, str]) -> str:
    if not algorithm.observes_together:
        return f"the workers of algorithm={choices['algorithm']} do not stop after the same step"
    if algorithm.releases_gil(problem):
        return f"the workers of algorithm={choices['algorithm']} are threads of the main process"
    if data.servers():
        return f"the servers of data={choices['data']} would wait for them"
    return _why_model_stays(problem)


@cached_on_problem
def _why_model_stays(problem: Problem) -> str:
    model = on_meta(problem, 0, torch.device("cpu")).model
    if any(isinstance(each, torch.jit.ScriptModule) for each in model.modules()):
        return "the model has TorchScript modules"
    return "" if {*map(type, model.parameters())} == {nn.Parameter} else "parameters are of a subclass of Tensor"
