"""Tensors with shapes but no values, shared by all ranks of a run.

A program repeats the same operations on many layers, micro-batches and ranks. Torch caches an operator's result for
tensors of the same shapes, but spends most of the operator's time on computing the key of that cache. `FakeTensors`
uses a simpler key.
"""

import threading
from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from typing import Any

import torch

from harness.environment.dispatch_mode import DispatchMode
from harness.environment.torch_private import (
    FakeTensor,
    FakeTensorMode,
    _BypassDispatchCache,
    _CacheKeyState,
    _DispatchCacheValidEntry,
    in_kernel_invocation_manager,
)

# The types of arguments that go into a cache key as they are.
_PLAIN = {int, float, bool, str, type(None), torch.dtype, torch.device, torch.layout, torch.memory_format}
_PLAIN_VIEWS = {getattr(torch.ops.aten, name).default for name in ("view", "as_strided", "detach", "t")}
_PLAIN_VIEWS |= {torch.ops.aten.slice.Tensor, torch.ops.aten.transpose.int}
_SPLITS = ("aten::split_with_sizes", "aten::split.Tensor", "fsdp::all_gather_copy_in")  # these return several views
_ITEM = torch.ops.aten._local_scalar_dense.default  # the operator behind `tensor.item()`
_FOREACH_SQRT = torch.ops.aten._foreach_sqrt.default
_FSDP_COPIES = ("split_with_sizes_copy.default", "chunk_cat.default")  # these operators fill existing tensors
_DEVICE = torch.ops.prim.device.default  # the operator behind `tensor.device`
_UNKNOWN: Any = object()  # marks a call that is not in the cache yet
_UNSAFE_VIEW = torch.ops.aten._unsafe_view.default
_VIEW = torch.ops.aten.view.default


@cache
def _changes_lists_in_place(operator: Any) -> bool:
    name = operator.overloadpacket.__name__
    return name.startswith("_foreach_") and name.endswith("_")


@cache
def _is_split(operator: Any) -> bool:
    return operator.name() in _SPLITS


def _has_no_value(tensor: Any) -> bool:
    return type(tensor) is FakeTensor and tensor.constant is None  # torch tracks the values of some small fake tensors


