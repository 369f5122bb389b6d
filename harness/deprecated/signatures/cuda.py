"""The functions that stood for those of `torch.cuda` before each process had a simulated driver."""

import ctypes
from types import SimpleNamespace
from typing import Any

import torch

from hardware.launcher.simulated.cuda import kernels
from hardware.launcher.simulated.cuda.driver import Stat, Usage
from hardware.launcher.simulated.cuda.library import library
from harness.deprecated.old_calls import only_if

Functions = dict[str, Any]


def register() -> None:
    """Register the kernels for CUDA's dispatch key."""
    kernels.register(library())


def _find_allocated(native: ctypes.CDLL) -> Stat:
    return Usage.from_address(native.twinclock_usage(native.twinclock_device())).all.allocated_bytes


def devices(native: ctypes.CDLL, gpu: Any, memory_bytes: int, num_devices: int) -> Functions:
    """Return the functions about devices; a host has one for each of its ranks.

    Args:
        memory_bytes: memory of each device.
    """

    def current_device() -> int:
        native.twinclock_set_device(native.twinclock_device())  # a real one has a context from now on
        return native.twinclock_device()

    def exchange_device(device: int) -> int:
        before = native.twinclock_device()
        if device >= 0:
            native.twinclock_set_device(device)
        return before

    def set_device(device: Any) -> None:
        index = device if isinstance(device, int) else torch.device(device).index
        if index is not None and index >= num_devices:
            raise RuntimeError(f"CUDA error: invalid device ordinal (cuda:{index}, and the host has {num_devices})")
        exchange_device(-1 if index is None else index)

    def properties(device: Any = None) -> SimpleNamespace:
        current_device()
        major, minor = capability()
        return SimpleNamespace(
            name=gpu.name,
            major=major,
            minor=minor,
            total_memory=memory_bytes,
            multi_processor_count=gpu.num_multiprocessors,
            warp_size=32,
            is_integrated=0,
            is_multi_gpu_board=0,
            gcnArchName="",
        )

    def capability(device: Any = None) -> tuple[int, int]:
        return divmod(round(10 * gpu.capability), 10)

    def supports_bfloat16(including_emulation: bool = True) -> bool:
        return including_emulation or capability() >= (8, 0)

    return {
        "is_available": lambda: True,
        "device_count": lambda: num_devices,
        "is_initialized": lambda: ctypes.c_bool.in_dll(native, "twinclock_is_used").value,
        "init": lambda: None,
        "_lazy_init": lambda: None,
        "_lazy_call": lambda call, **_: None,
        "current_device": current_device,
        "set_device": set_device,
        "_exchange_device": exchange_device,
        "_maybe_exchange_device": exchange_device,
        "get_device_name": lambda device=None: properties().name,
        "get_device_properties": properties,
        "get_device_capability": capability,
        "get_arch_list": lambda: ["sm_{}{}".format(*capability())],
        "is_bf16_supported": supports_bfloat16,
        "is_tf32_supported": lambda: capability() >= (8, 0),
        "can_device_access_peer": lambda device, peer: True,
        "ipc_collect": lambda: None,
    }


@only_if(lambda memory_bytes: not callable(memory_bytes))
def memory(native: ctypes.CDLL, memory_bytes: int) -> Functions:
    """Return the functions about the device's memory; what is allocated and what is reserved are the same."""

    def allocated(device: Any = None) -> int:
        return _find_allocated(native).current

    def peak(device: Any = None) -> int:
        return _find_allocated(native).peak

    def reset_peak(device: Any = None) -> None:
        _find_allocated(native).peak = allocated()

    def stats(device: Any = None) -> dict[str, int]:
        kinds = ("allocated_bytes", "active_bytes", "reserved_bytes")
        found = {f"{kind}.all.current": allocated() for kind in kinds}
        return found | {f"{kind}.all.peak": peak() for kind in kinds} | {"num_alloc_retries": 0, "num_ooms": 0}

    return {
        "memory_allocated": allocated,
        "max_memory_allocated": peak,
        "memory_reserved": allocated,
        "max_memory_reserved": peak,
        "reset_peak_memory_stats": reset_peak,
        "reset_max_memory_allocated": reset_peak,
        "reset_accumulated_memory_stats": lambda device=None: None,
        "memory_stats": stats,
        "memory_summary": lambda device=None, abbreviated=False: f"{allocated()} bytes allocated, at most {peak()}",
        "mem_get_info": lambda device=None: (memory_bytes - allocated(), memory_bytes),
        "empty_cache": lambda: None,
    }


def random_numbers(num_devices: int) -> Functions:
    """Return the functions about random numbers: those of GPUs are the CPU's, which `torch.manual_seed` seeds."""

    def set_all(states: Any) -> None:
        torch.set_rng_state(states[0])

    return {
        **dict.fromkeys(("manual_seed", "manual_seed_all"), lambda seed: None),
        **dict.fromkeys(("seed", "seed_all"), lambda: None),
        "initial_seed": torch.initial_seed,
        "get_rng_state": lambda device=None: torch.get_rng_state(),
        "set_rng_state": lambda state, device=None: torch.set_rng_state(state),
        "get_rng_state_all": lambda: [torch.get_rng_state()] * num_devices,
        "set_rng_state_all": set_all,
    }
