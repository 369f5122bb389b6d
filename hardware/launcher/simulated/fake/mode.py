"""Compute the operators whose results are small, and skip the others, whose results are allocated but not written."""

import os
from functools import cache
from typing import Any

import torch

from hardware.launcher.simulated.fake import routing, values
from hardware.launcher.simulated.fake.reads import Reads
from hardware.launcher.simulated.fake.shapes import Effect, Given, Shape, describe, effect_of
from hardware.launcher.simulated.fake.values import STAND_IN, TRUE, UNWRITTEN
from hardware.simulated.torch_tools.operators import LIKE, NEW, effects
from harness.environment.dispatch_mode import DispatchMode
from harness.environment.torch_private import tree_leaves

_aten = torch.ops.aten
_CPU = torch.device("cpu")
_FAKE = torch._C._TorchDispatchModeKey.FAKE
_COMPOSED = ("c10d", "_c10d_functional", "_c10d_functional_autograd", "_dtensor", "fsdp")  # their kernels call aten's
_UNSEEN: Any = object()  # marks a call that is not in the cache of effects, where None is a valid entry
_FILLS = {"zeros": 0, "zeros_like": 0, "new_zeros": 0, "ones": 1, "ones_like": 1, "new_ones": 1}
_SHAPED = {getattr(_aten, name) for name in (*LIKE, *NEW)}  # operators such as `zeros_like`, which read no values


class SkipsLargeOperators(DispatchMode):
    """The mode of a rank under `--fake`. It lies below the mode that charges operators, which sees no difference.

    An operator's `Effect` decides what happens. Without one, it runs on stand-ins (`_run_on_values`). If its results
    are small and its inputs have values, or if it routes tokens, it is computed (`_compute`). Otherwise it is skipped.
    """

    def __init__(self, reads: Reads) -> None:
        super().__init__()
        self._reads = reads
        self._is_rank = True
        self._effects: dict[tuple, Effect | None] = {}  # caches `effect_of`, by the operator and its arguments' layouts
        os.register_at_fork(after_in_child=lambda: setattr(self, "_is_rank", False))  # a DataLoader's worker computes

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:  # noqa: C901 - it runs for each operator
        kwargs = kwargs or {}
        if types or _needs_no_values(func) or not self._is_rank or torch._C._get_dispatch_mode(_FAKE) is not None:
            return func(*args, **kwargs)
        key: list[Any] = [func, torch.get_default_dtype(), *kwargs]
        tensors: list[torch.Tensor] = []
        describe((*args, *kwargs.values()), key, tensors)  # appends to both lists
        device = kwargs.get("device") or next((tensor.device for tensor in tensors if not tensor.is_cpu), _CPU)
        if func is _aten.copy_.default:
            device = args[0].device
        if device.type == "meta" or (tensors and tensors[0].is_meta and "_like" not in func.__name__):
            return func(*args, **kwargs)
        if func.namespace in _COMPOSED:
            with self:  # torch has left this mode, which has to see the operators that the kernel calls
                return func.redispatch(backend_of(device), *args, **kwargs)
        # `worst` is the least true state among the inputs: TRUE < STAND_IN < UNWRITTEN.
        worst = TRUE if func.overloadpacket in _SHAPED else max(map(values.state, tensors), default=TRUE)
        if torch.Tag.data_dependent_output in func.tags:
            return self._read(func, args, kwargs, worst)
        if func.__name__.startswith(("_foreach", "_fused")):  # optimizers' factors vary by step, but decide no shape
            key = [part for part in key if type(part) is not float]
        effect = self._effects.get(cache_key := tuple(key), _UNSEEN)
        if effect is _UNSEEN:
            effect = self._effects[cache_key] = effect_of(func, args, kwargs)
        if effect is None:  # the shapes of its results cannot be found without running it
            return self._run_on_values(func, args, kwargs, tensors, worst)
        if effect.is_view:
            return func(*args, **kwargs)
        if worst != UNWRITTEN and effect.is_small:
            result = self._compute(func, args, kwargs, worst)
        elif worst != TRUE and effect.most_bytes <= routing.ROUTING_BYTES and routing.prepare(func, args, tensors):
            result = self._compute(func, args, kwargs, STAND_IN)  # it derives something from made-up indices
        else:
            pins = bool(kwargs.get("pin_memory")) or func is _aten._pin_memory.default
            result = self._skip(func, effect, tensors, device, pins)
            if type(effect.result) is Shape and (value := _find_constant(func, args)) is not None:
                values.keep_constant(result, value)
        if func in routing.CHOICES and routing.spread(func, args, kwargs, result):
            self._reads.note(f"indices from {func.overloadpacket.__name__} that are evenly spread")
        return result

    def _compute(self, func: Any, args: tuple, kwargs: dict, worst: int) -> Any:
        """Run an operator. If an input is a stand-in, mark the tensors that it returns or writes as stand-ins too."""
        if worst == TRUE:
            return func(*args, **kwargs)
        if func.__name__.startswith("_assert"):
            return None
        try:
            result = func(*args, **kwargs)
        except torch.OutOfMemoryError:
            raise
        except IndexError, RuntimeError:
            self._reads.note(f"placeholders in {func.overloadpacket.__name__}, which failed")
            raise
        writes, _ = effects(func)  # the positions and names of the arguments that it writes
        written = [value for name, value in (*enumerate(args), *kwargs.items()) if name in writes]
        for leaf in tree_leaves((result, written)):
            if isinstance(leaf, torch.Tensor):
                values.mark(leaf, STAND_IN)
        return result

    def _skip(self, func: Any, effect: Effect, tensors: list[torch.Tensor], device: torch.device, pins: bool) -> Any:
        """Allocate an operator's results without running it, and mark them and all that it writes as not computed."""
        if func is _aten._amp_foreach_non_finite_check_and_unscale_.default:
            self._reads.note("gradients without an overflow")  # its flag keeps its value
            return None
        for position, shape in effect.written.items():
            if tensors[position].shape != shape.size:  # an argument `out`
                tensors[position].resize_(shape.size)
            values.skipped(tensors[position])
        result = _allocate(effect.result, tensors, device, pins)
        value = True if func.overloadpacket is _aten.all else None  # None stands for the dtype's usual stand-in
        for tensor in (result,) if isinstance(result, torch.Tensor) else tree_leaves(result):
            if isinstance(tensor, torch.Tensor):
                values.skipped(tensor, value)
        return result

    def _read(self, func: Any, args: tuple, kwargs: dict, worst: int) -> Any:
        """Run an operator that returns a number to Python, such as `item` or `equal`."""
        if worst != UNWRITTEN:
            answer = func(*args, **kwargs)
        else:
            answer = values.stand_in(args[0].dtype) if func is _aten._local_scalar_dense.default else True
        if worst != TRUE:
            self._reads.note(repr(answer))
        return answer

    def _run_on_values(self, func: Any, args: tuple, kwargs: dict, tensors: list[torch.Tensor], worst: int) -> Any:
        """Run an operator whose shapes depend on values, or that has no meta kernel; stand-ins replace missing ones."""
        if func is _aten.index.Tensor and any(map(_is_mask, args[1])):  # only the masks need values
            indices: list[Any] = []
            for index in args[1]:
                indices.extend(self._find_true_positions(index) if _is_mask(index) else (index,))
            return self.__torch_dispatch__(func, (), (args[0], indices))
        if worst == UNWRITTEN:
            for tensor in tensors:
                if values.state(tensor) == UNWRITTEN:
                    values.write_stand_in(tensor)
        result = self._compute(func, args, kwargs, worst)
        if worst != TRUE and torch.Tag.dynamic_output_shape in func.tags:
            first = next(leaf for leaf in tree_leaves(result) if isinstance(leaf, torch.Tensor))
            self._reads.note(f"shape {list(first.shape)} from {func.overloadpacket.__name__}")
        return result

    def _find_true_positions(self, mask: torch.Tensor) -> tuple[torch.Tensor, ...]:
        return self._run_on_values(_aten.nonzero.default, (mask,), {}, [mask], values.state(mask)).unbind(1)