class FakeTensors(DispatchMode, FakeTensorMode):
    """A `FakeTensorMode` that several threads may enter at the same time. Each thread has its own stack."""

    def __init__(self) -> None:
        self._of_thread = threading.local()
        self._cached: dict[tuple, Any] = {}  # torch's cache entry for each call; None where it has none
        self._attributes: dict[torch.device, dict[str, Any]] = {}  # the attributes of a new fake tensor on each device
        super().__init__(allow_non_fake_inputs=True)  # allow real inputs, such as the data of a user's problem

    @property
    def enter_stack(self) -> list:
        """The calling thread's stack of modes to restore on exit."""
        return self._of_thread.__dict__.setdefault("stack", [])

    @enter_stack.setter
    def enter_stack(self, stack: list) -> None:
        self._of_thread.__dict__["stack"] = stack

    def __deepcopy__(self, memo: dict) -> FakeTensors:
        """Return the mode itself, so that copies of its tensors belong to the same mode."""
        return self

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        return self.dispatch(func, types, args, kwargs)

    def wrapped(self, meta: torch.Tensor, device: torch.device) -> FakeTensor:
        """Return `FakeTensor(self, meta, device)`, without the checks that take most of its time."""
        if (attributes := self._attributes.get(device)) is None:  # a device's first tensor is the template for others
            self._attributes[device] = dict(vars(fake := FakeTensor(self, meta, device)))
            return fake
        fake = torch.Tensor._make_subclass(
            FakeTensor, meta, meta.requires_grad, dispatch_device=True, device_for_backend_keys=device
        )
        torch._C._set_warn_deprecated_on_mutable_data_ptr(fake)
        vars(fake).update(attributes)
        return fake

    def dispatch(  # noqa: C901 - independent cases, which stay inline because every operator passes through them
        self, func: Any, types: Sequence[type], args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        """Return an operator's result: by a shortcut for frequent operators, else from the cache, else from torch."""
        if func is _DEVICE and type(args[0]) is FakeTensor:  # two of three calls only ask for the device
            # A meta kernel must see "meta", and all other code the device that the tensor pretends to be on.
            return torch.device("meta") if args[0].fake_mode.in_kernel_invocation else args[0].fake_device
        kwargs = kwargs or {}
        if func.namespace == "profiler":
            return self._dispatch_label(func, types, args, kwargs)
        if _changes_lists_in_place(func) and all(_has_no_value(tensor) for tensor in args[0]):
            return None  # torch would visit each tensor, and change nothing
        if func.namespace == "fsdp" and func.__name__ in _FSDP_COPIES:
            return None  # there are no values to copy
        if func is _UNSAFE_VIEW:
            func = _VIEW  # below autograd this is the same as `view`, which torch caches
        if func in _PLAIN_VIEWS and _has_no_value(args[0]) and args[0].fake_mode is self:
            # Compute views directly: the many views of one flat vector would all miss the cache.
            with in_kernel_invocation_manager(self):
                view = func(*args, **kwargs)
            return self.wrapped(view, args[0].fake_device)
        if _is_split(func):
            whole = args[1] if func.namespace == "fsdp" else args[0]  # the tensor that the operator splits
            if _has_no_value(whole) and whole.fake_mode is self:
                with in_kernel_invocation_manager(self):
                    views = func(*args, **kwargs)
                return type(views)(view if view is whole else self.wrapped(view, whole.fake_device) for view in views)
        if func is _ITEM and getattr(args[0], "constant", None) is not None:  # such as an optimizer's step count
            with torch._C._DisableTorchDispatch():
                return args[0].constant.item()
        if func is _FOREACH_SQRT:  # split it into one `sqrt` for each tensor, which the cache below can serve
            return [self.dispatch(torch.ops.aten.sqrt.default, types, (tensor,)) for tensor in args[0]]
        defaults = torch.get_default_dtype(), torch._C._get_default_device(), torch.is_inference_mode_enabled()
        key_parts = [id(func), *defaults]
        if not (self._extend_key(args, key_parts) and self._extend_key(kwargs.items(), key_parts)):
            return super().dispatch(func, types, args, kwargs)
        key = tuple(key_parts)
        entry = self._cached.get(key, _UNKNOWN)
        if entry is _UNKNOWN:
            output = super().dispatch(func, types, args, kwargs)
            self._cached[key] = self._find_cache_entry(func, args, kwargs)
            return output
        if entry is None:
            return super().dispatch(func, types, args, kwargs)
        outputs = [self._build_output(info, args) for info in entry.output_infos]
        return tuple(outputs) if entry.is_output_tuple else outputs[0]

    def _dispatch_label(self, func: Any, types: Sequence[type], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Return the result of a profiler label operator. No trace is kept, so all labels share one handle."""
        key = (func,)  # without the arguments, so that only the first call reaches torch
        if key not in self._cached:
            self._cached[key] = super().dispatch(func, types, args, kwargs)
        return self._cached[key]

    def _extend_key(self, arguments: Iterable[Any], key_parts: list) -> bool:
        """Append everything that torch's result depends on to the cache key; return False for unsupported arguments."""
        for arg in arguments:
            kind = type(arg)
            if kind is FakeTensor:
                if arg.fake_mode is not self or arg.constant is not None or arg.dtype.is_complex:
                    return False
                key_parts += (arg.dtype, arg.shape, arg.stride(), arg.storage_offset(), arg.fake_device)
                key_parts += (arg.requires_grad, arg.layout, arg.untyped_storage().nbytes())
            elif kind in _PLAIN:
                key_parts += (kind, arg)
            elif kind is list or kind is tuple:
                key_parts.append(len(arg))
                if not self._extend_key(arg, key_parts):
                    return False
            else:
                return False
        return True

    def _find_cache_entry(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Return torch's cache entry for a call just made; None if there is none, or `_build_output` cannot use it."""
        try:
            key = self._cache_key(_CacheKeyState(None), func, args, kwargs)
        except _BypassDispatchCache:
            return None
        entry = FakeTensorMode.cache.get(key)
        if not isinstance(entry, _DispatchCacheValidEntry):
            return None
        outputs = [info.metadata for info in entry.output_infos if info.metadata is not None]
        for output in outputs:
            if output.layout is not torch.strided or output.requires_grad or output.is_neg:
                return None
        return entry

    def _build_output(self, info: Any, args: Sequence[Any]) -> Any:
        """Build an output from a cache entry, as torch does."""
        if info.inplace_idx is not None:
            return args[info.inplace_idx]
        metadata = info.metadata
        if metadata is None:
            return info.constant_value
        with torch._C._DisableTorchDispatch():
            meta = torch.empty_strided(metadata.shape, metadata.stride, dtype=metadata.dtype, device="meta")
            if info.view_idx is not None:
                storage = args[info.view_idx].untyped_storage()
                meta.set_(storage, metadata.storage_offset, metadata.shape, metadata.stride)
        return self.wrapped(meta, metadata.device)
