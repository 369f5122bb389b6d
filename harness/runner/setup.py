"""One run, composed from its algorithm, problem, hardware, data policy, tracking and settings."""

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

from algorithms.base import Algorithm, Preflight
from algorithms.parts.federation.availability import Timetable, make_worker_timetable
from algorithms.parts.optimizers.built_in import PlainSGD
from algorithms.parts.optimizers.torch_optimizers import TorchOptimizer
from algorithms.parts.optimizers.torch_schedulers import TorchSchedule
from algorithms.parts.step.gradient import GradientAlgorithm
from hardware.base import Hardware
from harness.budget import MOST_SAMPLES, USUAL_EPOCHS, USUAL_OBSERVATIONS, Budget, drop_tiny_last_step
from harness.core.program.program import RoundLimit
from harness.core.worker.samples.index_sampler import chunk_size
from harness.environment.limits import count_usable_cores
from harness.problems.base import Problem
from harness.problems.recipe import Recipe
from harness.records.canonical import digest
from harness.records.masking import mask_settings
from harness.records.own_steps import OwnStep, Work, find_nearest_step
from harness.records.tracking import Tracking
from harness.rules import given_settings
from harness.runner.found_rates import FoundRates, RateSource
from harness.runner.scaling import Scaling
from harness.runner.settings import Settings
from harness.sampling.local_policies import LocalData
from harness.sampling.policies import DataPolicy, Partitioned
from harness.settings.build import setting_names
from harness.settings.from_environment import FromEnvironment
from harness.settings.invocation import Invocation
from harness.settings.resolvers import MINIBATCH
from harness.target import Target
from harness.tuning.level import Learning
from harness.tuning.trials import Trial

SHARD_WEIGHTS = "data.weights"


