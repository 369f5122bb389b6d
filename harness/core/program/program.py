"""The program that hardware executes. The whole object is sent to every worker."""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Protocol

import numpy as np
import torch

from harness.core.checkpoints.attempt import Attempt
from harness.core.contract.interleaving import Interleaving
from harness.core.contract.loading import Loader
from harness.core.contract.place import Place
from harness.core.declarations.memory_use import MemoryUse, Saving
from harness.core.declarations.preflight import Preflight
from harness.core.program.attendance import Attendance
from harness.core.program.feedback import Patience
from harness.core.program.in_flight import InFlight
from harness.core.program.warm_up import ignore_users_errors, load_data, pass_of_one_layer, whole_pass
from harness.environment.wandb_calls.routing import EARLY, send_calls_to
from harness.problems.base import Problem
from harness.problems.single_samples import count_safe_samples
from harness.problems.streams.part import Division
from harness.sampling.policies import DataPolicy
from harness.state.random_streams import RankStreams, forked_generators
lazy from algorithms.base import Algorithm


class Rank(Protocol):
    """The interface of `Worker` that a program uses to run one rank."""

    def _run(self) -> None: ...


def _no_savings(num_workers: int, use: MemoryUse) -> list[Saving]:
    return []


@dataclass(frozen=True)
class Ending:
    """The limits that end a run before its samples are spent.

    Args:
        seconds: the run time after which no further step begins.
        at_target: whether the run ends once the runner needs no more probes, as when one has met the target.
        epochs: the epoch count after which no further step begins. Unlike a budget, it does not affect the schedule.
        patience: the rule that ends a run without progress, or None.
    """

    seconds: float = math.inf
    at_target: bool = False
    epochs: float = math.inf
    patience: Patience | None = None


@dataclass(frozen=True)
class RoundLimit:
    """The limit of `budget.rounds`. Rounds differ in size, so the run's `budget_samples` is then only an estimate.

    Args:
        rounds: the number of the server's steps after which the run ends.
        samples: the sample count after which no further round begins, by the other limits of the budget.
    """

    rounds: int
    samples: int


