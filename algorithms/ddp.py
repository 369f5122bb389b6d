"""Synchronous data parallel SGD by torch's DistributedDataParallel (Li et al., VLDB 2020, section 3).

    for each bucket of layers, from the last to the first:
        g_i[bucket] <- gradient of worker i's batch at w
        start  g[bucket] <- 1/P sum_i g_i[bucket]             all-reduce, in the background
    wait for all buckets;  w <- w - eta g                     on every worker

DDP gives the result of `all_reduce`, but each bucket is sent as soon as the backward pass has filled it, so that
communication overlaps the backward pass of earlier layers (section 3.2.3). Torch's wrapper starts these all-reduces
from autograd hooks, and waits for them before `backward()` returns. A single worker needs no wrapper.
"""

from contextlib import nullcontext
from dataclasses import dataclass, replace
from typing import ClassVar, override

import torch
from torch import nn
from torch.nn.parallel import DistributedDataParallel

from algorithms.base import Preflight
from algorithms.parts.compression.ddp_hooks import WHOLE_STEPS, check_hook, register_hook
from algorithms.parts.compression.power_sgd import PowerSGD
from algorithms.parts.float8.settings import Float8Settings
from algorithms.parts.replica.data_parallel import DataParallel, DataParallelReplica
from algorithms.parts.sparse.model import choose_tables
from algorithms.parts.step.averages import WithLoss, add_buffer_broadcast, passes_then_average, passes_through
from algorithms.parts.step.flat_model import Average
from algorithms.parts.step.gradient import Block
from harness.core.worker import Worker
from harness.environment import torch_private
from harness.problems.base import Problem
from harness.problems.batch import Samples
from harness.rules import Count


@dataclass(frozen=True)
class DDP(DataParallel, Float8Settings):
    """Average the gradients of all workers at every step, in buckets that are all-reduced during the backward pass.

    Args:
        bucket_bytes: the size of a gradient bucket in bytes. A layer is never split across buckets.
    """

    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True
    supports_sparse_gradients: ClassVar[bool] = True

    bucket_bytes: Count

    @property
    @override
    def is_sgd(self) -> bool:  # type: ignore[override]
        return super().is_sgd and not self.float8

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        preflight = super().preflight(problem, num_workers, epochs)
        if num_workers > 1 or not self.compression.is_exact:  # otherwise torch's wrapper is not used
            bucketed = problem.traits.shapes.keys() - problem.traits.sparse  # the names of the dense parameters
            problem.traits.refuse_revisited(bucketed, "DDP")  # DDP needs each to get only one gradient in a pass
        notes = check_hook(self.compression, problem, self.bucket_bytes, num_workers)
        if isinstance(self.compression, PowerSGD):  # the first compressed step also allocates PowerSGD's state
            preflight = replace(preflight, period=1, startup_steps=WHOLE_STEPS + 1)
        return self.with_float8(replace(preflight, notes=[*preflight.notes, *notes]), problem)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        replica = DDPReplica(self, worker, problem)
        replica.track_model()
        for batch in replica.batches():
            replica.backward(batch)  # DDP all-reduces each gradient bucket as it fills
            replica.step()
            replica.observe(batch)

    def wrap_model(
        self,
        model: nn.Module,
        gradient: torch.Tensor,
        worker: Worker,
        problem: Problem,
        first_forward: Block = nullcontext,
    ) -> Average:
        """Wrap a model in DDP, and return a function of a batch that leaves the workers' mean gradient in `gradient`.

        Args:
            first_forward: returns a context manager for the first forward pass of a batch, which measures activations.
        """
        if self.float8:
            with worker.clock.paused():
                # This imports FSDP, which is slow. It is no lazy import, so that it visibly stays off the clock.
                from algorithms.parts.float8.layers import Float8Layers  # noqa: PLC0415

                Float8Layers(problem, self.float8_recipe, self.float8_skip).convert_(model)
        tables = choose_tables(worker)  # sparse embedding tables
        module = WithLoss(model, self.loss_of(problem, model), tables, keeps_statistics=worker.program.pools_statistics)
        is_alone = worker.num_workers == 1 and self.compression.is_exact  # buckets would only copy the gradient
        if is_alone or not module.has_buckets:  # torch's wrapper refuses a model that has only sparse tables
            passes = passes_then_average(model, gradient, None, self, problem, first_forward)  # None: no averaging
            must_broadcast_buffers = module.saves_buffers and not is_alone  # the wrapper would have done that
            return add_buffer_broadcast(passes, module) if must_broadcast_buffers else passes
        parallel = DistributedDataParallel(
            module, bucket_cap_mb=self.bucket_bytes / 2**20, init_sync=False, forward_sync_buffers=module.saves_buffers
        )
        hook_state = register_hook(parallel, self.compression, worker.seed)
        average = passes_through(parallel, gradient, self, worker, problem, first_forward)
        worker.state.track(**hook_state)
        start = worker.program.attempt.start
        if start is not None and start.updates > 1:  # the run resumes from a checkpoint after its second step
            _agree_on_buckets_again(parallel, worker)
        return average


class DDPReplica(DataParallelReplica):
    """A replica whose passes go through torch's wrapper, so that `backward` gives the workers' mean gradient."""

    def __init__(self, algorithm: DDP, worker: Worker, problem: Problem) -> None:
        super().__init__(algorithm, worker, problem, is_compressed=not algorithm.compression.is_exact)
        model = self._model
        self._run_passes = algorithm.wrap_model(model.module, model.gradient, worker, problem, model.first_forward)

    @override
    def backward(self, batch: Samples) -> None:
        unused = self._run_passes(batch) or ()  # the names of the parameters that this worker's batch did not use
        self._model.marked = unused  # the optimizer skips those of them that no other worker has used either
        if self._model.sparse is not None:  # the rows of sparse tables are in no bucket
            self._model.sparse.average_rows_()


def _agree_on_buckets_again(parallel: DistributedDataParallel, worker: Worker) -> None:
    """Keep a repeated broadcast out of the bytes that a resumed run reports.

    Before its second step, DDP reorders its buckets and broadcasts the order. A resumed run has a new wrapper, which
    does so again. A hook therefore rebuilds the buckets first, inside `repeating`, where bytes are not counted.
    """
    torch_private.require("a resumed run of DistributedDataParallel")

    def rebuild(*_: object) -> None:
        with worker.state.repeating():
            if torch.is_grad_enabled() and parallel.reducer._rebuild_buckets():  # DDP's `forward` would do this first
                hook.remove()

    hook = parallel.register_forward_pre_hook(rebuild)
