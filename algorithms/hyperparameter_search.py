"""Hyperparameter search: trains many models with different settings, and keeps the best one.

    worker:  loop: ask for a job;  train its trial further;  measure its validation loss;  send loss and model
    server:  loop: receive a result;  keep the best model;  give jobs to waiting workers  (`search/strategies.py`)

    grid                every combination, each with an equal fraction of the budget
    random              trials drawn from the space (Bergstra and Bengio, JMLR 2012), with equal budgets
    successive_halving  the best 1 / eta of the trials continue (Jamieson and Talwalkar, AISTATS 2016, Algorithm 1)
    asha                the same, but no worker waits for others (Li et al., MLSys 2020, Algorithm 2)

A trial is minibatch SGD with settings of its own. All trials begin with the same model and get samples in the same
order. They are compared by their mean loss on held-out samples, and the time to measure it counts. The budget covers
all trials together, so that a search on one worker runs the same trials sequentially. The result depends only on the
seed, and not on the number of workers, except with `asha`, where it depends on which trials end first. A trial that
diverges is a result, too. Deviation: a trial continues from its weights, but with a new optimizer.
"""

import math
from dataclasses import dataclass, replace
from functools import partial
from itertools import product
from typing import Any, ClassVar, Literal, override

import numpy as np
import torch
import torch.distributed as dist

from algorithms.base import Baseline, Takes
from algorithms.flat import flat_parameters
from algorithms.parts.replica.buffers import SentBuffers
from algorithms.parts.search.server import WEIGHTS, SearchServer
from algorithms.parts.search.space import Range
from algorithms.parts.search.strategies import ROUNDING, Asha, Jobs, Rungs
from algorithms.parts.search.trainer import Trainer
from harness.environment.sizes import MODELS
from harness.rules import ProperFraction, Several
from twinclock import (
    Count,
    GradientAlgorithm,
    Optimizer,
    Positive,
    Preflight,
    Problem,
    Suggestion,
    UserError,
    Worker,
    require,
)

Strategy = Literal["grid", "random", "successive_halving", "asha"]
OWN = ("learning_rate", "batch_size")  # settings of a trial that are not part of its optimizer
USED_BY = {  # the strategies that use each setting
    "trials": ("random", "successive_halving"),
    "grid_points": ("grid",),
    "reduction": ("successive_halving", "asha"),
    "min_epochs": ("asha",),
    "max_epochs": ("asha",),
}
_DRAW = 7_340_033  # a salt that separates this random stream from others with the same seed


