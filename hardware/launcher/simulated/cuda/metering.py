"""Times the operators of a script that has tensors both on a GPU and on the CPU.

An operator on `cuda` takes its launch on the host, and then its kernel on the current stream. One on `cpu` takes the
time of one core of the host, and one on `meta` only its launch. A copy between host and GPU takes the time of the link,
concurrently with kernels and with copies in the other direction.
"""

import warnings
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Protocol, cast

import torch

from hardware.launcher.simulated.cuda.allocator import FusedMemory
from hardware.launcher.simulated.cuda.kernels import flash_time, flex
from hardware.launcher.simulated.fake import block_masks
from hardware.launcher.simulated.ranks.device import RankAccelerator
from hardware.launcher.simulated.timing.compiling import Regions
from hardware.launcher.simulated.timing.notes import note
from hardware.simulated.costs.compute import Roofline
from hardware.simulated.costs.gpu.fusion import is_fusible
from hardware.simulated.costs.gpu.properties import Gpu
from hardware.simulated.costs.gpu_meter import GpuMeter
from hardware.simulated.torch_tools.operators import wraps_others
from harness.environment.dispatch_mode import DispatchMode
from harness.environment.torch_private import HigherOrderOperator

_aten = torch.ops.aten
_COPY = _aten.copy_.default
_CONVERT = _aten._to_copy.default
_LIFT = _aten.lift_fresh.default
_FLASH = {  # each operator of flex_attention -> the operator of flash attention as which it is priced
    flex.FORWARD: _aten._scaled_dot_product_flash_attention.default,
    flex.BACKWARD: _aten._scaled_dot_product_flash_attention_backward.default,
}
_TORCHS = {"aten", "c10d", "_c10d_functional", "_dtensor", "fsdp", "prim", "profiler"}  # torch's own namespaces
_ONLY_CALLING = ("cond", "while_loop", "map_impl", "scan", "triton_kernel_wrapper_mutation")  # they only call others
_STAGED_BYTES = 2**16  # copies to the GPU up to this size do not block, even from pageable memory (CUDA's guide)


class Use(Protocol):
    """A flag whose `value` tells whether the script has used a GPU."""

    value: bool


