"""Let the package triton find the simulated GPU, and interpret its kernels instead of compiling them."""

from collections.abc import Callable, Sequence
from functools import partial
from types import MethodType, ModuleType
from typing import Any

import torch

from hardware.launcher.simulated.cuda.metering import ChargingMode
from hardware.launcher.simulated.cuda.refusals import refused
from hardware.launcher.simulated.timing.notes import note
from harness.environment.after_import import after_import
from harness.environment.patching import patch
lazy from hardware.launcher.simulated.cuda.triton_kernels import grid  # triton is optional

_VERSIONS = ("3.7", "3.8", "3.9")  # the versions of triton whose interpreters were tried
_SHARED_KIB = {(7, 0): 96, (7, 5): 64, (8, 0): 163, (9, 0): 227, (10, 0): 227}  # a block's, by capability; others: 99
_CLEARED_BYTES = 2**28  # what `do_bench` writes before each call, to clear the cache


def install(costs: ChargingMode) -> None:
    """Change triton, permanently, as soon as it is imported."""
    after_import("triton", partial(_patch_triton, costs))


def _patch_triton(costs: ChargingMode, triton: Any) -> None:
    if not hasattr(triton, "JITFunction"):  # it is not the package, but a `triton.py` of the script's own
        return

    def run(
        kernel: Any, *arguments: object, grid: tuple[int, ...] | Callable, warmup: bool, **kwargs: object
    ) -> _Compiled:
        if not warmup:  # a warm-up would only compile the kernel
            _import_grid(triton).launch(costs, kernel, grid, arguments, kwargs)
        return _Compiled()

    def bind(function: Any, owner: object, kind: type | None = None) -> Any:
        """Bind a Triton function that is a tensor's method, as Python would, so that `x.sum()` calls `sum(x)`."""
        return MethodType(function, owner) if isinstance(owner, triton.language.core.base_value) else function

    def replace_in(kernel_class: Any) -> None:
        patch(kernel_class, "run", run)  # `kernel[grid](...)` calls `run`; one kernel calls another by `__call__`
        patch(kernel_class, "__get__", bind, may_be_missing=True)  # triton's classes have no `__get__` of their own
        patch(kernel_class, "__call__", lambda kernel, *args, **kwargs: _import_grid(triton).call(kernel, args, kwargs))

    replace_in(triton.JITFunction)
    after_import("triton.runtime.interpreter", lambda module: replace_in(module.InterpretedFunction))
    after_import("triton.backends.nvidia.driver", _replace_driver)
    tuner = triton.runtime.Autotuner
    patch(tuner, "_bench", _report_equal_times, may_be_missing=True)
    patch(tuner, "check_disk_cache", lambda tuner, key, configs, bench: bench(), may_be_missing=True)  # use no cache
    patch(triton.testing, "do_bench", partial(_bench, costs, triton.testing._summarize_statistics))


def _import_grid(triton: ModuleType) -> Any:
    if not triton.__version__.startswith(tuple(f"{version}." for version in _VERSIONS)):
        refused(f"a kernel of triton {triton.__version__}", f"install triton {' or '.join(_VERSIONS)}")()
    return grid


class _Compiled:
    """Stands in for the compiled kernel that a launch of Triton returns."""

    def __getattr__(self, name: str) -> Any:
        refused(f"the attribute {name} of a compiled Triton kernel", "launch it as kernel[grid](...)")()


class _Device:
    """Stands for triton's `CudaUtils`, which needs NVIDIA's driver."""

    def get_device_properties(self, device: int) -> dict[str, int]:
        properties = torch.cuda.get_device_properties(device)
        shared_bytes = 1024 * _SHARED_KIB.get((properties.major, properties.minor), 99)
        constants = {"max_num_regs": 2**16, "warpSize": 32}
        return {"multiprocessor_count": properties.multi_processor_count, "max_shared_mem": shared_bytes, **constants}


def _replace_driver(module: Any) -> None:
    patch(module, "CudaUtils", _Device, may_be_missing=True)
    patch(module.CudaDriver, "is_active", staticmethod(lambda: True))


def _report_equal_times(*arguments: Any, **kwargs: Any) -> list[float]:
    note("triton.autotune measured nothing, and took the first configuration that it had not pruned")
    return [0.0] * 3  # the autotuner expects three quantiles


def _bench(
    costs: ChargingMode, summary: Callable, fn: Callable[[], object], warmup: float = 25, rep: float = 100,
    grad_to_none: Sequence[torch.Tensor] | None = None, quantiles: Sequence[float] | None = None,
    return_mode: str = "mean",
) -> float | list[float]:  # fmt: skip
    """Replace `do_bench`: return the virtual milliseconds of `fn`'s second call. More calls would take the same."""
    start = torch.cuda.Event(enable_timing=True)
    end = torch.cuda.Event(enable_timing=True)
    fn()
    for tensor in grad_to_none or ():
        tensor.grad = None
    # `do_bench` first clears the GPU's cache. Meanwhile the host issues the kernels of `fn`, which hides their launch.
    costs.launch(_CLEARED_BYTES / costs.roofline.memory_bytes_per_s, ())
    start.record()
    fn()
    end.record()
    torch.cuda.synchronize()
    return summary([start.elapsed_time(end)], quantiles, return_mode)
