"""The base class of algorithms. A complete toy algorithm (docs/guides/algorithms.md runs one from a user's own folder):

    @dataclass(frozen=True)
    class EveryoneAlone(Algorithm):
        '''Every worker trains a model and never sends a message; rank 0's model is evaluated.'''

        synchronous: ClassVar[bool] = True

        def train(self, worker, problem):
            model = problem.build_model(worker.device, worker.seed)
            weights, gradient = flatten_(model)
            for batch in worker.batches(problem, self.batch_size):
                problem.loss(model, batch).backward()
                weights.sub_(gradient, alpha=self.learning_rate)
                gradient.zero_()
                worker.observe(weights, samples=len(batch))

An algorithm needs `synchronous`, perhaps `decentralised`, its settings and `train`. Everything else has a default.
The comments on the class attributes of `Algorithm` say when to set each one.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar, Literal

lazy import torch

from harness.core.declarations.preflight import Axis, Preflight
from harness.problems.hints import Suggestion
from harness.rules import Component, Count, Positive, shared_settings
from twinclock_imports.users_modules import is_ours
lazy from algorithms.parts.advice.memory import find_common_savings  # few runs need it
lazy from algorithms.parts.split_models.after_run import check_after_run  # few runs need it
lazy from algorithms.parts.step.warm_up import warm_up_parts  # few runs need it
lazy from harness.core.declarations.memory_use import MemoryUse, Saving
lazy from harness.core.worker import Worker
lazy from harness.problems.base import Problem
lazy from harness.state.attributes import Counters
lazy from harness.state.watched_parameters import Kind

if TYPE_CHECKING:  # the annotation of a field would resolve a lazy import
    from algorithms.parts.mixing.matrices import Mixing
    from algorithms.parts.optimizers.built_in import Optimizer
    from algorithms.parts.optimizers.schedules import Schedule
    from algorithms.parts.pipeline.schedules import PipelineSchedule
    from algorithms.parts.replica.inner import Inner
    from harness.sampling.splits import Split

__all__ = ["Algorithm", "Axis", "Baseline", "KnownSettings", "Preflight", "Takes"]

Takes = Literal["batches", "rows", "samples", "own"]
Baseline = Literal["sgd", "itself", "nothing"]


@dataclass(frozen=True)
class KnownSettings:
    """Settings that mean the same in every algorithm. An algorithm that lacks a setting gets the default here.

    Args:
        optimizer, schedule: the sequential baseline uses the same optimizer and schedule.
        accumulate, micro_batches: the number of micro-batches per batch, of gradient accumulation and of a pipeline.
        linear_scaling: whether the learning rate grows with the number of workers; None if the algorithm has no such
            setting.
        param_dtype: the dtype of gathered parameters, if it is not the problem's.
        balance: how the stages of a pipeline are chosen.
        partition: how the algorithm itself divides the samples among its clients.
        sharing, locking: how workers share a model in shared memory.
        inner: how the workers of one replica train it.
        evaluate: "outer" if the outer weights, which are equal on all workers, are evaluated instead of local models.
        servers_on: where the algorithm's servers run; see `ServerAlgorithm`.
        mixing: the graph on which models are averaged. The default rate and epochs of SGD follow it.
        consistency, backups: when a server waits for its workers, as in `ParameterServer`.
        by_rounds: whether a server collects a round of pushes before it answers any of them.
        pipeline_schedule: the order of a pipeline's passes, which may need a certain number of micro-batches.
    """

    optimizer: Optimizer | None = None
    schedule: Schedule | None = None
    accumulate: int = 1
    micro_batches: int = 1
    linear_scaling: bool | None = None
    param_dtype: str | None = None
    balance: str | None = None
    partition: Split | None = None
    sharing: str = "shared"
    locking: str = "none"
    inner: Inner | None = None
    evaluate: str = "mean"
    servers_on: str = "devices"
    mixing: Mixing | None = None
    consistency: str | None = None
    backups: int = 0
    by_rounds: bool = False
    pipeline_schedule: PipelineSchedule | None = None


@dataclass(frozen=True)
class Algorithm(Component, ABC):
    """A parallel or distributed training algorithm.

    Args:
        learning_rate: the base learning rate, which a schedule may scale.
        batch_size: the number of samples per worker and update.
    """

    synchronous: ClassVar[bool]  # whether all workers take the same number of steps
    decentralised: ClassVar[bool] = False  # whether each worker has its own model; their average is evaluated
    splits_model: ClassVar[bool] = False  # whether each worker holds and observes a shard of one model
    needs_shared_memory: ClassVar[bool] = False  # whether workers call `worker.memory.shared`
    supports_fake_tensors: ClassVar[bool] = False
    """Whether `train` never reads the value of a tensor, so that its steps can be predicted with fake tensors.

    Steps that are taken by `equal_step` make long periods quick. A server can read a header that is sent by `announce`.
    """
    why_no_fake_tensors: ClassVar[str] = "it does not set supports_fake_tensors, and so may read values"
    # whether the loop works on the `SparseGradient` of a model with `nn.Embedding(sparse=True)`; not inherited
    supports_sparse_gradients: ClassVar[bool] = False
    is_sgd: ClassVar[bool] = True  # whether a run with one worker equals sequential SGD with the same settings
    max_workers: ClassVar[int | None] = None  # the most workers to start, if further ones would idle
    tracks_state: ClassVar[bool] = False  # whether all state is registered with `worker.state.track`; not inherited
    reshards: ClassVar[bool] = False
    """Whether a resumed run may divide the model and the batch among its workers in another way.

    By default it follows from `synchronous`, `tracks_state`, `uses_standard_step` and `observes_optimizer`.
    """
    # whether the algorithm plans the run from the budget and the learning rate, so that a resume cannot change them
    plans_by_budget: ClassVar[bool] = False
    observes_optimizer: ClassVar[bool] = False  # whether only `optimizer` changes the weights that are evaluated
    starts_from_zeros: ClassVar[bool] = False  # whether the initial model is ignored; `weights.load` is then refused
    instead_on_gpus: ClassVar[str] = ""  # the algorithm to suggest on GPUs, if this one is only a native kernel
    uses_standard_step: ClassVar[bool] = False
    """Whether `train` leaves the passes and the parameters to a `Replica` or a `FlatModel`, and observes all weights.

    The harness then checks the model during the run, and synchronous workers may evaluate it. A subclass that overrides
    `train` must set it again.
    """
    takes: ClassVar[Takes] = "batches"
    """How workers get their samples.

    "batches": from `worker.batches`, for torch code.
    "rows": from `worker.kernels.batches`, for a native kernel whose data may be copied near the worker.
    "samples": for a native kernel that keeps a value per sample, so that its data must not be moved.
    "own": the algorithm picks them with `worker.sampler.batches_of`, and `data` is ignored.
    """
    compared_with: ClassVar[Baseline] = "sgd"
    """The baseline: sequential SGD, the algorithm itself on one worker, or nothing, if it trains no model."""

    learning_rate: Positive
    batch_size: Count

    def __init_subclass__(cls, **options: Any) -> None:
        """Reset or derive the class attributes that a subclass must not simply inherit, unless it sets them itself."""
        super().__init_subclass__(**options)
        declared = vars(cls)
        cls.tracks_state = declared.get("tracks_state", False)  # a subclass may have more state
        cls.supports_sparse_gradients = declared.get("supports_sparse_gradients", False)
        nearest = next(base for base in cls.__mro__ if vars(base).keys() & {"train", "uses_standard_step"})
        if "uses_standard_step" not in vars(nearest):  # `train` was overridden after this attribute was last set
            cls.uses_standard_step = False
        # If only the optimizer changes one model in lockstep, the weights and the optimizer's state fit any layout.
        has_plain_steps = getattr(cls, "synchronous", False) and cls.uses_standard_step and cls.observes_optimizer
        cls.reshards = declared.get("reshards", bool(has_plain_steps and cls.tracks_state and not cls.decentralised))
        if cls.compared_with != "sgd":
            cls.is_sgd = declared.get("is_sgd", False)

    @property
    def known_settings(self) -> KnownSettings:
        """The settings that the harness understands. Override this if yours have other names or meanings."""
        return shared_settings(self, KnownSettings)

    @property
    def least_batch(self) -> int:
        """The smallest `batch_size` that the other settings allow: a sample for each micro-batch."""
        return self.known_settings.micro_batches

    @property
    def loses_writes_to(self) -> tuple[Kind, ...]:
        """The kinds of parameters that a forward pass must not modify, since their other copies would not change."""
        if self.splits_model:
            return "trainable", "frozen"
        return ("frozen",) if self.servers() else ()

    @property
    def observes_together(self) -> bool:
        """Whether all workers call `observe` after the same step and may wait there for each other.

        The workers can then evaluate a large model themselves. Each must observe all trainable parameters of its model,
        or its shard with `observed_part` as `part`.
        """
        return self.synchronous and not self.servers() and self.uses_standard_step

    @property
    def is_built_in(self) -> bool:
        """Whether the algorithm is part of Twinclock, so that the harness can skip precautions for unknown code.

        Weights, refusals and virtual times must not depend on this, since a user's copy behaves like the original.
        """
        return is_ours(type(self).__module__)

    def check_again(
        self, problem: Problem, num_workers: int, epochs: float, buffers: Sequence[str], counters: Counters
    ) -> None:
        """Repeat the checks of `preflight` on a split model as it is after the run; see `after_run.py`."""
        check_after_run(lambda trained: self.preflight(trained, num_workers, epochs), problem, buffers, counters)

    @abstractmethod
    def train(self, worker: Worker, problem: Problem) -> None:
        """Train on one worker until `worker.batches` ends, and call `worker.observe` after every update."""

    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        """Refuse settings that cannot work, and return the facts about the run that are known before it starts.

        The harness calls this once per run. It also asks for a single worker, which is run for comparison. If that is
        refused, or fails in `train`, the run has no `speedup/self`.

        Raises:
            Unfit: if the algorithm cannot train the problem. The command line then lists suitable problems.
            UserError: for any other unsuitable setting. The message names the field, the value and the fix.
        """
        return Preflight()

    def count_batch_samples(self, problem: Problem) -> int:
        """Return the number of samples in a worker's batch. A `batch_size` of 0, if allowed, stands for all samples."""
        return self.batch_size or problem.num_samples

    def count_stale_updates(self, num_workers: int) -> int:
        """Return how many updates of one model are computed at a time and then added up; 1 if they are averaged.

        These updates share the default learning rate of the global batch.
        """
        return 1 if self.synchronous or self.decentralised else num_workers

    def servers(self) -> int:
        """Return the number of server ranks. They are numbered after the workers, and run `serve`."""
        return 0

    def serve(self, worker: Worker, problem: Problem) -> None:
        """Serve the workers until all have finished. A server's `worker.rank` is >= `worker.num_workers`.

        A server ends when this returns, so let every worker send it a last message. A tuning stops an algorithm with
        servers at its target only with `tracks_state`, or if the user types `budget.until_target=true`.
        """
        raise NotImplementedError(f"{type(self).__name__}.servers() asks for servers, and it has no method `serve`")

    def seeds(self, seed: int) -> list[int]:
        """Return the seeds of the initial models in a run with this seed. Several models are an ensemble."""
        return [seed]

    def warm_up(self, problem: Problem) -> None:
        """Compile the kernels that `train` will run. This is not timed."""

    def _warm_up_gpu(self, problem: Problem, device: torch.device, compute_dtype: str) -> None:
        """Let a real GPU load the kernels of the optimizers, the compression and the sharding. This is not timed."""
        warm_up_parts(self, problem, device, compute_dtype)

    def releases_gil(self, problem: Problem) -> bool:
        """Return whether the inner loop is a native kernel, so that threads can be workers."""
        return False

    def suggest_defaults(self, problem: Problem) -> list[Suggestion]:
        """Return values for the settings of other options whose defaults `preflight` would refuse."""
        return []

    def suggest_steadier_settings(self) -> list[str]:
        """Return overrides that may keep the loss from rising, the most promising first."""
        return [f"algorithm.learning_rate={self.learning_rate / 4:.3g}"]

    def suggest_savings(self, problem: Problem, num_workers: int, use: MemoryUse) -> list[Saving]:
        """Return settings that save memory: first the algorithm's own, then the ones that most algorithms have."""
        return find_common_savings(self, problem, num_workers, use)