class ChargingMode(DispatchMode):
    """Charges every operator to the GPU, to its host, or to the link between them.

    Until a rank uses a GPU, tensors of the CPU are timed as if they were on the accelerator, for CPU-only scripts.

    Args:
        roofline: the costs of the GPU.
        gpu: the rates of the host, and of the link between host and GPU.
        use: whether the rank has used a GPU, read at each operator.

    Attributes:
        meter: charges the operators of the GPU.
        regions: the functions that the script has compiled.
        memory: counts the memory that compiled functions write; None until the rank has GPUs.
        sync_debug_mode: 1 to warn when an operator makes the host wait, 2 to raise an error, as in `torch.cuda`.
        explain: converts the exception of an operator, which the CPU has computed, to the one that CUDA would raise.
    """

    supports_higher_order_operators = True

    def __init__(self, device: RankAccelerator, roofline: Roofline, gpu: Gpu, use: Use) -> None:
        super().__init__()
        self.use = use
        self.sync_debug_mode = 0
        self.explain: Callable[[Any, Exception], Exception] = lambda operator, error: error
        self._device = device
        self.roofline = roofline
        self._gpu = gpu
        self._launch_s = roofline.operator_overhead_s
        self._latency_s = roofline.kernel_latency_s
        self.meter = cast(GpuMeter, roofline.watch(device.charge, self.wait, _never, self._count_output))
        self.memory: FusedMemory | None = None
        self.regions = Regions(self.meter)
        self._on_host: Any = host(roofline, gpu).watch(self._compute_on_host, _skip_wait, _never)

    @property
    def unpriced(self) -> Counter[str]:
        """The calls of operators without a price of their own, by torch's name."""
        return self.meter.unpriced + self._on_host.unpriced

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:  # noqa: C901 - it runs for each operator
        """Run an operator and charge it. Those of the host, copies, attention and custom ones have their own paths."""
        if isinstance(func, HigherOrderOperator):
            return self._call_higher_order(func, args, kwargs or {})
        if self.regions.edges:  # a compiled function has been called
            self.regions.update()
        if self.use.value and not _is_on_gpu(args, kwargs):
            return self._on_host.__torch_dispatch__(func, types, args, kwargs)
        if types and any(map(wraps_others, types)):
            return NotImplemented  # a DTensor then calls operators on its parts
        try:
            if self.use.value and (func is _COPY or func is _CONVERT) and _crosses_link(func, args, kwargs or {}):
                return self._copy(func, args, kwargs or {})
            if func is _LIFT and args[0].is_cuda:  # torch.tensor has just copied it, outside of dispatch modes
                self._transfer(args[0].nbytes, to_host=False, is_pinned=False)
                self.wait()
            elif func in _FLASH:
                return self._call_flex_attention(func, args)
            elif func in flash_time.SECONDS:
                output = func(*args)
                self.launch(flash_time.SECONDS[func](self.roofline, args, output), args)
                return output
            elif self.use.value and not types and func.namespace not in _TORCHS:  # `types` lists tensor subclasses
                return self._call_custom(func, args, kwargs or {})
            elif self.meter.is_compiled and self.memory is not None and is_fusible(func):
                with self.memory.deferring():
                    return self.meter.__torch_dispatch__(func, types, args, kwargs)
            return self.meter.__torch_dispatch__(func, types, args, kwargs)
        except (IndexError, RuntimeError) as error:
            if self.use.value and (cuda_error := self.explain(func, error)) is not error:
                raise cuda_error from None
            raise

    def wait(self) -> None:
        """Let the host wait for the current stream, because it needs a value."""
        if self.sync_debug_mode == 2:
            raise RuntimeError("called a synchronizing CUDA operation")
        if self.sync_debug_mode == 1:
            warnings.warn("called a synchronizing CUDA operation", stacklevel=4)
        self._device.wait_for_stream()

    def launch(self, run_s: float, arguments: Iterable[Any]) -> None:
        """Charge a kernel that is not one of torch's, and that reads the tensors among these arguments from memory."""
        self.meter.end_kernel(*(argument for argument in arguments if isinstance(argument, torch.Tensor)))
        self._device.charge(self._launch_s, self._latency_s + run_s)

    def _count_output(self, output: Any) -> None:
        if self.memory is not None:
            self.memory.store(output)

    def _call_higher_order(self, func: Any, args: tuple, kwargs: dict) -> Any:
        """Call an operator that takes functions, such as `torch.cond`, and charge the operators that they call."""

        def wrap_with_costs(function: Callable) -> Callable:
            def call(*operands: Any, **options: Any) -> Any:
                with self:
                    return function(*operands, **options)

            return call

        if func.name() != "run_dtensor_rng_op":
            if func.name() not in _ONLY_CALLING:
                self.meter.unpriced[func.name()] += 1
            return func(*[wrap_with_costs(arg) if callable(arg) else arg for arg in args], **kwargs)
        # DTensor's operator for random numbers is carried out here, since modes below this one may not know it.
        shard_offset, whole_offset, operator, tensor, *others = args
        generator = torch.cuda.default_generators[tensor.device.index]
        offset = generator.get_offset()
        generator.set_offset(offset + shard_offset)
        try:
            return wrap_with_costs(operator)(tensor, *others, **kwargs)
        finally:
            generator.set_offset(offset + whole_offset)

    def _call_custom(self, func: Any, args: tuple, kwargs: dict) -> Any:
        """Charge an operator that a package has defined with `torch.library` for the operators that it calls."""
        issued_s = self._device.issued_s
        with self:
            output = func.redispatch(torch.DispatchKeySet(torch.DispatchKey.CUDA), *args, **kwargs)
        if self._device.issued_s == issued_s and not self.meter.is_fusing:  # it has called nothing with a price
            self.meter.unpriced[func.name()] += 1
        return output

    def _call_flex_attention(self, func: Any, args: tuple) -> Any:
        """Charge `flex_attention` as flash attention over the blocks that its mask leaves."""
        output = func(*args)
        query, key, value, _, blocks, call = args[:6]
        self.meter.end_kernel(query, key, value)
        flash_args: tuple = query, key, value
        if func is flex.BACKWARD:
            grad, grad_sums = args[6:8]  # below, they also stand in for the output and the log-sum-exp
            lengths = query.size(2), key.size(2)
            flash_args = grad, *flash_args, grad, grad_sums, None, None, *lengths, 0.0, False, None, None
        whole_s = self.roofline.operator_s(_FLASH[func], flash_args, {}, tuple(output[:3]))
        density = flex.density(key, blocks, call) or 1.0  # a mask of fake tensors lists no blocks
        if any(map(block_masks.is_made_up, blocks[::2])):  # `blocks` has counts and indices in turn
            note(
                f"flex_attention got a BlockMask without true values, and is timed for {density:.1%} of all blocks: "
                "make the mask with create_block_mask on the GPU, or from tensors that have values under --fake"
            )
        self._device.charge(self._launch_s, self._latency_s + density * (whole_s - self._latency_s))
        note("flex_attention is timed as torch.compile fuses it: as flash attention over the blocks of its mask")
        return output

    def _copy(self, func: Any, args: tuple, kwargs: dict) -> torch.Tensor:
        """Copy between host and GPU. The host waits, unless the copy is non-blocking and the memory is pinned."""
        output = func(*args, **kwargs)
        source = args[1] if func is _COPY else args[0]
        is_non_blocking = kwargs.get("non_blocking") or (func is _COPY and len(args) > 2 and args[2])
        if func is _CONVERT and source.is_cuda:
            is_pinned = bool(is_non_blocking)  # torch pins what it makes for such a copy
        else:
            is_pinned = (output if source.is_cuda else source).is_pinned()
        self.meter.end_kernel(source)
        self._transfer(source.nbytes, source.is_cuda, is_pinned)
        if not is_non_blocking:
            self.wait()
        elif not is_pinned and (source.is_cuda or source.nbytes > _STAGED_BYTES):
            self._device.wait_for_stream()  # the driver synchronizes, without torch knowing
        return output

    def _transfer(self, size_bytes: int, to_host: bool, is_pinned: bool) -> None:
        rate = self._gpu.pinned_bytes_per_s if is_pinned else self._gpu.pageable_bytes_per_s
        self._device.transfer(self._launch_s, self._latency_s + size_bytes / rate, to_host)

    def _compute_on_host(self, launch_s: float, run_s: float) -> None:
        self._device.charge(launch_s + run_s, 0.0)


