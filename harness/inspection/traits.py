"""Finds out what a model needs from algorithms, by one forward and backward pass of a throw-away copy."""

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial

import torch
from torch import nn
from torch.nn.parameter import is_lazy

from harness.environment.torch_private import FakeTensor, _BatchNorm
from harness.errors import UserError
from harness.inspection.eager import eager
from harness.inspection.gradients import Differentiation, backward_without_memory
from harness.inspection.writes import ParameterWrites
from harness.state.buffers import ChangedBuffers
from harness.state.parameters import trainable
from harness.state.random_streams import GeneratorStates, RandomStream
from harness.state.statistics import find_statistics

DRY_RUN_SAMPLES = 2  # the smallest batch that BatchNorm accepts


@dataclass(frozen=True)
class Traits:
    """The properties of a model that a dry run has shown.

    Args:
        shapes: the shapes of the trainable parameters, by name.
        unused: the trainable parameters that got no gradient. Other batches may leave other parameters unused.
        rewritten: the frozen parameters that the forward pass has written to, even if their values are the same.
        is_random: whether the loss may draw from a global generator, as dropout and augmentation do.
        batch_norm: the name of a BatchNorm layer that cannot train on a single sample; None if there is none.
        constrained: the trainable parameters that the forward pass has written to in place.
        replaced: the trainable parameters whose storage the forward pass has replaced, as `weight.data = ...` does.
        cleared: the trainable parameters whose `grad` the forward pass has replaced, as `zero_grad` does.
        hooked: the trainable parameters that have a hook on their gradient.
        strided: the trainable parameters that are not contiguous, such as those in `torch.channels_last`.
        sync_batch_norms: the names of the `SyncBatchNorm` layers in train mode.
        embeddings: see `embeddings_of`.
        sparse: the trainable parameters whose gradient is sparse by rows, and the unused embeddings with `sparse=True`.
        densified: the embeddings with `sparse=True` whose gradient is dense, as when an output layer is tied to them.
        differentiates: whether the forward pass or the loss computes derivatives.
        revisited: the parameters that get several gradients in a pass, as shared ones do in reentrant checkpoints.
        statistics: the buffers that can be pooled, such as BatchNorm's; see `StatisticNames`.
        changed_buffers: the floating-point buffers and frozen parameters that the pass has changed.
        idle_buffers: the floating-point buffers of the `state_dict` that the pass has not changed.
    """

    shapes: Mapping[str, torch.Size] = field(default_factory=dict)
    unused: tuple[str, ...] = ()
    rewritten: tuple[str, ...] = ()
    is_random: bool = False
    batch_norm: str | None = None
    constrained: tuple[str, ...] = ()
    replaced: tuple[str, ...] = ()
    cleared: tuple[str, ...] = ()
    hooked: tuple[str, ...] = ()
    strided: tuple[str, ...] = ()
    sync_batch_norms: tuple[str, ...] = ()
    embeddings: tuple[str, ...] = ()
    sparse: tuple[str, ...] = ()
    densified: tuple[str, ...] = ()
    differentiates: bool = False
    revisited: tuple[str, ...] = ()
    statistics: Mapping[str, str] = field(default_factory=dict)
    changed_buffers: tuple[str, ...] = ()
    idle_buffers: tuple[str, ...] = ()

    def refuse_constraints(self, loser: str) -> None:
        """Refuse a forward pass that writes to a parameter. `loser` names the algorithm, which would lose the write."""
        if self.constrained:
            cause = f"the forward pass changes the parameter {self.constrained[0]}, which {loser} would lose"
            raise UserError(f"{cause}: use torch.nn.utils.parametrize, or algorithm=ddp")

    def refuse_revisited(self, parameters: Collection[str], wrapper: str) -> None:
        """Refuse a model in which one of these parameters gets several gradients in a pass, for a wrapper of torch."""
        for name in self.revisited:
            if name in parameters:
                cause = f"the parameter {name} is used in a reentrant checkpoint and once more"
                fix = "pass use_reentrant=False to checkpoint, or use algorithm=all_reduce"
                raise UserError(f"{cause}, so torch's {wrapper} cannot compute its gradient: {fix}")

    def drawing_from(self, stream: RandomStream) -> AbstractContextManager[None]:
        """Return `stream.active()`, or a block that costs nothing if the model draws no random numbers."""
        return stream.active() if self.is_random else nullcontext()