def backend_of(device: torch.device) -> Any:
    """Return the dispatch keys that lead straight to the kernel of an operator on a device."""
    return torch._C.DispatchKeySet(torch._C.DispatchKey.CUDA if device.type == "cuda" else torch._C.DispatchKey.CPU)


def _allocate(result: Any, tensors: list[torch.Tensor], device: torch.device, pins: bool) -> Any:
    """Return the result that an `Effect` describes, with new tensors that are not written."""
    if type(result) is Shape:
        return torch.empty_strided(result.size, result.stride, dtype=result.dtype, device=device, pin_memory=pins)
    if type(result) is Given:
        return tensors[result.position]
    if isinstance(result, list | tuple):
        return type(result)([_allocate(member, tensors, device, pins) for member in result])
    return result


def _find_constant(func: Any, args: tuple) -> Any:
    """Return the value of all elements of an operator's result; None if they may differ."""
    name = func.overloadpacket.__name__
    if name in ("_to_copy", "clone"):
        return values.constant(args[0])
    return args[-1] if name in ("full", "full_like", "new_full") else _FILLS.get(name)


def _is_mask(index: torch.Tensor | None) -> bool:
    return index is not None and index.dtype in (torch.bool, torch.uint8)


@cache
def _needs_no_values(func: Any) -> bool:
    """Return whether an operator only makes views, changes a layout, or answers a question about one."""
    if func.namespace in _COMPOSED or not hasattr(func, "_schema"):
        return not hasattr(func, "_schema")
    if func.is_view or torch.Tag.inplace_view in func.tags or func.overloadpacket in (_aten.set_, _aten.record_stream):
        return True
    returns = [str(returned.type) for returned in func._schema.returns]
    returns_tensors = any("Tensor" in type_name for type_name in returns)
    is_question = bool(returns) and not returns_tensors and not effects(func)[0]  # [0]: the arguments that it writes
    return func.namespace == "profiler" or (is_question and torch.Tag.data_dependent_output not in func.tags)
