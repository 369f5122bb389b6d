"""A model whose parameters are on the device "meta", together with their initial values."""

import copy
import gc
import os
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any

import torch
from torch import nn
from torch.nn.parameter import is_lazy
from torch.utils.serialization import config

from harness.environment.torch_private import _disable_current_modes, _swap_tensor_impl
from harness.state.deferred.memory import View
from harness.state.deferred.recording import Recording, is_plain

_NO_THREADS = "HF_DEACTIVATE_ASYNC_LOAD"  # without it transformers loads weights in threads, which are not recorded


class OnMeta:
    """A new model whose parameters are on "meta", with their ties. Its buffers and other tensors have their values.

    Args:
        recording: the recording in which the model was built; None if it was built with values.
        is_reused: whether other code refers to the model's parameters. Its modules are then copied.
    """

    def __init__(self, model: nn.Module, recording: Recording | None, is_reused: bool = False) -> None:
        movable = [weight for weight in model.parameters() if is_plain(weight)]  # these move to "meta"
        values: dict[int, View | torch.Tensor] = {}  # by a parameter's id: its recorded history, or else its data
        for weight in movable:
            view = recording.view_of(weight) if recording else None
            values[id(weight)] = view or weight.data
        parameters = model.named_parameters(remove_duplicate=False)
        self._values = {name: values.get(id(weight), weight) for name, weight in parameters}
        if is_reused:  # `deepcopy` takes these new parameters from its memo, and so does not copy their values
            aliases = {id(weight): nn.Parameter(weight.data, weight.requires_grad) for weight in movable}
            model = copy.deepcopy(model, memo=aliases)
        self.model = model
        replace_parameters_(model, lambda name, weight: _allocate_like(weight, "meta") if is_plain(weight) else None)

    def initial(self, name: str, offsets: Sequence[int] = (), shape: Sequence[int] = ()) -> torch.Tensor:
        """Return a parameter's initial values on the CPU, or only the slice with these offsets and this shape."""
        whole = self._values[name]
        with _disable_current_modes(), torch.no_grad(), torch.autocast("cpu", enabled=False), torch.device("cpu"):
            if isinstance(whole, View):
                return (whole.box(offsets, shape) if offsets else whole).value(recent={})  # replays the recorded writes
            for dim, (first, size) in enumerate(zip(offsets, shape, strict=True)):
                whole = whole.narrow(dim, first, size)
            return whole.clone()

    def move_others_(self, device: torch.device, attributes_too: bool = False) -> None:
        """Move the model's tensors to a device, except the parameters on "meta".

        Args:
            attributes_too: whether to move the tensors and devices that modules keep as plain attributes.
        """
        # Maps an id to the old tensor and the moved one. The old tensor is kept, so that its id is not reused.
        moved: dict[int, tuple[torch.Tensor, torch.Tensor]] = {}

        def move_to_device(value: Any) -> Any:
            if isinstance(value, torch.device) and value.type == "cpu":
                return device
            if type(value) is not torch.Tensor or not value.is_cpu:
                return value
            if id(value) not in moved:
                moved[id(value)] = value, value.to(device)
            return moved[id(value)][1]

        if device.type != "cpu":
            for module in self.model.modules():
                tables = (module._buffers, vars(module)) if attributes_too else (module._buffers,)
                for table in tables:
                    for name, value in list(table.items()):
                        table[name] = move_to_device(value)
        replace_parameters_(self.model, lambda name, weight: None if weight.is_meta else weight.data.to(device))


@contextmanager
def recorded(min_bytes: int) -> Iterator[Recording]:
    """Yield a `Recording`. Its hollow tensors, which have no values yet, are computed if they outlive the block."""
    recording = Recording(min_bytes)
    with _disable_current_modes(), ExitStack() as undo:
        if _NO_THREADS not in os.environ:
            os.environ[_NO_THREADS] = "1"
            undo.callback(os.environ.pop, _NO_THREADS, None)
        try:
            with config.patch({"load.mmap": True}):  # type: ignore[attr-defined]
                yield recording
        except BaseException as error:
            traceback.clear_frames(error.__traceback__)  # the frames would keep hollow tensors in use
            raise
        finally:
            # Free unreachable hollow tensors, so that they are not computed. Below 64 MB, computing them is faster.
            if recording.hollow_bytes >= 2**26:
                gc.collect()
            recording.settle_all()


def deferred(build: Callable[[], nn.Module], min_bytes: int) -> OnMeta:
    """Return the model that a function builds on the CPU, without computing tensors of at least this size."""
    with recorded(min_bytes) as recording:
        with recording.active():
            model = build()
        return OnMeta(model, recording)


def replace_parameters_(model: nn.Module, new: Callable[[str, nn.Parameter], torch.Tensor | None]) -> None:
    """Replace each parameter's data by `new(name, parameter)`, on any device, unless that is None.

    The parameter stays the same object, so that ties, hooks and lists of parameters keep working.
    """
    slots = [(module, key, parameter) for module in model.modules() for key, parameter in module._parameters.items()]
    for name, parameter in list(model.named_parameters()):
        if (tensor := new(name, parameter)) is not None:
            replace_(parameter, tensor)
    for module, key, original in slots:
        if isinstance(module, torch.jit.ScriptModule):  # a script module still refers to the tensor's old contents
            module._parameters[key] = original


def replace_(parameter: nn.Parameter, tensor: torch.Tensor) -> None:
    """Do what `parameter.data = tensor` does, also between "meta" and another device."""
    swap_(parameter, torch.Tensor._make_subclass(torch.Tensor, tensor, parameter.requires_grad))


def swap_(parameter: nn.Parameter, other: torch.Tensor) -> None:
    """Swap the contents of two tensor objects. `parameter` keeps its hooks."""
    hooks = parameter._backward_hooks, parameter._post_accumulate_grad_hooks
    _swap_tensor_impl(parameter, other)
    for name, table in zip(("_backward_hooks", "_post_accumulate_grad_hooks"), hooks, strict=True):
        if table:
            setattr(parameter, name, table)  # setting the attribute registers the hooks again


def bytes_of(parameter: torch.Tensor) -> int:
    """Return the size of a parameter; 0 if it is sparse or has no shape yet."""
    return 0 if is_lazy(parameter) or parameter.layout != torch.strided else parameter.nbytes


def _allocate_like(tensor: torch.Tensor, device: str) -> torch.Tensor:
    return torch.empty_strided(tensor.shape, tensor.stride(), dtype=tensor.dtype, device=device)