@dataclass(frozen=True)
class HyperparameterSearch(GradientAlgorithm):
    """Workers train models with different settings, and a server keeps the best one.

    Args:
        optimizer: updates the model of each trial. Searched settings override the optimizer's own.
        space: the values of each searched setting (`search/space.py`), by name: learning_rate, batch_size, or a numeric
            setting of the optimizer. None for a setting that is not searched.
        strategy: how trials are chosen and stopped.
        trials: the number of trials of random and successive_halving.
        grid_points: the number of values that a grid takes from a range.
        reduction: eta of successive_halving and asha: the best 1 / eta of the trials continue.
        min_epochs: the number of epochs that asha gives a new trial.
        max_epochs: the most epochs that asha gives a trial, at least `min_epochs`.
        validation_fraction: the fraction of the training set that is held out.
    """

    synchronous: ClassVar[bool] = False
    takes: ClassVar[Takes] = "own"
    compared_with: ClassVar[Baseline] = "itself"
    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True
    plans_by_budget: ClassVar[bool] = True
    why_no_fake_tensors: ClassVar[str] = "it chooses its trials by their losses"

    optimizer: Optimizer
    space: dict[str, str | None]
    strategy: Strategy
    trials: Count
    grid_points: Several
    reduction: Several
    min_epochs: Positive
    max_epochs: Positive
    validation_fraction: ProperFraction

    @override
    def suggest_defaults(self, problem: Problem) -> list[Suggestion]:
        if "momentum" in vars(self.optimizer):
            return []
        return [Suggestion("algorithm.space.momentum", None, "the optimizer has no momentum")]

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        rule = f"must be >= algorithm.min_epochs={self.min_epochs}"
        require(self.max_epochs >= self.min_epochs, "algorithm.max_epochs", rule, self.max_epochs)
        self._check_space()
        if self.strategy == "grid":
            ranges = self._parse_ranges()
            num_values = (len(values.numbers) if values.kind == "one_of" else self.grid_points for _, values in ranges)
            MODELS.check(math.prod(num_values), "algorithm.grid_points")  # refuses a grid with too many trials
        self.jobs(max(1, round(epochs * problem.num_samples)), problem.num_samples)  # this refuses too small a budget
        strategy = f"algorithm.strategy={self.strategy}"
        unused = {name: strategy for name, strategies in USED_BY.items() if self.strategy not in strategies}
        searched = {name: values for name, values in self.space.items() if values}
        for name, values in searched.items():
            unused[name if name in OWN else f"optimizer.{name}"] = f"algorithm.space.{name}={values}"
        notes = []
        halving = f"{strategy} with algorithm.reduction={self.reduction}"
        if self.strategy == "successive_halving" and self.trials <= self.reduction:
            notes = [f"{halving} and algorithm.trials={self.trials} has one rung: it is random search"]
        if self.strategy == "asha" and self.min_epochs * self.reduction > self.max_epochs * (1 + ROUNDING):
            longest = f"algorithm.max_epochs={self.max_epochs:g}"
            notes = [f"{halving}, algorithm.min_epochs={self.min_epochs:g} and {longest} has one rung: no promotions"]
        return Preflight(notes=notes, unused=unused)

    def _check_space(self) -> None:
        """Refuse a search space with settings or values that a trial cannot have."""
        require(bool(self._parse_ranges()), "algorithm.space", "must name a setting to search", self.space)
        float_settings = [name for name, value in vars(self.optimizer).items() if isinstance(value, float)]
        for name, values in self._parse_ranges():
            field = f"algorithm.space.{name}"
            text = self.space[name]
            if name not in (*OWN, *float_settings):
                rule = f"must name settings of a trial ({', '.join([*OWN, *float_settings])}), got {name!r}"
                raise UserError(f"algorithm.space {rule}: set {field}=null", "algorithm.space")
            if name == "batch_size":
                are_counts = all(isinstance(number, int) and number >= 1 for number in values.numbers)
                require(values.kind == "one_of" and are_counts, field, "must be one_of(...) integers >= 1", text)
            elif name == "learning_rate":
                require(min(values.numbers) > 0, field, "must be > 0", text)
            else:
                try:
                    for number in values.extremes(drawn=self.strategy != "grid"):
                        self.of({name: number})  # building the optimizer validates the value
                except UserError as error:
                    refused = f"{field}={text} has a value that the optimizer refuses ({error})"
                    raise UserError(f"{refused}: set {field}=null, or another range", field) from error

    @override
    def servers(self) -> int:
        return 1

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        trainer = Trainer(self, worker, problem)
        server = worker.num_workers
        result = torch.tensor([0.0, 0.0], dtype=torch.float64)  # the validation loss, and the number of steps
        job = torch.zeros(3, dtype=torch.int64)  # a trial's number, and the samples at which the job begins and ends
        for _ in worker.state.intervals():
            dist.send(result, server)  # this asks for the first job
            while True:
                dist.recv(job, server)
                trial, begin, end = job.tolist()
                if trial < 0:  # the server has no more jobs
                    break
                if begin:  # the trial continues from the model of its last job
                    state = trainer.state()
                    dist.recv(state, server)
                    trainer.load(state)
                loss, steps = trainer.run(trial, begin, end)
                result[0] = loss
                result[1] = steps
                dist.send(result, server)
                dist.send(trainer.state(), server, tag=WEIGHTS)

    @override
    def serve(self, worker: Worker, problem: Problem) -> None:
        model = problem.build_model(worker.device, worker.seed)
        jobs = self.jobs(worker.sampler.budget, problem.num_samples)
        weights = flat_parameters(model)
        buffers = SentBuffers(model)
        server = SearchServer(worker, jobs, buffers.attach(weights), partial(buffers.load, dtype=weights.dtype))
        server.run(partial(self.settings, worker.seed))

    @override
    def suggest_steadier_settings(self) -> list[str]:
        searched = self.space.get("learning_rate")
        if not searched:
            return super().suggest_steadier_settings()
        return [f"smaller learning rates in algorithm.space.learning_rate='{searched}'"]

    def jobs(self, budget: int, num_samples: int) -> Jobs:
        """Return the plan that hands out jobs. A rung is a stage of it, after which only the best trials continue.

        Raises:
            UserError: if a trial of the first rung would get no samples.
        """
        if self.strategy == "asha":
            least = max(1.0, self.min_epochs * num_samples)
            most = max(1.0, self.max_epochs * num_samples)
            return Asha(least, most, self.reduction, budget)
        trials = len(self.grid()) if self.strategy == "grid" else self.trials
        rungs = Rungs(trials, self.reduction if self.strategy == "successive_halving" else None, budget)
        least = trials * len(rungs.sizes)
        rule = f"must be at least {least / num_samples:.6g}: a sample for each of {trials} trials in the first of "
        rule += f"{len(rungs.sizes)} rungs, which share the budget equally"
        require(budget >= least, "budget.epochs", rule, budget / num_samples)
        return rungs

    def settings(self, seed: int, trial: int) -> dict[str, float]:
        """Return the searched settings of a trial, by name."""
        if self.strategy == "grid":
            return self.grid()[trial]
        random = np.random.default_rng([seed, _DRAW, trial])
        return {name: values.draw(random) for name, values in self._parse_ranges()}

    def grid(self) -> list[dict[str, float]]:
        """Return every combination of the values in a grid."""
        axes = {name: values.grid(self.grid_points) for name, values in self._parse_ranges()}
        return [dict(zip(axes, combination, strict=True)) for combination in product(*axes.values())]

    def of(self, settings: dict[str, Any]) -> tuple[Optimizer, float, int]:
        """Return the optimizer, learning rate and batch size of a trial that has these searched settings."""
        optimizer_settings = {name: settings[name] for name in settings if name not in OWN}
        learning_rate = settings.get("learning_rate", self.learning_rate)
        batch_size = settings.get("batch_size", self.batch_size)
        return replace(self.optimizer, **optimizer_settings), learning_rate, batch_size

    def _parse_ranges(self) -> list[tuple[str, Range]]:
        searched = [(name, text) for name, text in sorted(self.space.items()) if text is not None]
        return [(name, Range.read(f"algorithm.space.{name}", text)) for name, text in searched]