@dataclass(frozen=True)
class Program:
    """One algorithm on one problem, with a budget.

    Args:
        seed: decides the initial model and the order of samples.
        budget_samples: global samples to process, over all workers, >= 1.
        milestones: increasing global sample counts at which the model is observed; the last is `budget_samples`.
        replay: the recorded timing decisions of an earlier run, by rank; empty to let timing decide.
        preflight: the result of `Algorithm.preflight` for this run.
        attempt: this execution's starting checkpoint, its checkpoint settings, and the fault that ends it.
        savings: returns settings that would save memory, given the number of workers and the memory use of a prediction
            that does not fit.
        probes: increasing global sample counts at which snapshots are taken to locate the target, as long as the runner
            needs them.
        ending: the limits that may end the run before its samples are spent.
        chunk: the most samples that a worker claims at once for a native kernel; None to derive it from the budget.
        cuts: has no effect; `chunk_growth` has replaced it.
        most_samples: the sample count up to which a prediction may continue until it finds the period of its steps.
        timed_as: a program with fake tensors whose step times, bytes and memory are charged for this one; None to
            charge this program's own.
        evaluates_on_workers: whether the workers evaluate the model together, instead of sending snapshots.
        weights_folder: the folder into which evaluating workers write the model; None if it is not saved.
        logs_folder: the run's folder, where evaluating workers keep what metrics pass to `wandb.log`, or None.
        tests_final_model: whether the final model is evaluated once more, on the whole test set.
        knows_initial_metrics: whether an earlier execution has evaluated the initial model.
        loader: how workers read their batches.
        chunk_growth: the largest chunk, as a fraction of the samples so far; None for no such limit.
        sparse_tables: the names of the parameters whose gradients stay sparse (algorithms/parts/sparse).
        division: how the workers divide a stream; None if there is no stream, or if each reads all of it.
        steering_metrics: the metrics that all workers wait for at each evaluation point; see `feedback.py`.
        round_limit: the limit that ends a run of rounds, in place of `budget_samples`; None if the samples end it.
        timetable: when each worker is present; None if all always are.
        pools_statistics: whether the model has running statistics, and the workers see different data for them.
        constant_buffers: the buffers that must not change, since the workers' data differ and nobody has said whether
            to pool them.
    """

    algorithm: "Algorithm"  # noqa: UP037  # without quotes, the field would resolve the lazy import
    problem: Problem
    data: DataPolicy
    seed: int
    budget_samples: int
    milestones: Sequence[int]
    replay: Sequence[Interleaving] = field(default=())
    preflight: Preflight = field(default_factory=Preflight)
    savings: Callable[[int, MemoryUse], list[Saving]] = field(default=_no_savings, compare=False)
    attempt: Attempt = field(default_factory=Attempt)
    probes: Sequence[int] = ()
    ending: Ending | None = None
    chunk: int | None = None
    cuts: Sequence[int] = ()
    most_samples: int = 0
    timed_as: Program | None = None
    evaluates_on_workers: bool = False
    weights_folder: str | None = None
    knows_initial_metrics: bool = False
    loader: Loader = field(default_factory=Loader)
    chunk_growth: float | None = field(default=None, kw_only=True)
    sparse_tables: Sequence[str] = field(default=(), kw_only=True)
    division: Division | None = field(default=None, kw_only=True)
    logs_folder: Path | None = field(default=None, kw_only=True)
    steering_metrics: Sequence[str] = field(default=(), kw_only=True)
    round_limit: RoundLimit | None = field(default=None, kw_only=True)
    timetable: Attendance | None = field(default=None, kw_only=True, compare=False)
    tests_final_model: bool = False
    pools_statistics: bool = field(default=False, kw_only=True)
    constant_buffers: frozenset[str] = field(default=frozenset(), kw_only=True)

    def count_samples_left(self, samples: int, rounds: int) -> int:
        """Return what is left of the budget after these samples and rounds; 0 if no further round may begin."""
        limit = self.round_limit
        if limit is None or self.preflight.rounds is None:
            return max(0, self.budget_samples - samples)
        samples_in_rounds = math.ceil((limit.rounds - rounds) * self.preflight.rounds.mean_samples)
        return max(0, min(samples_in_rounds, limit.samples - samples, self.budget_samples))

    def servers(self) -> int:
        """Return the number of ranks beyond the workers: the algorithm's servers, then the data servers."""
        return self.algorithm.servers() + self.data.servers()

    def workers(self, num_ranks: int) -> int:
        """Return how many of these ranks are workers. Workers have the lowest ranks."""
        return num_ranks - self.servers()

    @property
    def observes_own(self) -> bool:
        """Whether each worker takes snapshots of a model of its own, or of its shard of the model."""
        return self.algorithm.decentralised or self.algorithm.splits_model

    @property
    def has_replicas(self) -> bool:
        """Whether workers, or groups of them, train models of their own."""
        return self.algorithm.decentralised or any(axis.name == "replica" for axis in self.preflight.axes)

    @property
    def compute_dtype(self) -> str:
        """The dtype of the model's matmuls."""
        return self.preflight.compute_dtype or self.problem.dtype

    @property
    def pass_size(self) -> int:
        """The number of samples in a micro-batch, or in a batch if there is no gradient accumulation."""
        settings = self.algorithm.known_settings
        samples = min(self.algorithm.count_batch_samples(self.problem), self.problem.num_samples)
        return max(1, math.ceil(samples / (settings.accumulate * settings.micro_batches)))

    def layout(self, num_ranks: int) -> str:
        """Return a description of the parallel layout. A checkpoint with another layout is resharded on loading."""
        axes = "x".join(str(axis.size) for axis in self.preflight.axes)  # such as "2x4"
        parts = [type(self.algorithm).__name__, f"{num_ranks} ranks", axes, self.algorithm.known_settings.balance]
        if (schedule := getattr(self.algorithm, "pipeline_schedule", None)) is not None:
            parts.append(type(schedule).__name__)
        mesh = getattr(self.algorithm, "mesh", None)
        for name in ("context", "expert"):  # context and expert parallelism are named only if they are in use
            size = getattr(mesh, name, 1)
            if size != 1 and num_ranks > 1:
                parts.append(f"{name} {size}")
        return ", ".join(filter(None, parts))

    def name_of(self, rank: int, num_ranks: int, worker: str = "worker") -> str:
        """Return a rank's name for messages: "worker 1", "server 0 (rank 2)", "data server 0 (rank 3)".

        Args:
            worker: the word for a worker; "rank" if all ranks do the same.
        """
        number = rank - self.workers(num_ranks)  # the index among all servers; negative for a worker
        if number < 0:
            return f"{worker} {rank}"
        data_server = number - self.algorithm.servers()
        return f"server {number} (rank {rank})" if data_server < 0 else f"data server {data_server} (rank {rank})"

    def share(self, place: Place) -> tuple[int, int]:
        """Return the index of this rank's batch in a step (for a server, its rank), and the number of batches."""
        num_workers = self.workers(place.num_workers)
        batch, batches = self.preflight.batch_of(min(place.rank, num_workers - 1), num_workers)
        return (batch if place.rank < num_workers else place.rank), batches

    def why_no_loaders(self, num_ranks: int) -> str:
        """Return why no batch of this program can be loaded ahead; "" if loader processes can do that."""
        problem = self.problem
        algorithm = self.algorithm
        workers = self.workers(num_ranks)
        if problem.is_fake:
            return "fake tensors have no values to read"
        if not problem.has_rows:
            return "the problem has no method `gather`"
        if algorithm.releases_gil(problem):
            return "a native kernel reads the samples"
        if self.data.servers():
            return "data servers read the batches, and data.prefetch says how far ahead"
        if algorithm.takes == "own":
            return "the algorithm chooses its samples itself"
        if self.division is not None:
            return ""
        _, num_batches = self.preflight.batch_of(0, workers)  # the number of different batches in a step
        # An example share, of a made-up size, shows whether several workers draw from the same order of samples.
        nodes = [0] * num_batches  # one worker for each batch, all on one node
        if not algorithm.synchronous and self.data.share(num_batches, num_batches, 0, nodes).workers > 1:
            fix = "" if problem.training_stream else " (with data=sharded or data=replicated each has its own samples)"
            return f"an asynchronous worker takes whichever batch is next when it asks{fix}"
        return ""

    def parts(self, num_workers: int) -> list[np.ndarray] | None:
        """Return the samples of every worker if each has its own, else None; see `DataPolicy.parts`."""
        if num_workers not in self._parts:
            self._parts[num_workers] = self.data.parts(self.problem, num_workers, self.seed)
        return self._parts[num_workers]

    def count_shard_samples(self, place: Place) -> int:
        """Return the number of a worker's own samples; 1 for each share of a stream, whose length is not known."""
        index, num_shards = self.share(place)
        parts = self.parts(num_shards) if self.division is None else None
        return 1 if parts is None else len(parts[index])

    @cached_property
    def _parts(self) -> dict[int, list[np.ndarray] | None]:
        """The results of `parts`, cached for all ranks that share this object."""
        return {}

    def touch(self, device: torch.device, samples: int = 1) -> None:
        """Do the one-time work of a process before the clock starts: load the data and run the model once.

        A large split model only loads its data, since a pass would take long and speed up the first step little.
        """
        if self.problem.is_fake:
            return
        self.algorithm.releases_gil(self.problem)  # called for its side effect: it builds the native kernel, if any
        problem = self.problem
        is_split = self.algorithm.splits_model
        batch = problem._pick_first(max(samples, count_safe_samples(problem))).to(device)
        # The warm-up must not advance the random generators, and its calls of wandb must not reach the run.
        with forked_generators(), send_calls_to(EARLY), ignore_users_errors(problem):
            if is_split and problem.is_large:
                load_data(problem, batch)
            elif is_split and device.type != "cpu":
                pass_of_one_layer(problem, batch, self.seed, self.compute_dtype)
            else:
                whole_pass(problem, batch, self.seed, compute_dtype=None if is_split else self.compute_dtype)
            if self.data.servers():  # cache the shapes of a row, which a worker needs to receive rows
                self.problem.layout(torch.zeros(1, dtype=torch.int32))
        self.prepare_stream()

    def prepare_stream(self) -> None:
        """Tell a stream whether all ranks must read the same samples. If so, skip to the checkpoint's position."""
        stream = self.problem.training_stream
        if stream is None:
            return
        stream.must_repeat = self.division is None
        if self.division is None and self.attempt.start is not None:
            stream.skip_to(self.attempt.start.samples)

    @cached_property
    def in_flight(self) -> InFlight:
        """The running calls of native kernels, of all ranks that share this object."""
        return InFlight()

    def rank_streams(self) -> RankStreams:
        """Return the random streams of ranks that take turns in one process."""
        is_built_in = self.algorithm.is_built_in and not self.problem.runs_user_code
        return RankStreams(self.seed, torch_only=is_built_in)

    def warm_up(self) -> None:
        """Compile the native code that workers will run."""
        self.algorithm.warm_up(self.problem)

    def run(self, worker: Rank) -> None:
        """Run one rank to its end: a worker's training, or a server."""
        worker._run()
