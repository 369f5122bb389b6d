"""The base class of algorithms that define how replicas communicate, and leave the step to `algorithm/inner`.

This example is a complete local SGD. It runs over single workers, FSDP or 3D parallelism, with any optimizer, and with
fake tensors:

    @dataclass(frozen=True)
    class Averaged(OuterAlgorithm):
        synchronous: ClassVar[bool] = True
        decentralised: ClassVar[bool] = True

        period: int

        def train(self, worker, problem):
            replica = self.replica(worker, problem)
            for step, batch in enumerate(replica.batches(), start=1):
                replica.train(batch)
                if step % self.period == 0:
                    weights = replica.weights.read()
                    dist.all_reduce(weights, group=replica.group)
                    replica.weights.write(weights / replica.count)
                replica.observe(batch)

Fields named `optimizer` and `schedule` configure the inner step. The default is SGD at a constant learning rate.
"""

from abc import ABC
from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass, replace
from inspect import isabstract
from typing import ClassVar, override

from torch import nn

from algorithms.base import Axis, KnownSettings, Preflight
from algorithms.parts.combining.gathering import check_gathering
from algorithms.parts.replica.buffers import SentBuffers
from algorithms.parts.replica.inner import Inner, SingleWorker
from algorithms.parts.replica.replica import Replica
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.parts.worker_mesh import WorkerMesh
from harness.budget import drop_tiny_last_step
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.rules import optional, shared_settings
from harness.state.watched_parameters import Kind


