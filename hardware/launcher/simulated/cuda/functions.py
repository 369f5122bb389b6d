"""Implements the low-level functions that `torch.cuda` calls, most of which a CUDA build has in `torch._C`.

Torch's own Python code then checks arguments and initialises lazily, under whichever name a script has imported it.
"""

from collections.abc import Callable
from itertools import count
from operator import attrgetter
from types import SimpleNamespace
from typing import Any

import torch

from hardware.launcher.simulated.cuda.allocator import memory
from hardware.launcher.simulated.cuda.driver import VISIBLE, Driver
from hardware.launcher.simulated.cuda.refusals import Refused, refused
from hardware.launcher.simulated.cuda.streams import streams
from harness.environment.patching import patch

__all__ = ["Functions", "Refused", "devices", "install", "memory", "random_numbers", "refused", "streams"]

Functions = dict[str, Any]  # by their path in torch, such as "_C._cuda_init"
_ORIGINALS = {name: getattr(torch.cuda, name) for name in ("is_available", "device_count", "set_device", "_lazy_init")}


def install(functions: Functions) -> None:
    """Put functions into torch, permanently.

    Private names may be missing: a CPU build lacks most of them, and scripts that use no GPU need none.
    """
    for path, function in functions.items():
        module, _, name = path.rpartition(".")
        owner = attrgetter(module)(torch) if module else torch
        patch(owner, name, function, may_be_missing=name.startswith("_"))


class Properties(SimpleNamespace):
    """The properties of a GPU; those that the hardware's file does not give are refused."""

    def __getattr__(self, name: str) -> Any:
        refused(f"the property {name}", f"it has {', '.join(vars(self))}")()


def devices(driver: Driver, load: Callable[[], None]) -> Functions:  # noqa: C901 - a table of independent functions
    """Return the functions about devices, which find none until the driver is loaded.

    Args:
        load: loads the driver; it is called when the process begins to use a GPU.
    """

    def count_devices() -> int:
        if not driver.is_loaded:
            return 0
        driver.start()
        return len(driver.visible())

    def initialise() -> None:
        load()
        if not count_devices():
            raise RuntimeError(
                f"No CUDA GPUs are available: {VISIBLE} names none of the simulated host's, which has one for each of "
                f"its {driver.num_gpus} ranks, numbered from 0"
            )

    def set_device(device: int) -> None:
        torch.cuda.init()
        if device >= (num_devices := len(driver.visible())):
            reason = f"cuda:{device}, and this rank sees {num_devices}"
            raise torch.AcceleratorError(f"CUDA error: invalid device ordinal ({reason})")
        driver.native.twinclock_set_device(device)

    def exchange_device(device: int) -> int:
        """Switch to a device, and return the previous one. A negative number, as in torch, switches nothing."""
        if device < 0:
            return -1
        if (before := torch.cuda.current_device()) != device:  # `set_device` would count as the script's use of a GPU
            set_device(device)
        return before

    def get_properties(device: int) -> Properties:
        return Properties(
            name=driver.gpu.name,
            uuid=driver.uuid(driver.visible()[device]),
            major=driver.capability[0],
            minor=driver.capability[1],
            total_memory=driver.memory_bytes,
            multi_processor_count=driver.gpu.num_multiprocessors,
            warp_size=32,
            is_integrated=0,
            is_multi_gpu_board=0,
            gcnArchName="",
        )

    return {
        **{f"cuda.{name}": function for name, function in _ORIGINALS.items()},  # ../patches.py has replaced these
        "cuda._initialized": False,
        "cuda._cached_device_count": None,
        "cuda._is_in_bad_fork": lambda: driver.is_loaded and driver.flag("is_forked").value,
        "cuda._device_count_nvml": lambda: len(driver.visible()) if driver.is_loaded else 0,
        "cuda._get_device_properties": get_properties,
        "cuda._exchange_device": exchange_device,
        "cuda._maybe_exchange_device": exchange_device,
        "cuda.nvtx._nvtx": _make_nvtx(),
        "_C._cuda_init": initialise,
        "_C._cuda_getDeviceCount": count_devices,
        "_C._cuda_getDevice": lambda: driver.native.twinclock_device(),
        "_C._cuda_setDevice": set_device,
        "_C._cuda_getCurrentRawStream": lambda device: torch.cuda.current_stream(device).cuda_stream,
        "_C._cuda_getArchFlags": lambda: "sm_{}{}".format(*driver.capability),
        "_C._cuda_canDeviceAccessPeer": lambda device, peer: device != peer,
    }


def random_numbers(driver: Driver, seed: int) -> Functions:
    """Return the functions that create each GPU's generator when CUDA is initialised. Earlier seeds are dropped.

    Args:
        seed: seeds the generators that the script does not seed; a real process would take a random seed.
    """

    def make_generators() -> None:
        generators = tuple(torch.Generator(torch.device("cuda", device)) for device in range(len(driver.visible())))
        for device, generator in enumerate(generators):
            driver.native.twinclock_adopt(generator.manual_seed((seed + device) % 2**64)._cdata)  # type: ignore[attr-defined]
        patch(torch.cuda, "default_generators", generators)

    return {
        "cuda._queued_calls": [(make_generators, [])],  # torch calls these when it initialises CUDA
        "cuda._lazy_seed_tracker": type(torch.cuda._lazy_seed_tracker)(),  # a new tracker has no earlier seeds
    }


def _make_nvtx() -> SimpleNamespace:
    """Return stand-ins for NVTX's functions. As without Nsight they record nothing, and only number the ranges."""
    numbers = count(1)
    no_ops = dict.fromkeys(("rangePushA", "rangePop", "rangeEnd", "markA"), lambda *_: 0)
    return SimpleNamespace(rangeStartA=lambda _: next(numbers), **no_ops)
