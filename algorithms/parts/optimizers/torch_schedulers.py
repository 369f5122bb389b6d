"""Uses any `torch.optim.lr_scheduler` class, or any function that builds a scheduler, as a learning rate schedule.

A rank may hold a shard of the parameters, several optimizers or none. So the scheduler steps on a stand-in: the
optimizer of the whole model, with its groups, over parameters that take no memory. The values that the scheduler sets
there are passed on to the real optimizers (`scheduled_rate.py`). The scheduler's step count follows from the samples so
far, so it needs no checkpoint.

A scheduler with a `metric`, such as `ReduceLROnPlateau`, steps after each evaluation of the model, and these take place
after each `interval`. All workers wait for them, and checkpoints hold their values (harness/core/program/feedback.py).
`mode` may be left out for a built-in metric, or for one that states its direction, as those of torchmetrics do.

If the outermost scheduler lacks `total_steps`, `T_max`, `num_training_steps` or `steps_per_epoch`, it follows the
budget. Without `max_lr` it peaks at `algorithm.learning_rate`. With `max_lr`, `OneCycleLR` ignores the learning rate
and `lr_scale`, as in torch. `algorithm.linear_scaling` multiplies the scheduler's rates.

A list has a value for each of `algorithm.optimizer.groups`, and last one for all other parameters. A function is
written `lr_lambda: my_module.factor`, or `lr_lambda: {_target_: my_module.factor, power: 2}` with further arguments.

    under                       a step of the scheduler is
    synchronous algorithms      a step of all workers
    asynchronous algorithms     a batch of any worker or replica, so that all follow one curve
    ensemble                    a step of each member
    federated, fedbuff          a batch of any client; a client keeps the rate that it began with
    native kernels              a sample, which is slow unless `interval` is set
    the baseline                as many samples as a step of the run
"""

import inspect
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pkgutil import resolve_name
from types import MethodType
from typing import Any, override
from weakref import WeakKeyDictionary

import torch
from torch.optim.lr_scheduler import LRScheduler, OneCycleLR

from algorithms.parts.optimizers.built_in import PlainSGD, stand_ins
from algorithms.parts.optimizers.scheduled_rate import GroupRate, ScheduledRate
from algorithms.parts.optimizers.schedules import Schedule
from harness.core.program.feedback import Evaluations
from harness.errors import UserError, require
from harness.problems.directions import find_mode
from harness.problems.named.targets import imported, make, make_function, reported
from harness.problems.outline import shapes_of
from harness.rules import optional
from harness.signatures import read_signature
lazy from algorithms.base import Algorithm
lazy from harness.core.worker import Worker
lazy from harness.problems.base import Problem

_LENGTHS = ("total_steps", "T_max", "num_training_steps")  # arguments that default to the length of the run
_PERCENT = re.compile(r"\d+(\.\d+)?%")
# Each worker's schedulers, keyed by the id of the `TorchSchedule` and by the budget in samples.
_of_workers: WeakKeyDictionary[Worker, dict[tuple[int, int], Scheduler]] = WeakKeyDictionary()


