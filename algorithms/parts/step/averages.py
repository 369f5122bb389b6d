"""Builds the functions by which `ddp` computes the workers' mean gradient for a batch.

These functions accumulate over micro-batches. They return the names of the parameters that they marked as unused, by a
gradient of -0.0 (`unused.py`). `first_forward` returns the context that measures the memory of the first forward pass.
"""

from collections.abc import Collection, Iterator
from contextlib import contextmanager, nullcontext

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel

from algorithms.parts.compression.averaging import Averaging
from algorithms.parts.step.flat_model import Average
from algorithms.parts.step.gradient import Block, GradientAlgorithm, Loss, backward
from algorithms.parts.step.unused import MARK, UnusedParameters
from algorithms.parts.step.weighing import weighing_of
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.problems.batch import Samples
from harness.state.parameters import trainable, unfrozen
from harness.state.statistics import find_statistics


def passes_then_average(
    model: nn.Module,
    gradient: torch.Tensor,
    averaging: Averaging | None,
    algorithm: GradientAlgorithm,
    problem: Problem,
    first_forward: Block,
) -> Average:
    """Return a function that averages the flat gradient after all backward passes, unless `averaging` is None."""
    loss_of = algorithm.loss_of(problem, model)
    unused = UnusedParameters(model)
    weighing = weighing_of(problem, model, WorkerMesh.of_all_ranks())

    def average(batch: Samples) -> list[str]:
        unused.reset()
        backward(loss_of, batch, algorithm.micro_batches_of(problem, batch), nullcontext, first_forward, weighing)
        marked = unused.mark()
        if averaging is not None:
            averaging.average_(gradient)
        return marked

    return average


def add_buffer_broadcast(run_passes: Average, module: WithLoss) -> Average:
    """Return a function that gives every worker rank 0's buffers before the passes of a batch, as DDP does."""

    def broadcast_and_run(batch: Samples) -> Collection[str] | None:
        for name, buffer in module.named_buffers():
            if buffer.layout is torch.strided and name not in module._ddp_params_and_buffers_to_ignore:
                values = buffer.detach().contiguous()
                dist.broadcast(values, 0)
                buffer.detach().copy_(values)
        return run_passes(batch)

    return broadcast_and_run


class WithLoss(nn.Module):
    """Wraps the model and its loss in one module for DDP, so that a problem's loss gets the unwrapped model.

    Args:
        tables: the names of the parameters whose gradients stay sparse. DDP leaves them out, since it could neither
            send them over NCCL nor skip an unused one.
        keeps_statistics: whether DDP leaves out the running statistics too, so that each worker's can be pooled.

    Attributes:
        has_buckets: whether any parameter is left for DDP.
        saves_buffers: whether the model has persistent buffers, which DDP must broadcast.
    """

    def __init__(
        self, model: nn.Module, loss_of: Loss, tables: Collection[str] = (), keeps_statistics: bool = False
    ) -> None:
        super().__init__()
        self.model = model
        self.forward = loss_of
        saved = model.state_dict(keep_vars=True)  # it has only those buffers that are persistent
        self.saves_buffers = any(name in saved for name, _ in model.named_buffers())
        sparse = {model.get_parameter(name) for name in tables}
        self.has_buckets = len(sparse) < len(trainable(model))
        parameters = self.named_parameters(remove_duplicate=False)
        self._ddp_params_and_buffers_to_ignore = [name for name, parameter in parameters if parameter in sparse]
        if keeps_statistics:
            self._ddp_params_and_buffers_to_ignore += find_statistics(self)
        for module in model.modules():
            if isinstance(module, nn.Embedding | nn.EmbeddingBag) and sparse.isdisjoint(module.parameters()):
                module.sparse = False  # it is none of the `tables`, so its gradient goes into the dense flat one


def passes_through(
    parallel: DistributedDataParallel,
    gradient: torch.Tensor,
    algorithm: GradientAlgorithm,
    worker: Worker,
    problem: Problem,
    first_forward: Block,
) -> Average:
    """Return a function that runs a batch through DDP around a `WithLoss`, whose backward pass averages gradients."""
    model = parallel.module.model
    parameters = trainable(model)
    unused = UnusedParameters(model)  # in all passes of a batch
    # DDP sends gradients in the last pass, and then waits for every parameter, even if an earlier pass has used it.
    unused_in_last_pass = UnusedParameters(model) if algorithm.accumulate > 1 else unused
    weighing = weighing_of(problem, model, WorkerMesh.of_all_ranks())

    @contextmanager
    def accumulating() -> Iterator[None]:
        with parallel.no_sync():  # only the last micro-batch sends gradients
            yield
        unused_in_last_pass.reset()

    def average(batch: Samples) -> list[str]:
        for detector in {unused, unused_in_last_pass}:
            detector.reset()
        backward(parallel, batch, algorithm.micro_batches_of(problem, batch), accumulating, first_forward, weighing)
        awaited = [parameters[name] for name in unused_in_last_pass.names()]
        if not awaited:
            return []
        # DDP sends a bucket only once all its parameters have got a gradient. So give the awaited ones -0.0 through
        # autograd, which runs DDP's hooks and changes no value. DDP's own `find_unused_parameters` would cost every
        # model a search of the graph and one more all-reduce.
        marked = unused.mark()
        with unfrozen(awaited):
            torch.autograd.backward(awaited, [torch.full_like(parameter, MARK) for parameter in awaited])
        return marked

    if worker.state.is_resumed:  # DDP rebuilds its buckets after its first step, which changes the order of sums
        average(problem._pick_first(algorithm.batch_size).to(worker.device))  # so run a first step, and discard it
        gradient.zero_()
    return average
