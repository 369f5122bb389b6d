"""Redirects torch's device-agnostic stream calls, such as `torch.cpu.Stream`, to simulated devices.

Torch gives a CPU streams that do nothing, so that programs such as FSDP2's `fully_shard` need not distinguish devices.
Here the calls of a thread whose rank has a device with streams go to that device; other threads' calls are unchanged.
The same holds for `torch.Event`, and for `synchronize` and `current_stream` of `torch.accelerator`.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, NoReturn

import torch

from hardware.simulated.costs import optimizers
from hardware.simulated.devices.streams import StreamCalls, StreamEvent
from hardware.simulated.torch_tools.replaced import replaced
from harness.environment.patching import patch
from harness.errors import UserError

# The replacements for names in `torch.cpu`. Each gets the simulated device first, and then the caller's arguments.
_CPU: dict[str, Callable[..., Any]] = {
    "Stream": lambda device, /, *_, **__: device.new_stream(),
    "Event": lambda device, /, *_, **__: StreamEvent(device),
    "StreamContext": lambda device, /, stream: device.stream(stream),
    "current_stream": lambda device, /, *_, **__: device.current_stream(),
    "stream": lambda device, /, stream: device.stream(stream),
    "synchronize": lambda device, /, *_, **__: device.synchronize(),
}
_ACCELERATOR = {name: _CPU[name] for name in ("current_stream", "synchronize")}
# With these, `isinstance(x, torch.cpu.Stream)` accepts simulated streams.
_CLASSES = {"Stream": StreamCalls, "Event": StreamEvent}
_READS = ("tolist", "numpy")  # these read a tensor's values, and so must wait for the device, but call no operator


def _refuse_stream(*arguments: Any, **options: Any) -> NoReturn:
    raise UserError("torch.Stream cannot be simulated: use torch.cpu.Stream() and `with torch.cpu.stream(it):`")


@contextmanager
def simulated(device_of_thread: Callable[[], Any]) -> Iterator[None]:
    """Redirect the calls to the calling thread's device until the context ends."""

    def has_streams() -> bool:
        return getattr(device_of_thread(), "streams", False)

    def bind_to_device(functions: dict[str, Callable[..., Any]]) -> dict[str, Callable[..., Any]]:
        return {name: partial(call_on_device, function) for name, function in functions.items()}

    def call_on_device(function: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
        return function(device_of_thread(), *arguments, **options)

    def wrap_read(read: Callable[..., Any]) -> Callable[..., Any]:
        def method(tensor: torch.Tensor, *arguments: Any, **options: Any) -> Any:
            if has_streams():
                device_of_thread().read()
            return read(tensor, *arguments, **options)

        return method

    top_level = bind_to_device({"Event": _CPU["Event"], "Stream": _refuse_stream})
    with (
        replaced(torch.cpu, bind_to_device(_CPU), applies=has_streams, classes=_CLASSES),
        replaced(torch.accelerator, bind_to_device(_ACCELERATOR), applies=has_streams),
        replaced(torch, top_level, applies=has_streams, classes={"Event": StreamEvent}),
        optimizers.for_each(lambda: device_of_thread() is not None, has_streams),
        ExitStack() as patches,
    ):
        for name in _READS:
            patches.enter_context(patch(torch.Tensor, name, wrap_read(getattr(torch.Tensor, name))))
        yield