@dataclass(frozen=True)
class TorchSchedule(Schedule):
    """A learning rate scheduler from torch, another package or the user's code.

    Args:
        name: the import path of the scheduler's class, or of a function that takes the optimizer and returns a
            scheduler.
        options: the scheduler's other arguments. A string such as "10%" means that fraction of the scheduler's steps in
            the run.
        interval: when `scheduler.step()` is called: after each "step", each "epoch", or this number of samples.
        metric: the key of the problem's `evaluate` whose value `scheduler.step` takes; None if it takes no argument.
    """

    name: str
    options: dict[str, Any]
    interval: str | int
    metric: str | None = optional(None)

    def __post_init__(self) -> None:
        super().__post_init__()
        rule = "must name a scheduler such as torch.optim.lr_scheduler.StepLR, or a function of `optimizer`"
        require(makes_scheduler(self.name), "name", rule, self.name)
        is_known = self.interval in ("step", "epoch") or (isinstance(self.interval, int) and self.interval > 0)
        require(is_known, "interval", "must be step, epoch or a number of samples", self.interval)
        imported({"_target_": self.name, "options": self.options}, "algorithm.schedule")

    @property
    @override
    def follows_budget(self) -> bool:
        return bool(self.lengths_left_out()) or bool(_PERCENT.search(str(self.options)))

    @property
    def lacks_mode(self) -> bool:
        """Whether the scheduler takes the direction of its metric, and `options` does not give it."""
        return bool(self.metric) and "mode" in _inspect_parameters(self.name) and self.options.get("mode") is None

    def lengths_left_out(self) -> list[str]:
        """Return the scheduler's arguments for the length of the run that `options` does not set."""
        set_keys = {key for key, value in self.options.items() if value is not None}
        if "epochs" in set_keys:
            return []
        return [key for key in _LENGTHS if key in _inspect_parameters(self.name).keys() - set_keys]

    @override
    def shape(self, epochs: float, total_epochs: float) -> float:
        raise UserError(f"{self.name} counts a worker's steps: call schedule.at(worker) in place of schedule.factor")

    @override
    def at(self, worker: Worker) -> float:
        return self.after(worker, worker.sampler.elapsed_epochs, worker.sampler.total_epochs)

    @override
    def after(self, worker: Worker, epochs: float, total_epochs: float) -> float:
        if not worker.sees_values:  # a prediction times a few steps, for which the learning rate does not matter
            return 1.0
        program = worker.program
        num_samples = program.problem.num_samples
        schedulers = _of_workers.setdefault(worker, {})
        budget = round(total_epochs * num_samples)
        key = id(self), budget
        if key not in schedulers:
            with worker.clock.paused():
                step_samples = worker.sampler.step_samples
                schedulers[key] = Scheduler(self, program.algorithm, program.problem, step_samples, budget)
        if self.metric is None:
            rate = schedulers[key].rate(round(epochs * num_samples))
        else:
            rate = schedulers[key].follow_evaluations(worker._observer.feedback.evaluations.get(self.metric, ()))
        return self.ramp(epochs, total_epochs) * rate

    @override
    def chunk_size(self, most: int, num_samples: int) -> int:
        interval = self.interval_samples(1, num_samples)
        return next(size for size in range(min(most, interval), 0, -1) if interval % size == 0)

    def interval_samples(self, step_samples: int, num_samples: int) -> int:
        """Return the number of samples between two steps of the scheduler."""
        if isinstance(self.interval, int):
            return self.interval
        return step_samples if self.interval == "step" else num_samples


