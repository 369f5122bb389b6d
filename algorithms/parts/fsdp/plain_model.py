"""Cuts a model into the sharded layers of `fsdp_plain`, and accumulates and applies the gradient of the shards."""

from collections.abc import Iterator
from itertools import chain
from typing import Any, Generic, TypeVar

import torch
from torch import nn

from algorithms.parts.fsdp.plain_layers import LayerShard, owned_parameters, shard_layout_
from algorithms.parts.fsdp.shards import JoinedShards
from algorithms.parts.pipeline.chain_checks import why_no_chain
from algorithms.parts.pipeline.stages import inputs_like, overwrite_inputs, units
from algorithms.parts.split_models.local_parameters import flat_indices, local_parameters
from algorithms.parts.split_models.split_optimizer import Groups, Settings, SplitOptimizer, world_group
from algorithms.parts.step.unused import MARK
from harness.core.worker import Worker
from harness.problems.batch import Samples
from harness.problems.chain import chain_of
from harness.problems.outline import META
from harness.state.parameters import flat_parameters, trainable

Layer = TypeVar("Layer", bound=LayerShard)


class ShardedModel(Generic[Layer]):
    """A worker's shards of all layers and of the root, joined in one vector, and their optimizer.

    Args:
        kind: the class of the layers.

    Attributes:
        layers: the chain of layers; none if the model is not a chain.
        in_place: whether each of them overwrites its inputs.
        root: the whole model, with the parameters that no single layer owns.
        gradient: the gradient of all shards.
        part: the indices of the shards in the flat model, for `worker.observe`.
    """

    def __init__(self, settings: Settings, problem: Any, worker: Worker, kind: type[Layer]) -> None:
        model, modules, self.in_place = problem.build_model(worker.device, worker.seed), [], []
        with worker.clock.paused():
            if not why_no_chain(problem):
                modules = units(chain_of(model, inputs_like(problem, 1, META).shape[1:]))
                self.in_place = overwrite_inputs(problem, modules)
            self._owned = owned_parameters(modules, local_parameters(model))
            lists = [nn.ParameterList(each.tensor for each in owned) for owned in self._owned]
            nothing = next(iter(trainable(model).values())).new_empty(0)
        vectors = [flat_parameters(each) if each else nothing for each in lists]
        shards = self.shards = JoinedShards(vectors, worker.rank, worker.num_workers)
        self.gradient, marks = torch.zeros_like(shards.flat), worker.sees_values and not settings.optimizer.is_plain
        cut = zip(
            [*modules, model], shards.flat.split(shards.sizes), self.gradient.split(shards.sizes), lists, strict=True
        )
        *self.layers, self.root = [kind(*each, marks) for each in cut]
        with worker.clock.paused():
            layout, parameters = shard_layout_(self._owned, shards.sizes), [*chain.from_iterable(self._owned)]
            self.part = flat_indices(parameters) if worker.sees_values else None
            weights = [shards.flat[slot.start : slot.stop] for slot in layout]
            self._gradients = [self.gradient[slot.start : slot.stop] for slot in layout]
        groups, flat = Groups(shard=world_group(worker)), (shards.flat, self.gradient, layout)
        self.optimizer = SplitOptimizer(settings, worker, groups, parameters, weights, flat)
        self.problem, self._marked = problem, set[str]()

    def accumulating(self, batch: Samples, passes: int) -> Iterator[Samples]:
        """Yield the micro-batches of a batch. The caller sets `gradient` for each; in the end it is their mean."""
        if passes == 1:
            yield batch
            self._marked = self._marked_in_last_pass()
            return
        total, marked = torch.full_like(self.gradient, MARK), []
        for micro_batch in batch.tensor_split(passes):
            yield micro_batch
            marked.append(self._marked_in_last_pass())
            total.add_(self.gradient, alpha=len(micro_batch) / len(batch))
        self.gradient.copy_(total)
        self._marked = set.intersection(*marked)

    def step(self, learning_rate: float) -> None:
        """Clip the gradient by the norm of all shards, and update this worker's."""
        self.optimizer.step(learning_rate, self._gradients, self._marked)

    def _marked_in_last_pass(self) -> set[str]:
        pairs = zip([*self.layers, self.root], self._owned, strict=True)
        return {owned[int(index)].name for layer, owned in pairs for index in layer.unused}
