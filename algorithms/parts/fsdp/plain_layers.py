"""The memory of `fsdp_plain`: a model cut into layers, each of which is one vector, padded to equal shards."""

import operator
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import Any

import torch
import torch.distributed as dist
from torch import nn

from algorithms.base import Axis
from algorithms.flat import flatten_
from algorithms.parts.pipeline.chain_checks import why_no_chain
from algorithms.parts.pipeline.stages import find_holders, find_units, inputs_like, overwrite_inputs
from algorithms.parts.split_models.flat_parameters import slots_of
from algorithms.parts.split_models.local_parameters import FlatShard, LocalParameter, local_parameters, observed_part
from algorithms.parts.split_models.meta_model import MetaModel
from algorithms.parts.split_models.split_optimizer import SplitOptimizer, StepSettings
from algorithms.parts.step.shards import JoinedShards
from algorithms.parts.step.unused import MARK, UnusedParameters
from algorithms.parts.step.weighing import Loss, weighing_of
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.worker import Worker
from harness.problems.batch import Samples
from harness.problems.outline import META
from harness.problems.structure.chain import chain_of
from harness.state.compiled import compile_parts_
from harness.state.parameters import Slot, flat_parameters, layout_of, trainable

Weighted = Callable[[Callable[[], torch.Tensor]], torch.Tensor]  # calls a loss function, and weights its result


class LayerShard:
    """A worker's shard of a layer, and the unsharded layer's flat vectors, which are allocated only while needed.

    Args:
        gradient: the shard's gradient.
        owned: a module that holds only the parameters in this shard, if `module` has others too.
        marks_unused: whether the gradients of unused parameters are filled with the mark -0.0 (`step/unused.py`).

    Attributes:
        whole, whole_gradient: the vectors of which the layer's parameters and their gradients are views.
        unused: the names in `owned` of the parameters that were marked as unused in the last backward pass.
    """

    def __init__(
        self,
        module: nn.Module,
        shard: torch.Tensor,
        gradient: torch.Tensor,
        owned: nn.Module | None = None,
        marks_unused: bool = False,
    ) -> None:
        self.module = module
        self.shard = shard
        self.gradient = gradient
        self.unused = list[str]()
        owned = module if owned is None else owned
        self.is_frozen = not len(shard)
        vector = shard.new_zeros(dist.get_world_size() * len(shard))
        self.whole, self.whole_gradient = flatten_(owned, vector, layout=layout_of(owned), guard=False)
        self._watcher = UnusedParameters(owned) if marks_unused else None
        self.free()

    def finished_gradient(self) -> torch.Tensor:
        """Return `whole_gradient` after a backward pass, ready to be summed over the workers."""
        if self._watcher:
            self.unused = self._watcher.mark()
            self._watcher.reset()
        return self.whole_gradient

    def free(self) -> None:
        """Free the unsharded layer and its gradient."""
        for vector in (self.whole, self.whole_gradient):
            vector.untyped_storage().resize_(0)