class Scheduler:
    """Runs a torch scheduler on a stand-in for the algorithm's optimizer.

    Args:
        step_samples: the number of samples in one step of the algorithm.
        budget: the number of samples in the run.

    Attributes:
        interval: the number of samples between two steps of the scheduler.
        steps: the number of intervals in the run.

    Raises:
        UserError: if the scheduler cannot be made, does not get the arguments of its `step`, or ends before the run.
    """

    _count: int  # the steps that the scheduler has taken; with a metric, the evaluations that it has followed
    _rate: ScheduledRate  # the factor of the learning rate at that count

    def __init__(
        self, schedule: TorchSchedule, algorithm: Algorithm, problem: Problem, step_samples: int, budget: int
    ) -> None:
        self._schedule = schedule
        self._mode = find_mode(problem, schedule.metric or "") if schedule.lacks_mode else None
        self._learning_rate = algorithm.learning_rate
        self._optimizer = algorithm.known_settings.optimizer or PlainSGD(0.0)
        self._shapes: Mapping[str, torch.Size] = {"": torch.Size([1])}  # one element, unless groups or shapes matter
        if self._optimizer.groups or not self._optimizer.is_elementwise:
            self._shapes = _find_trainable_shapes(problem)
        self.interval = schedule.interval_samples(step_samples, problem.num_samples)
        self.steps = (budget + self.interval - 1) // self.interval
        self._epoch_steps = (problem.num_samples + self.interval - 1) // self.interval
        self._what = f"algorithm.schedule={schedule.name}"
        self._is_fake = problem.is_fake
        self._start_over()

    def rate(self, samples: int) -> ScheduledRate:
        """Return the factor of the learning rate for the step that follows this many samples.

        A scheduler with a metric keeps its first rate here; see `follow_evaluations`.
        """
        count = 0 if self._schedule.metric else min(samples // self.interval, self.steps - 1)
        if count < self._count:
            self._start_over()
        if count > self._count:
            self._take_steps(count, [()] * (count - self._count))
        return self._rate

    def follow_evaluations(self, evaluations: Evaluations) -> ScheduledRate:
        """Return the factor of the learning rate after these evaluations, which continue those of the last call."""
        for number in range(self._count, len(evaluations)):
            samples, value = evaluations[number]
            before = evaluations[number - 1][0] if number else 0
            # The budget of a run that was made longer may have ended inside an interval.
            ends_interval = samples // self.interval > before // self.interval
            self._take_steps(number + 1, [(value,)] if ends_interval else [])
        return self._rate

    def _take_steps(self, count: int, calls: Sequence[tuple[float, ...]]) -> None:
        """Advance to a count by calling `scheduler.step` with each tuple of arguments."""
        with reported(f"{self._what} fails before step {count + 1} of {self.steps}", "correct its arguments"):
            for arguments in calls:
                for scheduler in self._schedulers:
                    scheduler.step(*arguments)
        self._count = count
        self._rate = self._read_rate()

    def _start_over(self) -> None:
        """Build the stand-in optimizers and their schedulers anew, at step 0."""
        with reported("algorithm.optimizer cannot be made", "correct its settings"):
            parameters = stand_ins(self._shapes)
            bound = self._optimizer.bind(parameters, self._learning_rate)
        self._groups = [group for optimizer in bound.optimizers for group in optimizer.param_groups]
        self._initial = [{key: group[key] for key in group.keys() - {"params", "lr"}} for group in self._groups]
        self._changed = [dict[str, Any]() for _ in self._groups]  # the options that have ever differed from `_initial`
        numbers = {parameter: number for number, group in enumerate(self._groups) for parameter in group["params"]}
        self._numbers = {name: numbers[parameter] for name, parameter in parameters.items() if parameter in numbers}
        self._schedulers = [self._build_scheduler(optimizer) for optimizer in bound.optimizers]
        self._rate = self._read_rate()
        self._count = 0

    def _build_scheduler(self, optimizer: Any) -> Any:
        """Build the scheduler on an optimizer, and turn the optimizer's `step` into a no-op."""
        schedule = self._schedule
        optimizer.state.clear()
        optimizer.step = MethodType(lambda _: None, optimizer)
        options = schedule.options | dict.fromkeys(schedule.lengths_left_out(), self.steps)
        defaults: dict[str, Any] = {"max_lr": [group["lr"] for group in optimizer.param_groups]}
        defaults["steps_per_epoch"] = self._epoch_steps
        if self._mode == "max":
            defaults["mode"] = "max"
        left_out = [key for key in defaults if options.get(key) is None]
        options |= {key: defaults[key] for key in left_out if key in _inspect_parameters(schedule.name)}
        with reported(f"{self._what} cannot be made", "correct its arguments"):
            scheduler = self._resolve_argument({**options, "_target_": schedule.name}, optimizer)
            step_parameters = read_signature(scheduler.step).parameters
            needs = [name for name, parameter in step_parameters.items() if _is_needed(parameter)]
            optimizer.step()  # otherwise torch warns that `scheduler.step()` came before `optimizer.step()`
        self._check_step_arguments(needs)
        if isinstance(scheduler, OneCycleLR) and scheduler.total_steps < self.steps and not self._is_fake:
            ends = f"ends after total_steps={scheduler.total_steps}, and the run has {self.steps} steps"
            raise UserError(f"{self._what} {ends}: leave out total_steps and epochs, so that it follows the budget")
        return scheduler

    def _check_step_arguments(self, needs: Sequence[str]) -> None:
        """Refuse a scheduler whose `step` needs other arguments than the run has for it."""
        metric = self._schedule.metric
        if len(needs) > 1 or "epoch" in needs:  # timm's schedulers take the epoch
            fix = "use a scheduler whose `step` takes nothing, or only a metric"
            raise UserError(f"{self._what} needs `{'` and `'.join(needs)}` for its steps: {fix}")
        if needs and metric is None:
            fix = "name one, such as algorithm.schedule.metric=eval/loss"
            fault = f"needs `{needs[0]}` for its steps, and algorithm.schedule.metric is null"
            raise UserError(f"{self._what} {fault}: {fix}")
        rule = f"must be null, since the steps of {self._schedule.name} take no metric"
        require(bool(needs) or metric is None, "algorithm.schedule.metric", rule, metric)

    def _resolve_argument(self, value: Any, optimizer: torch.optim.Optimizer, key: str = "") -> Any:
        """Return a scheduler's argument with nested schedulers built, functions imported and percentages resolved."""
        if isinstance(value, list):
            return [self._resolve_argument(member, optimizer, key) for member in value]
        if isinstance(value, str) and key == "lr_lambda":
            return make_function(imported(value, f"algorithm.schedule.{key}"), f"algorithm.schedule.{key}")
        if isinstance(value, str) and _PERCENT.fullmatch(value):
            return round(float(value[:-1]) * self.steps / 100)
        if not isinstance(value, dict):
            return value
        arguments = {}
        for name, argument in value.items():
            if name != "_partial_":
                arguments[name] = self._resolve_argument(argument, optimizer, name)
        if "_target_" not in arguments:
            return arguments
        if not makes_scheduler(arguments["_target_"]):
            return (make_function if key == "lr_lambda" else make)(value | arguments, f"algorithm.schedule.{key}")
        name = arguments.pop("_target_")
        if "optimizer" in _inspect_parameters(name):
            return resolve_name(name)(optimizer=optimizer, **arguments)
        return resolve_name(name)(optimizer, **arguments)

    def _read_rate(self) -> ScheduledRate:
        """Return the rates of the stand-in's groups, with all options that the scheduler has changed so far."""
        rates = []
        for group, initial, changed in zip(self._groups, self._initial, self._changed, strict=True):
            changed |= {key: group[key] for key, first in initial.items() if group[key] is not first or key in changed}
            rates.append(GroupRate(float(group["lr"]) / self._learning_rate, dict(changed)))
        return ScheduledRate(1.0, rates, self._numbers)


def settings_of(target: str, arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return `TorchSchedule` settings for YAML whose `_target_` is a scheduler; otherwise an empty dict."""
    if not makes_scheduler(target):
        return {}
    defaults: dict[str, Any] = {"warmup_epochs": 0.0, "warmup_start": 0.1, "interval": "step"}
    if arguments.get("metric") and "metric" not in _inspect_parameters(target):
        defaults |= {"interval": "epoch", "metric": None}
    settings = {key: arguments[key] for key in defaults if key in arguments and key not in _inspect_parameters(target)}
    options = {key: value for key, value in arguments.items() if key not in (*settings, "_target_", "_partial_")}
    return {"name": target, "options": options} | defaults | settings


def makes_scheduler(name: str) -> bool:
    """Return whether an import path names a subclass of `LRScheduler`, or a callable with an argument `optimizer`."""
    try:
        target = resolve_name(name)
        if isinstance(target, type) and issubclass(target, Schedule | LRScheduler):
            return issubclass(target, LRScheduler)
        return "optimizer" in _inspect_parameters(name)
    except ImportError, AttributeError, ValueError, TypeError:
        return False


def _inspect_parameters(name: str) -> Mapping[str, inspect.Parameter]:
    return read_signature(resolve_name(name)).parameters


def _is_needed(parameter: inspect.Parameter) -> bool:
    is_variable = parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
    return parameter.default is parameter.empty and not is_variable


def _find_trainable_shapes(problem: Problem) -> Mapping[str, torch.Size]:
    if not problem.is_fake:
        return problem.traits.shapes
    parameters = shapes_of(problem).named_parameters()
    return {name: parameter.shape for name, parameter in parameters if parameter.requires_grad}
