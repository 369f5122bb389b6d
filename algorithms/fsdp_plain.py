"""Fully sharded data parallel SGD in its textbook form: ZeRO-3 (Rajbhandari et al., SC 2020, section 5.3), by layers.

This gives the result of `fsdp`, with two kinds of collectives and without hooks. A worker keeps 1/P of every layer.

    for each layer:              all-gather it;  compute its outputs;  free it
    for each layer, backwards:   all-gather it;  compute its gradient g_i;  reduce-scatter g_i;  free both
    w[own] <- w[own] - eta g[own] / P       where g[own] is this worker's shard of sum_i g_i

Nothing overlaps. Each layer is one vector, padded with zeros to P equal shards. FSDP2 shards each tensor by rows.
Parameters that layers share belong to the root, which stays gathered during both passes. A model that is not a chain of
layers is gathered all at once.
"""

from dataclasses import dataclass
from functools import partial
from typing import override

import torch
import torch.distributed as dist

from algorithms.base import Axis, Preflight
from algorithms.parts.fsdp.plain_layers import LayerShard, ShardedModel, Weighted, allocate_vector
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.pipeline.chain_checks import why_no_chain
from algorithms.parts.split_models.checks import check_splittable, notes_of_gathering
from algorithms.parts.split_models.split_algorithm import SplitAlgorithm
from harness.core.worker import Worker
from harness.inspection.losses.reductions import outside_of_loss
from harness.problems.base import Problem
from harness.problems.batch import Samples


@dataclass(frozen=True)
class PlainFSDP(SplitAlgorithm):
    """Data parallel training in which each worker keeps only a shard of every layer.

    Args:
        optimizer: updates the parameters that a worker holds.
        schedule: the learning rate schedule.
    """

    optimizer: Optimizer
    schedule: Schedule

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        check_splittable(problem)
        notes = notes_of_gathering(self.optimizer, num_workers)
        if reason := why_no_chain(problem):
            fix = "algorithm=fsdp gathers it block by block"
            notes.append(f"the model is gathered all at once, because {reason}; {fix}")
        return Preflight([Axis(num_workers, alike=True)], notes=notes)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        model = ShardedModel(self, problem, worker, Layer)
        worker.state.track_model(model.optimizer.named, shards=model.optimizer)
        for batch in worker.batches(problem, self.batch_size):
            if passes := self.micro_batches_of(problem, batch):
                for micro_batch, weighted in model.accumulating(batch, passes, partial(self._compute_loss, model)):
                    self._compute_gradient(model, micro_batch, weighted)
                model.gradient /= worker.num_workers
                model.step(self.learning_rate * self.schedule.at(worker))
            worker.observe(model.shards.kept, samples=len(batch), part=model.part)

    def _compute_gradient(self, model: ShardedModel[Layer], batch: Samples, weighted: Weighted) -> None:
        """Set the gradient of this worker's shards to its sum over all workers."""
        model.root.gather(with_gradient=True)
        outputs: list[torch.Tensor] = []  # `_run_forward` fills it, since `weighted` hands back only the loss
        with self.autocasting(model.gradient.device):
            loss = weighted(partial(_run_forward, model, batch, outputs))
        loss.backward()  # stops at the detached outputs; the loop below continues through the layers
        gradient = outputs[0].grad if outputs else None
        for layer in reversed(model.layers):
            gradient = layer.backward(gradient)
        model.root.reduce()

    def _compute_loss(self, model: ShardedModel[Layer], batch: Samples) -> torch.Tensor:
        """Run only the forward pass. `accumulating` needs that if it has no other way to count a batch's labels."""
        model.root.gather()
        with self.autocasting(model.gradient.device):
            return _run_forward(model, batch, [])


def _run_forward(model: ShardedModel[Layer], batch: Samples, outputs: list[torch.Tensor]) -> torch.Tensor:
    """Return the loss, and append the last layer's outputs to `outputs`, detached from the layers."""
    if not model.layers:  # the model is not a chain of layers, so the root holds all parameters
        return model.problem.loss(model.root.module, batch)
    activations, targets = (rows.to(model.gradient.device) for rows in model.problem.rows_of(batch))
    with model.problem.expecting(model.layers[-1].module, targets):
        for layer, in_place in zip(model.layers, model.in_place, strict=True):
            activations = outside_of_loss(layer.forward, activations, in_place)
    outputs.append(activations.detach().requires_grad_())
    return model.problem.objective(outputs[0], targets)


class Layer(LayerShard):
    """A layer of which this worker keeps a shard. The unsharded layer is in memory from `gather` to `free`."""

    def forward(self, inputs: torch.Tensor, in_place: bool = False) -> torch.Tensor:
        """Return the layer's outputs. `in_place` is true if the layer overwrites its inputs."""
        self.gather()
        self.inputs = inputs.detach().requires_grad_(inputs.requires_grad)
        self.outputs = self.module(self.inputs.clone() if in_place else self.inputs)
        self.free()
        return self.outputs

    def backward(self, gradient: torch.Tensor | None) -> torch.Tensor | None:
        """Return the gradient of the inputs, and sum the layer's gradient over all workers."""
        self.gather(with_gradient=True)
        if gradient is not None and self.outputs.requires_grad:
            self.outputs.backward(gradient)
        self.reduce()
        input_gradient = self.inputs.grad
        del self.inputs, self.outputs
        return input_gradient

    def gather(self, with_gradient: bool = False) -> None:
        """All-gather the layer, and allocate its unsharded gradient if `with_gradient`."""
        if not self.is_frozen:
            dist.all_gather_single(allocate_vector(self.whole), self.shard)
            if with_gradient:
                allocate_vector(self.whole_gradient).zero_()

    def reduce(self) -> None:
        """Reduce-scatter the gradient, and free the unsharded layer."""
        if not self.is_frozen:
            dist.reduce_scatter_single(self.gradient, self.finished_gradient())
            self.free()
