"""Patches the parts of torch outside `torch.cuda` that must know of simulated GPUs, in a rank's process."""
# mypy: disable-error-code="attr-defined, method-assign, assignment, call-arg"

import ctypes
import re
from collections.abc import Callable
from typing import Any

import torch
import torch.backends.cuda
import torch.distributed as dist
from torch.nn.attention import SDPBackend

from hardware.launcher.simulated.cuda.allocator import shortage
from hardware.launcher.simulated.cuda.refusals import Refused, refused
from harness.environment.patching import patch

_CUDNN_FIRST = ((9, 0), (10, 0), (10, 3))  # the capabilities at which torch prefers cuDNN's attention
# On CUDA, an operator whose name matches `_INDEXING` reports an error that matches `_ASSERTED` as a device-side assert.
_INDEXING = re.compile(r"_?(embedding|index|gather|scatter|take|put|nll_loss|binary_cross_entropy|multinomial|assert)")
_ASSERTED = re.compile(
    r"out of (bounds|range)|INDICES element|should be between 0 and 1|probability tensor|invalid multinomial"
    r"|single nonzero value"
)
_TYPES = ("BFloat16", "Bool", "Byte", "Char", "Double", "Float", "Half", "Int", "Long", "Short")


def apply(native: ctypes.CDLL, capability: tuple[int, int] = (9, 0)) -> None:
    """Apply all patches, permanently."""
    _allocate_storages(native)
    _refuse_sharing_addresses()
    patch(torch.Tensor, "record_stream", lambda tensor, stream: None)  # memory is free when the host has dropped it
    patch(torch.backends.cuda, "is_built", lambda: True)
    patch(dist, "is_nccl_available", lambda: True)
    patch(torch.backends.cuda, "is_flash_attention_available", lambda: True)
    patch(torch.backends.cudnn, "is_acceptable", lambda *tensor: False)  # in all builds
    patch(torch.backends.cudnn, "is_available", lambda *tensor: False)
    torch.backends.mha.set_fastpath_enabled(False)  # it makes nested tensors, and its kernels have no price
    patch(torch.backends.cudnn, "version", lambda: None)
    for name in ("flash", "efficient", "cudnn"):
        backend = getattr(SDPBackend, f"{name}_attention".upper())
        patch(torch.backends.cuda, f"can_use_{name}_attention", _make_can_use(backend))
    if capability in _CUDNN_FIRST:
        order = torch._C._get_sdp_priority_order()
        cudnn = SDPBackend.CUDNN_ATTENTION.value
        torch._C._set_sdp_priority_order([cudnn, *(number for number in order if number != cudnn)])


def as_on_cuda(native: ctypes.CDLL, operator: Any, error: Exception) -> Exception:
    """Return the exception that CUDA raises where the CPU's kernel has raised `error`; often it is the same one."""
    name = operator.overloadpacket.__name__
    message = str(error)
    if (memory_error := shortage(native, message)) is not None:
        return memory_error
    if "NestedTensorImpl doesn't support" in message:
        return Refused("a strided nested tensor cannot lie on a simulated GPU: pass layout=torch.jagged, or pad")
    if "from the 'SparseC" in message:
        return Refused(f"{name}: sparse tensors cannot lie on a simulated GPU: keep them dense, or on the CPU")
    if _INDEXING.match(name) and _ASSERTED.search(message) and not message.startswith("Dimension"):
        return torch.AcceleratorError(f"CUDA error: device-side assert triggered (in {name}: {message})")
    return error


def _make_can_use(backend: SDPBackend) -> Callable[..., bool]:
    """Return a function that tells whether a backend of attention is enabled, and accepts the arguments of a call."""

    def can_use(params: Any, debug: bool = False) -> bool:
        order = torch._C._get_sdp_priority_order()  # put the backend first for a moment, and see if torch chooses it
        torch._C._set_sdp_priority_order([backend.value, *(number for number in order if number != backend.value)])
        arguments = params.query, params.key, params.value, params.attn_mask, params.dropout, params.is_causal
        try:
            return params.query.is_cuda and _choose_backend(*arguments, enable_gqa=params.enable_gqa) == backend.value
        finally:
            torch._C._set_sdp_priority_order(order)

    return can_use