def host(roofline: Roofline, gpu: Gpu) -> Roofline:
    """Return the costs of one core of the host, which takes as long to call an operator as to launch one."""
    rates = dict.fromkeys(("float8", "float16", "bfloat16", "float32"), gpu.host_flops_per_s)
    return Roofline(
        jitter="none",
        streams=False,
        flops_per_s={**rates, "float64": gpu.host_flops_per_s / 2},
        memory_bytes_per_s=gpu.host_memory_bytes_per_s,
        operator_overhead_s=roofline.operator_overhead_s,
        nonzero_s=None,
    )


def _is_on_gpu(args: tuple, kwargs: Mapping[str, Any] | None) -> bool:
    """Return whether an operator counts as the GPU's. One without tensors or a device, such as a trace label, does."""
    is_on_host = False
    for arg in args:
        leading = arg[0] if isinstance(arg, list | tuple) and arg else arg
        if isinstance(leading, torch.Tensor):
            if leading.is_cuda:
                return True
            is_on_host = True
    if kwargs:
        device = kwargs.get("device")
        if device is not None:
            return device.type == "cuda"
        if isinstance(out := kwargs.get("out"), torch.Tensor):
            return out.is_cuda
        is_on_host = is_on_host or "dtype" in kwargs or "pin_memory" in kwargs  # makes a tensor
    return not is_on_host


def _crosses_link(func: Any, args: tuple, kwargs: Mapping[str, Any]) -> bool:
    """Return whether a copy goes from host to GPU or back."""
    if func is _COPY:
        return args[0].is_cuda != args[1].is_cuda and (args[0].is_cpu or args[1].is_cpu)
    device = kwargs.get("device")
    return device is not None and {device.type, args[0].device.type} == {"cpu", "cuda"}


def _never() -> bool:
    return False


def _skip_wait() -> None:
    """Do nothing: reading a CPU tensor needs no synchronization."""
