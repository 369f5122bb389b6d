"""The trainable parameters of a model, and where each of them lies in the flat vector that algorithms send."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

import torch
from torch import nn

from harness.errors import WorkerFailed


class Slot(NamedTuple):
    """The elements start .. stop - 1 of a flat vector, which hold a parameter or a shard of it.

    Args:
        name: the parameter's name in the unsharded model.
        shape: the parameter's shape in the unsharded model.
    """

    name: str
    shape: torch.Size
    start: int
    stop: int

    def view(self, vector: torch.Tensor) -> torch.Tensor:
        """Return a view of these elements: in the parameter's shape if they are the whole parameter, else flat."""
        elements = vector[self.start : self.stop]
        return elements.view(self.shape) if len(elements) == self.shape.numel() else elements


def trainable(model: nn.Module) -> dict[str, nn.Parameter]:
    """Return the parameters that require a gradient, by name. A tied parameter appears once, under its first name."""
    return {name: parameter for name, parameter in model.named_parameters() if parameter.requires_grad}


@contextmanager
def unfrozen(parameters: Iterable[torch.Tensor]) -> Iterator[None]:
    """Let parameters take hooks and gradients in a block, even if the model has frozen them during the run."""
    frozen = [parameter for parameter in parameters if not parameter.requires_grad]
    for parameter in frozen:
        parameter.requires_grad_(True)
    try:
        yield
    finally:
        for parameter in frozen:
            parameter.requires_grad_(False)


def flat_parameters(model: nn.Module) -> torch.Tensor:
    """Return a detached copy of a model's trainable parameters as one vector, shape (parameters,)."""
    parameters = [parameter.detach().reshape(-1) for parameter in trainable(model).values()]
    return torch.cat(parameters) if parameters else next(model.parameters(), torch.empty(0)).new_empty(0)


def layout_of(model: nn.Module, length: int | None = None) -> list[Slot]:
    """Return the slot of each trainable parameter in `flat_parameters(model)`.

    Args:
        length: the length of the vector. If it equals the length of `parameters_to_vector(model.parameters())`, the
            slots refer to that vector, which also has the frozen parameters.
    """
    has_frozen = length == sum(parameter.numel() for parameter in model.parameters())
    layout = []
    start = 0
    for name, parameter in model.named_parameters():
        if parameter.requires_grad:
            layout.append(Slot(name, parameter.shape, start, start + parameter.numel()))
        if parameter.requires_grad or has_frozen:
            start += parameter.numel()
    return layout


def layout_of_shard(layout: Sequence[Slot], start: int, stop: int) -> list[Slot]:
    """Return the layout of `vector[start:stop]`, given the layout of the whole vector."""
    inside = [slot for slot in layout if slot.start < stop and start < slot.stop]
    return [slot._replace(start=max(slot.start, start) - start, stop=min(slot.stop, stop) - start) for slot in inside]


def whole_parameter_shards(layout: Sequence[Slot], num_shards: int) -> list[slice]:
    """Cut a vector into shards of about equal length without cutting a parameter. Some shards may be empty."""
    ends = [0, *(slot.stop for slot in layout)]
    cuts = [min(ends, key=lambda end: abs(end - ends[-1] * shard / num_shards)) for shard in range(num_shards + 1)]
    return [slice(*cuts[shard : shard + 2]) for shard in range(num_shards)]


def load_parameters_(model: nn.Module, vector: torch.Tensor) -> None:
    """Make the trainable parameters of a model views into a flat vector.

    Raises:
        WorkerFailed: if the vector is too short.
    """
    layout = layout_of(model, len(vector))
    if layout and len(vector) < layout[-1].stop:
        sizes = f"{len(vector):,} elements, and the model has {layout[-1].stop:,} trainable ones"
        raise WorkerFailed(f"worker.observe was given {sizes}: give it the model, or the weights of flatten_(model)")
    for slot, parameter in zip(layout, trainable(model).values(), strict=True):
        parameter.data = slot.view(vector)
