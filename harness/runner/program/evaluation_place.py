"""Decides where a run's model is evaluated: on its workers, or in the main process, from their snapshots.

Asynchronous algorithms, those with servers, `pipedream` and `data=streamed` need snapshots. So do models with
TorchScript modules or quantized parameters, and a user's algorithm that does not set `observes_together`. The main
process then needs memory for the whole model.

The main process evaluates on the first worker's GPU, while the workers pause. It cannot if that GPU admits only one
process. Nor can it under torchrun, where it would wait for a collective of its own rank that waits for a paused rank.
In both cases the workers evaluate if they can.

An evaluation *steers* if its metric decides the very next step, through the schedule or `budget.patience`. All workers
must then wait for it. That works only where real workers could evaluate, and the simulator keeps to that rule.
"""

from collections.abc import Mapping
from typing import NamedTuple

import torch
from torch import nn

from algorithms.base import Algorithm
from algorithms.parts.optimizers.torch_schedulers import TorchSchedule
from hardware.base import Hardware
from harness.errors import UserError
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem
from harness.problems.on_meta import on_meta
from harness.runner.settings import EvaluateOn
from harness.runner.setup import Setup
from harness.sampling.policies import DataPolicy


class EvaluationPlan(NamedTuple):
    """How the models of a run are evaluated.

    Args:
        has_model: whether there is a model to evaluate at all.
        is_on_workers: whether the workers evaluate it, and not this process.
        steers: whether the workers wait for each evaluation.
    """

    has_model: bool
    is_on_workers: bool
    steers: bool


def plan_evaluation(setup: Setup) -> EvaluationPlan:
    """Return how the models of a checked run are evaluated."""
    has_model = setup.algorithm.compared_with != "nothing"
    return EvaluationPlan(has_model, evaluates_on_workers(setup), bool(list_steering_metrics(setup)))


def choose_evaluation_device(setup: Setup) -> torch.device:
    """Return the device on which this process evaluates a checked run's model."""
    problem = setup.problem
    device = torch.device(setup.hardware.device_for_evaluations())
    if device.type != "cpu" and problem.evaluates_on_device:
        return device
    return problem.dry_run_device


def evaluates_on_workers(setup: Setup) -> bool:
    """Return whether the workers evaluate and save the model, so that this process needs no copy of it.

    Raises:
        UserError: if `evaluate_on=workers`, and the workers cannot evaluate.
    """
    if list_steering_metrics(setup):
        return setup.hardware.clock_kind == "wall"  # real workers evaluate what they wait for; simulated ones never do
    evaluate_on = setup.settings.evaluate_on
    if setup.settings.evaluate_replicas and setup.algorithm.decentralised:
        check_own_models(evaluate_on, setup.algorithm)
        return False
    return is_on_workers(evaluate_on, setup.algorithm, setup.problem, setup.data, setup.hardware, setup.choices)


def get_metric_schedule(setup: Setup) -> TorchSchedule | None:
    """Return the run's schedule if it follows a metric."""
    schedule = setup.algorithm.known_settings.schedule
    return schedule if isinstance(schedule, TorchSchedule) and schedule.metric else None


def list_steering_metrics(setup: Setup) -> tuple[str, ...]:
    """Return the metrics that all workers wait for at each evaluation: the schedule's, and that of `budget.patience`.

    If workers cannot wait, the runner ends the run once it sees that the patience has run out.

    Raises:
        UserError: if the schedule follows a metric, and the workers cannot wait for it.
    """
    schedule = get_metric_schedule(setup)
    metrics = [schedule.metric] if schedule and schedule.metric else []
    metrics += [setup.settings.target.metric] if setup.settings.budget.patience else []
    reason, fix = find_obstacle_to_waiting(setup) if metrics else ("", "")
    if reason and schedule:
        needs = f"algorithm.schedule.metric={schedule.metric} needs all workers to wait for each evaluation"
        raise UserError(f"{needs}, and {reason}: {fix}, or use a schedule without a metric")
    return () if reason else tuple(dict.fromkeys(metrics))  # the schedule and the patience may follow the same metric