def find_traits(model: nn.Module, loss: Callable[[], torch.Tensor]) -> Traits:
    """Return the traits of a new model.

    Args:
        loss: computes the model's loss on `DRY_RUN_SAMPLES` samples.

    Raises:
        UserError: naming a parameter that cannot be trained.
    """
    parameters = _check_parameters(model)
    batch_norms = list[str]()

    def note_batch_norm(name: str, layer: nn.Module, inputs: tuple[torch.Tensor, ...]) -> None:
        if layer.training and inputs[0].numel() == DRY_RUN_SAMPLES * inputs[0].shape[1]:  # one value per channel
            batch_norms.append(name)

    # Set up the watchers, and then run the forward pass under them.
    for name, module in model.named_modules():
        if isinstance(module, _BatchNorm):
            module.register_forward_pre_hook(partial(note_batch_norm, name))
    has_values = not any(isinstance(parameter, FakeTensor) for parameter in parameters.values())
    generators = GeneratorStates.now()
    buffers = ChangedBuffers(model, frozen_too=has_values)
    writes = ParameterWrites(parameters)
    placeholders = {}  # gradients that show whether the forward pass clears them
    for name, parameter in parameters.items():
        parameter.grad = placeholders[name] = _make_placeholder_gradient(parameter)
    frozen = {name: parameter for name, parameter in model.named_parameters() if name not in parameters}
    frozen = {name: parameter for name, parameter in frozen.items() if parameter.layout == torch.strided}
    frozen_writes = ParameterWrites(frozen)
    differentiation = Differentiation()
    with torch.enable_grad(), eager(), differentiation, writes, frozen_writes if frozen else nullcontext():
        loss_value = loss()
    cleared = tuple(name for name, parameter in parameters.items() if parameter.grad is not placeholders.pop(name))

    # The backward pass shows which parameters get gradients, how many, and of which layout.
    sparse_tables = _find_sparse_tables(model)
    is_sparse = dict.fromkeys(sparse_tables, True)  # a table that gets no gradient still counts as sparse
    with eager(), _record_layouts(parameters, is_sparse) as visits:  # checkpointing runs the forward pass again
        sampled_gradients = backward_without_memory(model, [loss_value])
    changed = {*buffers.copies(), *frozen_writes.written, *frozen_writes.replaced(frozen)}  # buffers and frozen weights
    untrained = [*model.named_buffers(), *frozen.items()]
    saved_buffers = _list_saved_buffers(model)
    sync_layers = {name: module for name, module in model.named_modules() if isinstance(module, nn.SyncBatchNorm)}
    return Traits(
        shapes={name: parameter.shape for name, parameter in parameters.items()},
        unused=tuple(name for name in parameters if name not in sampled_gradients),
        rewritten=tuple(name for name, _ in model.named_parameters() if name in changed),
        is_random=generators.have_advanced(),
        batch_norm=next(iter(batch_norms), None),
        constrained=tuple(sorted(writes.written)),
        replaced=writes.replaced(trainable(model)),
        cleared=cleared,
        hooked=tuple(name for name, parameter in parameters.items() if _has_hook(parameter)),
        strided=tuple(name for name, parameter in parameters.items() if not parameter.is_contiguous()),
        sync_batch_norms=tuple(name for name, layer in sync_layers.items() if layer.training),
        embeddings=embeddings_of(model),
        sparse=tuple(name for name in parameters if is_sparse.get(name)),
        densified=tuple(name for name in sparse_tables if not is_sparse[name]),
        differentiates=differentiation.was_seen,
        revisited=tuple(name for name in parameters if visits[name] > 1),
        statistics=find_statistics(model),
        changed_buffers=tuple(name for name, tensor in untrained if name in changed and tensor.is_floating_point()),
        idle_buffers=tuple(name for name in saved_buffers if name not in changed),
    )