class ShardedModel[Kind: LayerShard]:
    """A worker's shards of all layers and of the root, joined in one vector, and their optimizer.

    Args:
        kind: the class of the layers.

    Attributes:
        layers: the chain of layers; none if the model is not a chain.
        in_place: whether each layer overwrites its inputs.
        root: the whole model, with the parameters that no single layer owns.
        gradient: the gradient of all shards.
        part: where the shards lie in the model, for `worker.observe`.
    """

    def __init__(self, settings: StepSettings, problem: Any, worker: Worker, kind: type[Kind]) -> None:
        built = MetaModel(problem, worker)
        model = built.model
        modules = []
        self.in_place = []

        # Cut the model into layers, and find the parameters that each one owns.
        with worker.clock.paused():
            if not why_no_chain(problem):
                with built.with_zeros():
                    modules = find_units(chain_of(model, inputs_like(problem, 1, META).shape[1:]))
                compile_parts_(modules, model)
                self.in_place = overwrite_inputs(problem, modules)
            self._owned = owned_parameters(modules, local_parameters(model))
            lists = [nn.ParameterList(parameter.tensor for parameter in owned) for owned in self._owned]
            empty = next(iter(trainable(model).values())).new_empty(0)

        # Allocate this worker's shard of each layer, and of its gradient.
        vectors = [flat_parameters(parameters) if parameters else empty for parameters in lists]
        shards = self.shards = JoinedShards(vectors, worker.rank, worker.num_workers)
        if shards.flat.is_meta:
            with worker.clock.paused():
                shards.flat = torch.zeros_like(shards.flat, device=worker.device)
                built.set_zeros_(list(trainable(model).values()))
                built.fill_(model)  # fills the frozen parameters, which are not sharded
        self.gradient = torch.zeros_like(shards.flat)
        marks = worker.sees_values and not settings.optimizer.is_plain  # plain SGD ignores a zero gradient anyway
        layer_arguments = zip(
            [*modules, model], shards.flat.split(shards.sizes), self.gradient.split(shards.sizes), lists, strict=True
        )
        *self.layers, self.root = [kind(*arguments, marks) for arguments in layer_arguments]

        # Find each parameter's elements in the shards, fill them, and build their optimizer.
        with worker.clock.paused():
            layout = shard_layout_(self._owned, shards.sizes)
            parameters = list(chain.from_iterable(self._owned))
            self.part = observed_part(parameters, worker)
            weights = [shards.flat[slot.start : slot.stop] for slot in layout]
            built.fill_shards_(parameters, weights)
            self._gradients = [self.gradient[slot.start : slot.stop] for slot in layout]
        mesh = WorkerMesh([Axis(worker.num_workers, name="shard")], worker.rank)
        flat = (shards.flat, self.gradient, layout)
        self.optimizer = SplitOptimizer(settings, worker, mesh, parameters, weights, flat)
        self.problem = problem
        self._marked = set[str]()  # the parameters that no micro-batch of the last batch has used
        self._weighing = weighing_of(problem, model, mesh)  # None if the loss is neither weighted nor checked

    def accumulating(self, batch: Samples, passes: int, loss_of: Loss) -> Iterator[tuple[Samples, Weighted]]:
        """Yield a batch's micro-batches. The caller sets `gradient` for each, and `gradient` ends as their mean.

        Args:
            loss_of: computes a loss; used only if there is no other way to count the labels.

        Yields:
            a micro-batch, and a wrapper that calls a loss function and weights the micro-batch's loss.
        """
        micro_batches: Sequence[Samples] = batch.tensor_split(passes) if passes > 1 else [batch]
        weighted: list[Weighted] = [operator.call] * passes
        if weighing := self._weighing:
            micro_batches = weighing.begin(micro_batches, loss_of)
            weighted = [partial(weighing.loss, number, is_scaled=False) for number in range(passes)]
        if passes == 1:
            yield batch, weighted[0]
            self._marked = self._find_unused()
            return
        total = torch.full_like(self.gradient, MARK)  # -0.0, so that the sum keeps a mark that all its terms have
        marked = []
        for micro_batch, weigh in zip(micro_batches, weighted, strict=True):
            yield micro_batch, weigh
            marked.append(self._find_unused())
            total.add_(self.gradient, alpha=len(micro_batch) / len(batch))
        self.gradient.copy_(total)
        self._marked = set.intersection(*marked)

    def step(self, learning_rate: float) -> None:
        """Clip the gradient by the norm over all shards, and update this worker's shards."""
        self.optimizer.step(learning_rate, self._gradients, self._marked)

    def _find_unused(self) -> set[str]:
        unused = set[str]()
        for layer, owned in zip([*self.layers, self.root], self._owned, strict=True):
            unused.update(owned[int(index)].name for index in layer.unused)  # a `ParameterList` names by index
        return unused


def allocate_vector(vector: torch.Tensor) -> torch.Tensor:
    """Allocate uninitialised memory for a vector that `LayerShard.free` has freed, and return the vector."""
    vector.untyped_storage().resize_(vector.nbytes)
    return vector


def owned_parameters(modules: Sequence[nn.Module], parameters: Sequence[LocalParameter]) -> list[list[LocalParameter]]:
    """Return one list for each module with the parameters that only it has, and a last list with all others."""
    held_by = find_holders(modules)
    owned: list[list[LocalParameter]] = [[] for _ in range(len(modules) + 1)]
    for parameter in parameters:
        holders = held_by.get(parameter.tensor, [])
        owned[holders[0] if len(holders) == 1 else -1].append(parameter)
    return owned


def shard_layout_(owned: Sequence[Sequence[LocalParameter]], sizes: Sequence[int]) -> list[Slot]:
    """Record in each parameter which elements this worker keeps, and return their slots in the joined shards."""
    layout = []
    offset = 0
    world = dist.group.WORLD
    assert world is not None
    for parameters, size in zip(owned, sizes, strict=True):
        first = dist.get_rank() * size  # where this worker's shard begins in the layer's vector
        for parameter, slot in zip(parameters, slots_of(parameters), strict=True):
            # Clamp the parameter's range in the layer to this worker's shard.
            start, stop = (min(max(end, first), first + size) for end in (slot.start, slot.stop))
            parameter.shards.append(FlatShard(world, parameter.shape, slice(start - slot.start, stop - slot.start)))
            layout.append(slot._replace(start=offset + start - first, stop=offset + stop - first))
        offset += size
    return layout