@dataclass(frozen=True)
class Setup:
    """All components and settings of one run.

    Args:
        choices: the option that the user chose for each group, such as {"algorithm": "hogwild"}.
        invocation: how the run was started.
        calibration: see `RunInfo`.
        stop_epochs: the epoch count at which a run with `budget.until_target` is given up, such as a hopeless trial.
            Only the runs of a tuning have one. They train a little beyond the target, to show that they hold it.
        timed_as: the large model whose step times, bytes and memory are charged; None to charge the run's own problem.
        from_environment: the settings that read environment variables.
        suited: the settings whose defaults were replaced to suit the chosen options, each with a note, or with "".
        inherited: the settings that were defaults in conf/ for a finished job of the sweep, whose values they have.
        has_default_workers: whether nobody has chosen the number of workers, so that a split model may take fewer.
        scaling: what the user's measurements have changed in `hardware`, and the steps that a twin has timed.
        baseline_settings: the settings of SGD that the baseline takes from the problem, since the user has left the
            algorithm's at their defaults.
        budget_recipe: the recipe that has given the run its epochs; None if no recipe has.
        stable_fraction: the fraction of the default learning rate that is stable on the run's data.
        divided_totals: the totals that `${per_worker:...}` divides among the workers, by their settings.
        taken_from: the sequential run from which the target was taken; None if the run has taken none.
        rated_batch_size: the batch for which a built-in rate holds, if the run has a smaller `problem.minibatch_size`.
        rate_source: who gives the run its learning rate. Until a search has ended, the algorithm has its first guess.
        needs_rate_trials: whether trials search the rate, or find out if stale updates make the user's unstable.
        open_settings: the settings besides the rate that nobody has given, and that a search may choose.
        found_rates: the result of these trials; None if none have run.
        trial: the trial of a search that this setup runs; None for any other run.
    """

    algorithm: Algorithm
    hardware: Hardware
    problem: Problem
    data: DataPolicy
    tracking: Tracking
    settings: Settings
    choices: dict[str, str]
    invocation: Invocation = field(default_factory=Invocation.current, compare=False, repr=False)
    stop_epochs: float = math.inf
    timed_as: Problem | None = None
    from_environment: Sequence[FromEnvironment] = field(default=(), compare=False, repr=False)
    calibration: Mapping[str, Any] = field(default_factory=dict, compare=False, repr=False)
    suited: Mapping[str, str] = field(default_factory=dict, compare=False, repr=False)
    has_default_workers: bool = field(default=False, compare=False, repr=False)
    scaling: Scaling = field(default_factory=Scaling, compare=False, repr=False, kw_only=True)
    baseline_settings: Mapping[str, Any] = field(default_factory=dict, compare=False, repr=False, kw_only=True)
    budget_recipe: Recipe | None = field(default=None, compare=False, repr=False, kw_only=True)
    stable_fraction: float = field(default=1.0, compare=False, repr=False, kw_only=True)
    inherited: Sequence[str] = field(default=(), compare=False, repr=False, kw_only=True)
    divided_totals: Mapping[str, int] = field(default_factory=dict, compare=False, repr=False, kw_only=True)
    taken_from: Learning | None = field(default=None, compare=False, repr=False, kw_only=True)
    rated_batch_size: int | None = field(default=None, compare=False, repr=False, kw_only=True)
    rate_source: RateSource = field(default="user", compare=False, repr=False, kw_only=True)
    needs_rate_trials: bool = field(default=False, compare=False, repr=False, kw_only=True)
    open_settings: Collection[str] = field(default=(), compare=False, repr=False, kw_only=True)
    found_rates: FoundRates | None = field(default=None, compare=False, repr=False, kw_only=True)
    trial: Trial | None = field(default=None, compare=False, repr=False, kw_only=True)

    @property
    def num_workers(self) -> int:
        """The number of workers that will run: as many as offered, or fewer if the algorithm cannot use them all.

        Servers are extra ranks. Only with hardware.num_workers=null do they replace workers, so that all ranks fit on
        the machine if possible.
        """
        offered = self.hardware.workers_offered
        if self.hardware.num_workers is None:  # colocated servers take no GPU, so they replace no worker on GPUs
            counts_gpus = self.hardware.device_per_rank and not self.hardware.joins_world
            offered = max(1, offered - self.num_servers + (self.num_colocated if counts_gpus else 0))
        return min(offered, self.algorithm.max_workers or offered)

    @property
    def num_servers(self) -> int:
        """The number of ranks beyond the workers: the algorithm's servers, then the data servers."""
        return self.algorithm.servers() + self.data.servers()

    @property
    def num_colocated(self) -> int:
        """The number of servers that run on the CPUs of the workers' hosts."""
        return self.algorithm.servers() if self.algorithm.known_settings.servers_on == "worker_hosts" else 0

    @cached_property
    def preflight(self) -> Preflight:
        """The result of the algorithm's `preflight` for this run, cached.

        Raises:
            UserError: if the algorithm refuses the problem, the number of workers or the budget.
        """
        epochs = self._count_epochs(Preflight())  # a first guess, since the epochs may depend on the answer
        answer = self.algorithm.preflight(self.problem, self.num_workers, epochs)
        if self._count_epochs(answer) != epochs:  # the answer has rounds, or fewer batches per step than workers
            answer = self.algorithm.preflight(self.problem, self.num_workers, self._count_epochs(answer))
        autocast = self.algorithm.autocast if isinstance(self.algorithm, GradientAlgorithm) else None
        return answer if autocast is None else replace(answer, compute_dtype=autocast)

    @property
    def epochs(self) -> float:
        """The most epochs that the run can take, whatever the unit of its budget. Rounds count by their mean size."""
        budget = self.settings.budget
        return self._count_epochs(self.preflight if budget.steps or budget.rounds else Preflight())

    @property
    def allowed_samples(self) -> int:
        """The samples that the budget allows, even if the last step would have very few."""
        return max(1, round(self.epochs * self.problem.num_samples))

    @property
    def budget_samples(self) -> int:
        """The most samples that the run can take. An algorithm that chooses its own samples decides how it ends."""
        if self.algorithm.takes == "own":
            return self.allowed_samples
        return drop_tiny_last_step(self.allowed_samples, self.step_samples)

    @property
    def round_limit(self) -> RoundLimit | None:
        """The limit of `budget.rounds` with the samples that the other limits allow; None if the run has none."""
        budget = self.settings.budget
        if budget.rounds is None or self.preflight.rounds is None:
            return None
        if (budget.epochs, budget.steps, budget.tokens) == (None, None, None):  # no other limit counts samples
            return RoundLimit(budget.rounds, MOST_SAMPLES)
        epochs = self._count_epochs(replace(self.preflight, rounds=None))
        return RoundLimit(budget.rounds, max(1, round(epochs * self.problem.num_samples)))

    @property
    def step_samples(self) -> int:
        """The samples in a step: the global batch if the algorithm is synchronous, else one worker's batch."""
        return self._step_samples(self.preflight)

    @property
    def update_samples(self) -> int:
        """The number of samples in an optimizer step. Unlike `step_samples`, it counts all batches of a replica."""
        batches = self.preflight.batches_of_update(self.num_workers, self.algorithm.synchronous)
        return self.algorithm.count_batch_samples(self.problem) * batches

    @property
    def stride(self) -> int:
        """The number of samples between two possible snapshots: one step, or one chunk of a native kernel."""
        is_native = self.algorithm.releases_gil(self.problem)
        return find_usual_chunk(self.problem.num_samples, self.num_workers) if is_native else self.step_samples

    @property
    def may_pass_one_sample(self) -> bool:
        """Whether a forward pass may get one sample. That is assumed if the sizes of the batches are not known."""
        algorithm = self.algorithm
        if not isinstance(algorithm, GradientAlgorithm) or algorithm.takes == "own":
            return True
        if not isinstance(self.data, Partitioned) or self.problem.minibatch_size == 1:  # the latter is evaluation's
            return True
        batch_size = algorithm.count_batch_samples(self.problem)
        if not algorithm.synchronous and self.problem.num_samples % batch_size:  # the end of an epoch may cut a batch
            return True
        if left_over := self.budget_samples % self.step_samples:  # the workers divide these samples in the last step
            batch_size = left_over * batch_size // self.step_samples
        return batch_size < 2 * algorithm.accumulate * algorithm.known_settings.micro_batches

    def _step_samples(self, preflight: Preflight) -> int:
        """Return `step_samples` for a preflight, whose `batch_of` also gives the number of batches in a step."""
        batches = preflight.batch_of(0, self.num_workers)[1] if self.algorithm.synchronous else 1
        return self.algorithm.count_batch_samples(self.problem) * batches

    def _count_epochs(self, preflight: Preflight) -> float:
        """Return the most epochs that the budget allows, with the sizes of steps and rounds that `preflight` gives."""
        budget = self.settings.budget
        problem = self.problem
        samples = problem.samples_with(budget.tokens) if budget.tokens else None
        budget = replace(budget, tokens=samples) if samples else budget  # `tokens` now counts samples
        step_samples = self._step_samples(preflight)
        round_samples = None if preflight.rounds is None else preflight.rounds.mean_samples
        tokens_per_sample = 1 if samples else None
        return budget.most_epochs(problem.num_samples, step_samples, tokens_per_sample, round_samples)

    @cached_property
    def timetable(self) -> Timetable | None:
        """When each worker is present; None if all always are.

        Raises:
            UserError: if `faults.availability` does not fit the workers, or its file cannot be read.
        """
        availability = self.settings.faults.availability
        if availability is None:
            return None
        return make_worker_timetable(availability, self.num_workers, self.settings.seed)

    @property
    def machine(self) -> Hardware:
        """The hardware that executes the program, with a rank for each worker and each server."""
        machine = replace(self.hardware, num_workers=self.num_workers + self.num_servers)
        if self.timetable is not None:
            machine = machine.extend_timeout(self.timetable.find_longest_absence_s())
        if step := self.own_step:
            machine = step.scale_hardware(machine)
        if self.num_servers:
            machine = machine.place_servers(self.num_workers)
        servers = range(self.num_workers, self.num_workers + self.algorithm.servers())
        place = self.algorithm.known_settings.servers_on
        return machine if place == "devices" else machine.move_servers(servers, place == "own_hosts")

    @property
    def work(self) -> Work:
        """The computation of a worker in one step, and the number of this machine's cores that would do it at once."""
        algorithm = self.algorithm
        known_settings = algorithm.known_settings
        reading = self.problem, self.data.at_hand(), self.settings.loader
        num_passes = known_settings.accumulate * known_settings.micro_batches
        settings = [describe_component(known_settings.optimizer or PlainSGD(0.0)), num_passes]
        if isinstance(algorithm, GradientAlgorithm):
            settings += [algorithm.max_grad_norm, algorithm.autocast]
        return Work(
            problem=digest(list(map(describe_component, reading))),
            is_native=algorithm.releases_gil(self.problem),
            cores=min(self.num_workers, count_usable_cores(math.ceil)),
            batch_size=algorithm.count_batch_samples(self.problem),
            settings=digest(settings),
        )

    @cached_property
    def own_step(self) -> OwnStep | None:
        """The step, timed on real cores, that gives `sim_here` its computing times; None if it has only its prices."""
        steps = self.scaling.steps
        return find_nearest_step(steps, replace(self.work, cores=self.num_workers)) if steps else None

    @property
    def sequential_data(self) -> DataPolicy:
        """The data policy without servers and default weights, so that all algorithms share one baseline."""
        data = self.data.at_hand()
        return replace(data, weights="equal") if isinstance(data, LocalData) and SHARD_WEIGHTS in self.suited else data

    @property
    def undivided_minibatch_size(self) -> int:
        """The value that `problem.minibatch_size` has for one worker."""
        return self.divided_totals.get(MINIBATCH, self.problem.minibatch_size)

    def with_workers(self, num_workers: int) -> Setup:
        """Return the same run with another number of workers, among which `${per_worker:...}` is divided anew."""
        algorithm = self.algorithm
        if num_workers != self.num_workers:
            for key, total in self.divided_totals.items():
                group, _, name = key.partition(".")
                if group == "algorithm":
                    algorithm = _replace_setting(algorithm, name, max(1, total // num_workers))
        hardware = replace(self.hardware, num_workers=num_workers)
        return replace(self, algorithm=algorithm, hardware=hardware, has_default_workers=False)

    def without_rate_trials(self) -> Setup:
        """Return the setup of a run that keeps its learning rate, which no search has found."""
        source = "guess" if self.rate_source == "search" else self.rate_source
        return replace(self, rate_source=source, needs_rate_trials=False)

    def large(self) -> Setup:
        """Return the setup of the large model's prediction, which gives a run with `timed_as` its times."""
        assert self.timed_as is not None
        budget = Budget(USUAL_EPOCHS, observations=1)
        settings = Settings(0, budget, Target(None), baseline="none", replay=None, runs_dir=self.settings.runs_dir)
        choices = self.choices | {"problem": self.choices["timed_as"]}
        parts = self.algorithm, self.hardware.even(), self.timed_as, Partitioned("index"), self.tracking
        return Setup(*parts, settings, choices, self.invocation)


def _replace_setting(holder: Any, key: str, value: int) -> Any:
    """Return a copy of a component or a mapping with another value at a dotted key."""
    name, _, rest = key.partition(".")
    if isinstance(holder, Mapping):
        return {**holder, name: _replace_setting(holder[name], rest, value) if rest else value}
    if isinstance(holder, TorchOptimizer | TorchSchedule) and not hasattr(holder, name):
        return _replace_setting(holder, f"options.{key}", value)  # a file may list torch's arguments among its keys
    name = setting_names(type(holder))[name]
    return replace(holder, **{name: _replace_setting(getattr(holder, name), rest, value) if rest else value})


def describe_component(component: Any, keeps_secrets: bool = False) -> list[Any]:
    """Return a component's class and settings, for a hash."""
    settings = given_settings(component)
    return [type(component).__qualname__, settings if keeps_secrets else mask_settings(settings)]


def find_usual_chunk(num_samples: int, num_workers: int) -> int:
    """Return the chunk size of a native kernel in a run with the default budget."""
    samples = USUAL_EPOCHS * num_samples
    return chunk_size(samples, num_workers, round(samples / USUAL_OBSERVATIONS))