@dataclass(frozen=True)
class OuterAlgorithm(GradientAlgorithm, ABC):
    """An algorithm that synchronizes replicas of a model, each of which one or more workers train.

    Args:
        inner: how the workers of one replica train it.
    """

    supports_fake_tensors: ClassVar[bool] = True
    # whether the optimizer updates a copy of the weights, so that a forward pass must not change parameters
    updates_a_copy: ClassVar[bool] = False

    _: KW_ONLY
    inner: Inner = optional(SingleWorker())

    @property
    @override
    def splits_model(self) -> bool:  # type: ignore[override]
        """Whether workers report shards of the model for evaluation. Servers report the unsharded model."""
        return not (isinstance(self.inner, SingleWorker) or self.servers())

    @property
    @override
    def known_settings(self) -> KnownSettings:
        inner = shared_settings(self.inner, KnownSettings)
        outer = super().known_settings
        return replace(outer, micro_batches=inner.micro_batches, param_dtype=inner.param_dtype, balance=inner.balance)

    @property
    @override
    def step_settings(self) -> KnownSettings:
        return self.known_settings  # the algorithm's field `optimizer` may be its outer optimizer

    @property
    @override
    def loses_writes_to(self) -> tuple[Kind, ...]:
        if not isinstance(self.inner, SingleWorker):  # a forward pass's write would reach only one worker of a replica
            return "trainable", "frozen"
        return ("trainable",) if self.updates_a_copy else super().loses_writes_to

    def replica(self, worker: Worker, problem: Problem, steps: bool = True) -> Replica:
        """Build this worker's part of its replica, and track its weights and optimizer for checkpoints.

        Args:
            steps: False if `replica.step` is not called, since servers or `replica.optimizer_of` make the updates.
        """
        size = self.inner.size(worker.num_workers)
        axes = [Axis(worker.num_workers // size, name="replica"), *self.inner.axes(self, size)]
        mesh = WorkerMesh(axes, worker.rank, has_one_model=self.synchronous and not self.decentralised)
        return self.inner.replica(self, mesh, worker, problem, steps)

    def num_replicas(self, num_workers: int) -> int:
        """Return the number of replicas that these workers form."""
        return num_workers // self.inner.size(num_workers)

    def leaders(self, num_workers: int) -> range:
        """Return the rank of each replica's first worker."""
        return range(0, num_workers, self.inner.size(num_workers))

    def step_samples(self, num_workers: int) -> int:
        """Return the number of samples in one step of one replica."""
        size = self.inner.size(num_workers)
        _, num_batches = Preflight(self.inner.axes(self, size)).batch_of(rank=0, num_workers=size)  # distinct batches
        return self.batch_size * num_batches

    def steps_of_replica(self, problem: Problem, num_workers: int, epochs: float) -> int:
        """Return the number of steps that each replica takes in `epochs` epochs, if all are equally fast."""
        all_step_samples = self.step_samples(num_workers) * self.num_replicas(num_workers)
        samples = round(epochs * problem.num_samples)
        if self.synchronous:
            samples = drop_tiny_last_step(samples, all_step_samples)
        return (samples + all_step_samples - 1) // all_step_samples

    def buffers_at_server(self, model: nn.Module, num_workers: int) -> SentBuffers:
        """Return the server's side of `replica.sent_buffers()`. The leader of a pipeline sends no buffers."""
        return SentBuffers(nn.Module() if self.inner.has_stages(self, self.inner.size(num_workers)) else model)

    def outer_preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        """Check the outer algorithm's own settings, and describe it as if each replica were one worker.

        The result's `axes` and `direct_pairs` refer to replicas, not workers. `Axis(replicas, alike=True)` lets a
        prediction simulate one replica for all, if they communicate only by collectives. A subclass of a complete
        algorithm may exchange at other steps, so it gets `axes` and `period` only if it overrides this method.
        """
        return Preflight()

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        """Combine the `Preflight` of the outer algorithm with that of one replica into one for all workers."""
        size = self.inner.size(num_workers)
        outer = self.outer_preflight(problem, num_workers, epochs)
        if self.updates_a_copy:
            problem.traits.refuse_constraints("this algorithm")
        inner = self.inner.preflight(self, problem, size, epochs)
        combining_notes = [] if self.servers() else check_gathering(self, num_workers // size)
        if self._inherits_preflight():  # drop the base class's claims about its exchanges, which a subclass may change
            outer = replace(outer, axes=(), period=None, first_average=0)
        outer_axes = [replace(axis, name="replica") for axis in outer.axes or [Axis(num_workers // size)]]
        # One simulated worker stands for all that are `alike`. With servers none are, as only a replica's leader sends.
        inner_axes = [replace(axis, alike=axis.alike and not self.servers()) for axis in inner.axes]
        leaders = self.leaders(num_workers)
        return replace(
            outer,
            axes=[*outer_axes, *inner_axes],
            metrics={**inner.metrics, **outer.metrics},
            notes=[*outer.notes, *inner.notes, *combining_notes, *self._warn_of_single_replica(size, num_workers)],
            compute_dtype=inner.compute_dtype,
            float8=inner.float8,
            eager_parts=inner.eager_parts,
            direct_pairs=_expand_pairs(outer.direct_pairs, inner.direct_pairs, size, leaders),
            batched_pairs=_expand_pairs(outer.batched_pairs, inner.batched_pairs, size, leaders),
        )

    def _inherits_preflight(self) -> bool:
        """Return whether this class inherits `outer_preflight` from a complete algorithm: one that is not abstract."""
        bases = [base for base in type(self).__mro__[1:] if issubclass(base, OuterAlgorithm)]
        complete = [base for base in bases if not isabstract(base)]
        return any(base.outer_preflight is type(self).outer_preflight for base in complete)

    def _warn_of_single_replica(self, size: int, num_workers: int) -> list[str]:
        if size < num_workers or size == 1 or self.servers():
            return []
        fix = "raise hardware.num_workers, or lower algorithm.inner.num_workers"
        return [f"algorithm.inner.num_workers={size} makes one replica of all workers, with no other to average: {fix}"]


def _expand_pairs(
    outer: frozenset[tuple[int, int]], inner: frozenset[tuple[int, int]], size: int, leaders: Sequence[int]
) -> frozenset[tuple[int, int]]:
    """Expand the pairs of replicas, and the pairs inside each replica, to pairs of global ranks."""
    across = set[tuple[int, int]]()
    for source, target in outer:
        across.update((source * size + offset, target * size + offset) for offset in range(size))
    inside = {(leader + source, leader + target) for source, target in inner for leader in leaders}
    return frozenset(across | inside)