def _list_saved_buffers(model: nn.Module) -> list[str]:
    """Return the names of the floating-point buffers that are persistent. The others are usually caches."""
    names = []
    for path, module in model.named_modules():
        caches = getattr(module, "_non_persistent_buffers_set", ())  # TorchScript has no such set
        for name, buffer in module.named_buffers(path, recurse=False):
            if buffer.is_floating_point() and name.rpartition(".")[2] not in caches:
                names.append(name)
    return names


@contextmanager
def _record_layouts(parameters: Mapping[str, nn.Parameter], is_sparse: dict[str, bool]) -> Iterator[Counter[str]]:
    """Note in `is_sparse` whether each gradient of the block is sparse by rows. Yield the gradients' count by name."""
    visits = Counter[str]()

    def note_layout(name: str, gradient: torch.Tensor | None) -> None:
        visits[name] += 1
        if gradient is not None:
            is_sparse[name] = gradient.is_sparse and gradient.sparse_dim() == 1

    with ExitStack() as hooks:
        for name, parameter in parameters.items():
            if parameter.requires_grad:  # the forward pass may have frozen it
                hooks.enter_context(parameter.register_hook(partial(note_layout, name)))
        yield visits


def _find_sparse_tables(model: nn.Module) -> tuple[str, ...]:
    """Return the names of the trainable weights of embeddings with `sparse=True`."""
    tables = [module for module in model.modules() if isinstance(module, nn.Embedding | nn.EmbeddingBag)]
    weights = {table._parameters.get("weight") for table in tables if table.sparse}
    return tuple(name for name, parameter in trainable(model).items() if parameter in weights)


def _make_placeholder_gradient(parameter: nn.Parameter) -> torch.Tensor:
    """Return a placeholder gradient that takes no memory. CPU pages take none until they are written to."""
    return torch.empty_like(parameter) if parameter.is_cpu else parameter.new_zeros(()).expand(parameter.shape)


def _has_hook(parameter: nn.Parameter) -> bool:
    return bool(parameter._backward_hooks or parameter._post_accumulate_grad_hooks)


def embeddings_of(model: nn.Module) -> tuple[str, ...]:
    """Return the names of the embeddings' parameters, and of the last linear layer's if it is a vocabulary head."""
    tables = [module for module in model.modules() if isinstance(module, nn.Embedding | nn.EmbeddingBag)]
    linears = [module for module in model.modules() if isinstance(module, nn.Linear)]
    vocabulary_sizes = {table.num_embeddings for table in tables}
    heads = [linears[-1]] if linears and linears[-1].out_features in vocabulary_sizes else []
    weights = {parameter for layer in (*tables, *heads) for parameter in layer.parameters()}
    return tuple(name for name, parameter in trainable(model).items() if parameter in weights)


def _check_parameters(model: nn.Module) -> dict[str, nn.Parameter]:
    """Return the trainable parameters, and refuse those that do not fit into one flat vector."""
    if not isinstance(model, nn.Module):
        raise UserError(f"the problem's build_model returned {type(model).__name__}: return a torch.nn.Module")
    parameters = trainable(model)
    if not parameters:
        raise UserError("the model has no parameter with requires_grad=True: unfreeze those that are to be trained")
    first_name = next(iter(parameters))
    for name, parameter in parameters.items():
        if is_lazy(parameter):
            raise UserError(f"the parameter {name} has no shape yet: call the model once where it is built")
        if parameter.dtype != parameters[first_name].dtype:
            dtypes = f"the parameter {name} is {parameter.dtype}, and {first_name} is {parameters[first_name].dtype}"
            fix = "give trainable parameters one dtype; for mixed precision set algorithm.autocast"
            raise UserError(f"{dtypes}: {fix}")
    return parameters
