"""Finds a stable learning rate of plain SGD by trial steps, on data that a problem's rates were not measured on.

    while steps at twice the rate end with a higher loss than steps at the rate:  lower the rate

The factor of two is a margin, since a trial is far shorter than a run. The initial model's curvature cannot predict
stability, since it is almost 0 for word vectors and matrix factors, and grows with them. Trials do not depend on the
run's seed, and their results are kept in the user's cache.
"""

import math
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from itertools import cycle, islice
from pathlib import Path
from statistics import fmean

import numpy as np
import torch

from algorithms.base import Algorithm
from algorithms.parts.federation.clients import WithClients
from harness.data_files.cache_folder import cache
from harness.data_files.phases import report_phase
from harness.data_files.stamps import stamp
from harness.environment.whole_files import add_files
from harness.errors import UserError
from harness.problems.base import Problem
from harness.problems.dry_runs import dry_run_model, on_dry_run_device
from harness.problems.hints import get_hints
from harness.records.canonical import digest
from harness.runner.checks.memory import check_room
from harness.runner.checks.sizes import check_ranks, check_simulated_ranks
from harness.runner.defaults.keys import SGD_RATE
from harness.runner.defaults.recipe import find_any_recipe, get_recipe
from harness.runner.setup import Setup, describe_component
from harness.sampling.splits import ByUser
from harness.settings.defaults import Defaults

STEPS = 64  # the length of a trial; the losses of its last quarter count
NOISE = 0.02  # losses count as equal if they differ by less than this fraction of the initial one
BLOWN_UP = 100.0  # a trial ends once its loss is this multiple of the initial one
MOST_HALVINGS = 40
TRIAL_CLIENTS = 8  # a trial has few clients, so that it returns to each of them as a long run does


def is_unmeasured(setup: Setup, algorithm: Algorithm | None = None) -> bool:
    """Return whether the problem's rates were measured on other data, or on other batches than clients have."""
    problem = setup.problem
    hints = get_hints(problem)
    if not hints.measured_on:
        return False
    if isinstance(algorithm, WithClients):
        has_small_clients = algorithm.count_client_samples(problem) < problem.minibatch_size
        if has_small_clients or isinstance(algorithm.partition, ByUser):
            return True
    return hints.has_other_data(problem)


def find_stable_rate(
    defaults: Defaults, setup: Setup, highest: float, global_batch: int, algorithm: Algorithm | None = None
) -> float:
    """Return `highest` if it is stable, or else the problem's rate times the highest power of two that is.

    A rate that the user has given the problem is trusted. Only higher rates, as for a larger batch, are tried.

    Args:
        algorithm: the run's algorithm, whose clients take the steps if it has any; None for sequential SGD.
    """
    problem = setup.problem
    trusted = _find_chosen_rate(defaults, setup)
    if highest <= trusted:
        return highest
    try:
        check_ranks(setup)
        check_simulated_ranks(setup)
        check_room(setup)
        if problem.is_large or problem.training_stream is not None:
            return highest
        _ = problem.traits  # this refuses a model that cannot be trained
        trials = _Trials(setup, _draw_batches(setup, global_batch, algorithm))
    except UserError:  # the checks refuse the run
        return highest

    # Runs with other numbers of workers try the same lower rates, and so find their trials in the cache.
    power = math.ceil(math.log2(highest / problem.minibatch_learning_rate))
    lower = [problem.minibatch_learning_rate * 2.0 ** (power - count) for count in range(1, MOST_HALVINGS)]
    with report_phase("trying learning rates", is_long=True) as report:
        for number, rate in enumerate([highest, *lower], 1):
            if rate <= trusted:
                return trusted
            doubled = trials.find_loss(2 * rate)
            if doubled < math.inf and doubled <= trials.find_loss(rate) + NOISE:
                return rate
            report(number / (number + 2))  # the number of trials is not known, and is mostly small
    return highest  # no rate was stable, so the rate is not the cause


def _find_chosen_rate(defaults: Defaults, setup: Setup) -> float:
    """Return the rate of SGD on minibatches that the user has given the problem; 0 if it has ours."""
    recipe = get_recipe(setup)
    if recipe and recipe.optimizer == "sgd" and defaults.is_chosen("problem.recipe.learning_rate"):
        return recipe.learning_rate
    return 0.0 if defaults.has(SGD_RATE) else setup.problem.minibatch_learning_rate