def find_obstacle_to_waiting(setup: Setup) -> tuple[str, str]:
    """Return why the workers cannot all wait for an evaluation after the same step, and the fix; or ("", "")."""
    settings = setup.settings
    if reason := _explain_not_on_workers(setup.algorithm, setup.problem, setup.data, setup.choices):
        return reason, "train a plain model with algorithm=ddp and data=partitioned"
    if setup.hardware.known_settings.deaths:
        return "a rank that hardware.deaths kills would never come", "leave out hardware.deaths"
    if setup.hardware.clock_kind == "virtual":  # the remaining obstacles concern only real workers
        return "", ""
    if not setup.hardware.evaluates_on_workers:
        return f"the workers of hardware={setup.choices['hardware']} cannot evaluate", "use hardware=cpu"
    if settings.evaluate_on == "main":
        return "real workers do not wait for evaluate_on=main", "set evaluate_on=auto"
    if settings.evaluate_replicas and setup.algorithm.decentralised:
        return "real workers do not wait for evaluate_replicas=true", "set evaluate_replicas=false"
    return "", ""


def is_on_workers(
    wanted: EvaluateOn,
    algorithm: Algorithm,
    problem: Problem,
    data: DataPolicy,
    hardware: Hardware,
    choices: Mapping[str, str],
) -> bool:
    """Return whether the workers evaluate the model. Simulated workers never do: they live in the main process."""
    if wanted == "main" or not hardware.evaluates_on_workers or algorithm.compared_with == "nothing":
        return False
    # Workers help only with a split model, or on their devices. Otherwise one CPU evaluates the whole model anyway.
    do_workers_help = algorithm.splits_model or problem.evaluates_on_device
    if wanted == "auto":
        main_lacks_gpu = hardware.device_per_rank and hardware.device_for_evaluations() == "cpu"
        is_worthwhile = (do_workers_help and problem.is_large) or (main_lacks_gpu and problem.evaluates_on_device)
        if not is_worthwhile and problem.dry_run_device.type == "cpu":  # a model that needs a GPU is left to workers
            return False
    reason = _explain_not_on_workers(algorithm, problem, data, choices)
    if reason and wanted == "workers":
        raise UserError(f"evaluate_on=workers is not possible, as {reason}: set evaluate_on=main")
    return not reason


def check_own_models(evaluate_on: EvaluateOn, algorithm: Algorithm) -> None:
    """Refuse `evaluate_replicas=true` if the main process would get no snapshots of the replicas' own models."""
    needs = "evaluate_replicas=true needs a snapshot of each replica's own model"
    if evaluate_on == "workers":
        raise UserError(f"{needs}, and evaluate_on=workers takes none: set evaluate_on=main")
    if algorithm.known_settings.evaluate == "outer":
        raise UserError(f"{needs}, and algorithm.evaluate=outer takes none: set algorithm.evaluate=mean")


def _explain_not_on_workers(
    algorithm: Algorithm, problem: Problem, data: DataPolicy, choices: Mapping[str, str]
) -> str:
    """Return why the workers cannot evaluate the model; "" if they can."""
    if not algorithm.observes_together:
        return f"the workers of algorithm={choices['algorithm']} do not stop after the same step"
    if algorithm.releases_gil(problem):
        return f"the workers of algorithm={choices['algorithm']} are threads of the main process"
    if data.servers():
        return f"the servers of data={choices['data']} would wait for them"
    return _explain_unsupported_model(problem)


@cached_on_problem
def _explain_unsupported_model(problem: Problem) -> str:
    model = on_meta(problem, 0, torch.device("cpu")).model
    if any(isinstance(module, torch.jit.ScriptModule) for module in model.modules()):
        return "the model has TorchScript modules"
    return "" if set(map(type, model.parameters())) == {nn.Parameter} else "parameters are of a subclass of Tensor"