def _choose_backend(*arguments: Any, enable_gqa: bool) -> int | None:
    try:
        return torch._fused_sdp_choice(*arguments, enable_gqa=enable_gqa)
    except RuntimeError:  # no kernel is available
        return None


def tensor_types() -> None:
    """Let the old types such as `torch.cuda.FloatTensor` make tensors, which a CPU build refuses in C++."""
    set_default = torch.set_default_tensor_type

    class Type(type):
        """The metaclass of these types: a call makes a tensor on the GPU from a tensor, from sizes or from values."""

        def __call__(cls, *arguments: Any, device: Any = "cuda") -> torch.Tensor:
            if len(arguments) == 1 and isinstance(arguments[0], torch.Tensor):
                return arguments[0].to(device, cls.dtype)
            if all(isinstance(argument, int | torch.Size) for argument in arguments):
                return torch.empty(*arguments or (0,), dtype=cls.dtype, device=device)
            return torch.tensor(arguments[0], dtype=cls.dtype, device=device)

        def __instancecheck__(cls, thing: object) -> bool:
            return isinstance(thing, torch.Tensor) and thing.is_cuda and thing.dtype == cls.dtype

    def set_default_type(kind: Any) -> None:
        name = kind.__name__ if isinstance(kind, Type) else kind
        is_cuda = isinstance(name, str) and name.startswith("torch.cuda.")
        set_default(name.replace(".cuda", "") if is_cuda else kind)
        torch.set_default_device("cuda" if is_cuda else None)

    for name in _TYPES:
        attributes = {"dtype": getattr(torch, f"{name}Tensor").dtype, "is_cuda": True, "layout": torch.strided}
        cuda_type = Type(f"torch.cuda.{name}Tensor", (), attributes)  # Tensor.type reads the name
        patch(torch.cuda, f"{name}Tensor", cuda_type)
    patch(torch, "set_default_tensor_type", set_default_type)


def _allocate_storages(native: ctypes.CDLL) -> None:
    """Let storages be made on GPUs, which torch refuses in C++ where it was built without CUDA."""
    storage_of_cpu = torch.UntypedStorage.__new__
    resize_of_cpu = torch.UntypedStorage.resize_

    def new(cls: type, *arguments: Any, device: Any = None, **options: Any) -> torch.UntypedStorage:
        if device is None or torch.device(device).type != "cuda":
            return storage_of_cpu(cls, *arguments, device=device, **options)
        size_or_values = arguments[0] if arguments else 0
        make = torch.empty if isinstance(size_or_values, int) else torch.tensor
        return make(size_or_values, dtype=torch.uint8, device=device).untyped_storage()

    def resize(storage: torch.UntypedStorage, size_bytes: int) -> torch.UntypedStorage:
        if storage.device.type != "cuda":
            return resize_of_cpu(storage, size_bytes)
        if failure := native.twinclock_resize(storage._cdata, size_bytes):
            raise shortage(native, failure.decode()) or torch.OutOfMemoryError(failure.decode())
        return storage

    patch(torch.UntypedStorage, "__new__", staticmethod(new))
    patch(torch.UntypedStorage, "resize_", resize)


def _refuse_sharing_addresses() -> None:
    """Refuse to give addresses to other libraries, which would take them for those of a real GPU, and crash."""
    instead = "copy the tensor to the CPU first, with .cpu()"

    def refuse_on_gpu(method: Callable[..., Any], what: str) -> Callable[..., Any]:
        refuse = refused(what, instead)
        return lambda tensor, *args, **kwargs: (refuse if tensor.is_cuda else method)(tensor, *args, **kwargs)

    patch(torch.Tensor, "__dlpack__", refuse_on_gpu(torch.Tensor.__dlpack__, "dlpack"))
    interface = torch.Tensor.__cuda_array_interface__.fget
    patch(torch.Tensor, "__cuda_array_interface__", property(refuse_on_gpu(interface, "the CUDA array interface")))