def _draw_batches(setup: Setup, global_batch: int, algorithm: Algorithm | None) -> list[np.ndarray]:
    """Return the samples of each step. Batches are capped for speed, as a stable rate stays stable for larger ones."""
    problem = setup.problem
    recipe = find_any_recipe(setup)
    largest = math.ceil(recipe.critical_batch) if recipe else problem.minibatch_size
    if isinstance(algorithm, WithClients):
        return list(islice(_draw_clients_batches(problem, algorithm, largest), STEPS))
    size = min(global_batch, largest)
    return list(np.random.default_rng(0).integers(problem.num_samples, size=(STEPS, size), dtype=np.int32))


def _draw_clients_batches(problem: Problem, algorithm: WithClients, largest: int) -> Iterator[np.ndarray]:
    """Yield batches without end. Clients of all sizes take turns, each with a step for each of its local epochs."""
    algorithm.partition.check_labels(problem, "algorithm/partition", "algorithm/partition=iid")
    parts = algorithm.partition.make_parts(problem, min(algorithm.num_clients, problem.num_samples), seed=0)
    parts = sorted(filter(len, parts), key=len)
    clients = np.unique(np.linspace(0, len(parts) - 1, TRIAL_CLIENTS).round().astype(int))
    size = min(algorithm.batch_size or largest, largest)
    random = np.random.default_rng(0)
    for client in cycle(random.permutation(clients)):
        for _ in range(algorithm.local_epochs):
            yield random.permutation(parts[client])[:size]


@dataclass(frozen=True)
class _Trials:
    """Trains the problem's initial model on the same batches, at several rates."""

    setup: Setup
    batches: list[np.ndarray]

    def find_loss(self, rate: float) -> float:
        """Return the loss at the end of a trial, as a fraction of the initial one; infinity if the trial blows up."""
        if self.setup.problem.runs_user_code:  # such code may change
            return self._train(rate)
        file = cache() / "trials" / digest([self._identity, rate])
        with suppress(OSError, ValueError):  # the trial is new
            return float(file.read_text(encoding="utf-8"))
        loss = self._train(rate)
        with suppress(OSError, UserError):  # without a cache, the trial is repeated
            file.parent.mkdir(parents=True, exist_ok=True)
            add_files(file.parent, lambda folder: (folder / file.name).write_text(repr(loss), encoding="utf-8"))
        return loss

    @cached_property
    def _identity(self) -> str:  # a hash of all that decides a trial's loss, except the rate
        problem = self.setup.problem
        samples = [[len(batch), int(batch.sum())] for batch in self.batches]
        start = self.setup.settings.weights.version()
        return digest([describe_component(problem), problem.data_version(), start, samples, stamp(Path(__file__))])

    def _train(self, rate: float) -> float:
        problem = self.setup.problem
        losses = []
        with dry_run_model(problem, needs_values=True) as model:
            with torch.no_grad():
                first_batches = self.batches[:: STEPS // 4]  # four batches, spread over the trial
                initial = fmean(abs(self._compute_loss(model, batch).item()) for batch in first_batches) or 1.0
            for batch in self.batches:
                loss = self._compute_loss(model, batch)
                losses.append(loss.item() / initial)
                if not losses[-1] < BLOWN_UP:  # this holds for NaN too
                    return math.inf
                loss.backward()
                _take_step_(model, rate)
        return fmean(losses[-STEPS // 4 :])

    def _compute_loss(self, model: torch.nn.Module, batch: np.ndarray) -> torch.Tensor:
        return self.setup.problem.loss(model, on_dry_run_device(torch.from_numpy(batch)))


@torch.no_grad()
def _take_step_(model: torch.nn.Module, rate: float) -> None:
    """Take a step of plain SGD, without `torch.optim`, which takes seconds to import torch's compiler."""
    for parameter in model.parameters():
        if parameter.grad is not None:
            parameter.sub_(parameter.grad, alpha=rate)
            parameter.grad = None
