"""Fully sharded data parallel SGD in its textbook form: ZeRO-3 (Rajbhandari et al., SC 2020, section 5.3), by layers.

It computes what `fsdp` does, with two kinds of collectives and without hooks. A worker keeps 1/P of every layer. In a
step, each layer goes through this:

    forward    gather the layer; compute; free it
    backward   gather it again; compute its gradient; reduce-scatter the gradient; free both

Nothing overlaps. Each layer is one vector, padded with zeros to P equal shards. FSDP2 shards each tensor by rows.
Parameters that layers share belong to the root, which stays gathered during both passes. A model that is not a chain of
layers is gathered all at once.
"""

from dataclasses import dataclass
from functools import partial
from itertools import chain
from typing import Any, ClassVar

import torch
from torch import nn
from typing_extensions import override

from algorithms.base import Axis, Preflight
from algorithms.flat import flat_parameters
from algorithms.parts.fsdp.plain_layers import Layer, owned_parameters, shard_layout_
from algorithms.parts.fsdp.shards import JoinedShards
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.pipeline.chain_checks import why_no_chain
from algorithms.parts.pipeline.stages import inputs_like, overwrite_inputs, units
from algorithms.parts.split_models.checks import check_splittable, notes_of_gathering
from algorithms.parts.split_models.local_parameters import flat_indices, local_parameters
from algorithms.parts.split_models.split_optimizer import Groups, SplitOptimizer, world_group
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.problems.batch import Samples
from harness.problems.chain import chain_of
from harness.problems.outline import META
from harness.state.parameters import trainable


@dataclass(frozen=True)
class PlainFSDP(GradientAlgorithm):
    """Data parallel training in which each worker keeps only a shard of every layer.

    Args:
        optimizer: updates the parameters that a worker holds.
        schedule: the learning rate schedule.
    """

    synchronous: ClassVar[bool] = True
    splits_model: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True
    tracks_state: ClassVar[bool] = True

    optimizer: Optimizer
    schedule: Schedule

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        check_splittable(problem)
        notes = notes_of_gathering(self.optimizer, num_workers)
        if reason := why_no_chain(problem):
            notes.append(
                f"the model is gathered all at once, because {reason}; algorithm=fsdp gathers it block by block"
            )
        return Preflight([Axis(num_workers, alike=True)], notes=notes)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        model = _ShardedModel(self, problem, worker)
        worker.state.track(shards=model.optimizer)
        for batch in worker.batches(problem, self.batch_size):
            if passes := self.micro_batches_of(problem, batch):
                unused = model.accumulate(batch, passes) if passes > 1 else model.backward(batch)
                model.gradient /= worker.num_workers
                model.optimizer.step(self.learning_rate * self.schedule.at(worker), model.gradients, unused)
            worker.observe(model.shards.kept, samples=len(batch), part=model.part)


class _ShardedModel:
    """A worker's shards of all layers and of the root, joined in one vector, and their optimizer."""

    def __init__(self, algorithm: PlainFSDP, problem: Any, worker: Worker) -> None:
        self._problem, self._autocasting = problem, partial(algorithm.autocasting, worker.device)
        model, modules, self._in_place = problem.build_model(worker.device, worker.seed), [], []
        with worker.clock.paused():
            if not why_no_chain(problem):
                modules = units(chain_of(model, inputs_like(problem, 1, META).shape[1:]))
                self._in_place = overwrite_inputs(problem, modules)
            self._owned = owned_parameters(modules, local_parameters(model))
            lists = [nn.ParameterList(each.tensor for each in owned) for owned in self._owned]
            nothing = next(iter(trainable(model).values())).new_empty(0)
        vectors = [flat_parameters(each) if each else nothing for each in lists]
        shards = self.shards = JoinedShards(vectors, worker.rank, worker.num_workers)
        self.gradient, marks = torch.zeros_like(shards.flat), worker.sees_values and not algorithm.optimizer.is_plain
        cut = zip(
            [*modules, model], shards.flat.split(shards.sizes), self.gradient.split(shards.sizes), lists, strict=True
        )
        self._layers = [Layer(*each, marks) for each in cut]
        with worker.clock.paused():
            layout, parameters = shard_layout_(self._owned, shards.sizes), [*chain.from_iterable(self._owned)]
            self.part = flat_indices(parameters) if worker.sees_values else None
            weights = [shards.flat[slot.start : slot.stop] for slot in layout]
            self.gradients = [self.gradient[slot.start : slot.stop] for slot in layout]
        groups, flat = Groups(shard=world_group(worker)), (shards.flat, self.gradient, layout)
        self.optimizer = SplitOptimizer(algorithm, worker, groups, parameters, weights, flat)

    def backward(self, batch: Samples) -> set[str]:
        """Set the gradient to the sum over all workers, and return the parameters that this one has not used."""
        *layers, root = self._layers
        root.gather(with_gradient=True)
        with self._autocasting():
            loss, outputs = self._forward(batch) if layers else (self._problem.loss(root.module, batch), None)
        loss.backward()
        gradient = None if outputs is None else outputs.grad
        for layer in reversed(layers):
            gradient = layer.backward(gradient)
        root.reduce()
        pairs = zip(self._layers, self._owned, strict=True)
        return {owned[int(index)].name for layer, owned in pairs for index in layer.unused}

    def accumulate(self, batch: Samples, passes: int) -> set[str]:
        """Compute the same gradient as `backward`, by gradient accumulation over micro-batches."""
        total, unused = torch.full_like(self.gradient, -0.0), []  # keeps the marks of unused parameters
        for micro_batch in batch.tensor_split(passes):
            unused.append(self.backward(micro_batch))
            total.add_(self.gradient, alpha=len(micro_batch) / len(batch))
        self.gradient.copy_(total)
        return set.intersection(*unused)

    def _forward(self, batch: Samples) -> tuple[torch.Tensor, torch.Tensor]:
        passed, targets = (rows.to(self.gradient.device) for rows in self._problem.rows_of(batch))
        for layer, in_place in zip(self._layers[:-1], self._in_place, strict=True):
            passed = layer.forward(passed, in_place)
        outputs = passed.detach().requires_grad_()
        return self._problem.objective(outputs, targets), outputs
