"""Runs the programs of a launch one after the other, and charges the launch for their bytes and flops.

With fake tensors nothing is stored, so a sample of the programs is enough to count the work of all.
"""

import inspect
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import product
from math import prod
from typing import Any

import numpy as np
import torch
import triton.language as tl
from triton.runtime import interpreter
from triton.runtime.jit import TensorWrapper
from triton.tools.tensor_descriptor import TensorDescriptor

from hardware.launcher.simulated.cuda.metering import ChargingMode
from hardware.launcher.simulated.cuda.refusals import refused
from hardware.launcher.simulated.cuda.triton_kernels import source
from hardware.launcher.simulated.cuda.triton_kernels.builder import ELEMENTWISE, Builder
from hardware.launcher.simulated.cuda.triton_kernels.traffic import LaunchTraffic
from hardware.launcher.simulated.timing.notes import note
from hardware.simulated.costs.compute import Roofline
from harness.environment.torch_private import FakeTensor, _disable_current_modes
from harness.signatures import read_signature

_FEWEST = 8  # the number of programs in a sample if they all do the same work
_MOST = 64  # the number of programs in any other sample
_STEPS = (0.6180339887, 0.4142135624, 0.7320508076)  # strides along the axes; irrational, so samples follow no period
_builder = Builder()
_builder.install()
source.patch_language()


@dataclass(frozen=True)
class _Sampled:
    """The seconds of a launch with fake tensors, and the bytes that its sample stored in each region."""

    run_s: float
    written_bytes: Sequence[int]


_sampled: dict[tuple, _Sampled] = {}  # earlier launches with fake tensors, so that an equal one need not run


def call(function: Any, given: tuple, named: Mapping[str, Any]) -> Any:
    """Call a Triton function from a kernel, with the positional arguments `given` and the keywords `named`."""
    if _builder.grid_idx is None:
        raise RuntimeError("Cannot call @triton.jit'd outside of the scope of a kernel")
    return source.rewritten(function.fn)(*given, **named)


def launch(costs: ChargingMode, kernel: Any, grid: Any, given: tuple, named: Mapping[str, Any]) -> None:
    """Run `kernel[grid](*given, **named)`, and charge its time to the simulated GPU."""
    for hook in kernel.pre_run_hooks:
        hook(*given, **named)
    signature = read_signature(kernel.fn)
    bound = signature.bind(*given, **{name: named[name] for name in named if name in signature.parameters})
    bound.apply_defaults()
    sizes = (*map(int, grid(bound.arguments) if callable(grid) else grid), 1, 1)[:3]  # the grid, padded to three axes
    tensors = list(_find_tensors(tuple(bound.arguments.values())))
    _check_tensors(tensors, takes_cpu=isinstance(kernel, interpreter.InterpretedFunction))
    note(f"Triton's kernel {kernel.fn.__name__} was interpreted, and timed by its bytes and flops at full rates")
    if prod(sizes):
        with _disable_current_modes(), torch.device("cpu"), np.errstate(all="ignore"):
            run_s = _run_programs(costs.roofline, kernel.fn, bound, sizes, LaunchTraffic(tensors))
        costs.launch(run_s, tensors)


def _find_tensors(argument: Any) -> Iterator[torch.Tensor]:
    if isinstance(argument, torch.Tensor):
        yield argument
    elif isinstance(argument, TensorWrapper | TensorDescriptor):
        yield from _find_tensors(argument.base)
    elif isinstance(argument, tuple):
        for member in argument:
            yield from _find_tensors(member)


def _check_tensors(tensors: Sequence[torch.Tensor], takes_cpu: bool) -> None:
    for tensor in tensors:
        if isinstance(tensor, FakeTensor):
            refused("a Triton kernel under FakeTensorMode", "launch the script with --fake instead")()
        is_usable_on_host = tensor.is_cpu and (takes_cpu or tensor.is_pinned())
        if not (tensor.is_cuda or is_usable_on_host):
            raise ValueError("Pointer argument cannot be accessed from Triton (cpu tensor?)")


def _run_programs(
    roofline: Roofline, function: Any, bound: inspect.BoundArguments, sizes: tuple, traffic: LaunchTraffic
) -> float:
    """Run all programs of a grid, or a sample if there are no values, and return the seconds of the whole launch."""
    key = None if traffic.has_values else (function, sizes, _make_key(tuple(bound.arguments.values()), traffic))
    if key is not None and key in _sampled:  # an equal launch has run before: take over its time and its writes
        for region, written_bytes in zip(traffic.regions, _sampled[key].written_bytes, strict=True):
            region.written_bytes = written_bytes
        traffic.mark_results()
        return _sampled[key].run_s
    _builder.begin(traffic)
    _builder.set_grid_dim(*sizes)
    program = source.rewritten(function)
    num_run = 0
    parameters = bound.signature.parameters
    arguments = {name: _convert_argument(value, parameters[name].annotation) for name, value in bound.arguments.items()}
    runs_all = traffic.has_values or prod(sizes) <= _MOST
    try:
        indices = product(*map(range, sizes)) if runs_all else _sample_programs(sizes)
        for index in indices:
            _builder.set_grid_idx(*index)
            program(**arguments)
            num_run += 1
        run_s = _time_launch_s(roofline, prod(sizes), scale=prod(sizes) / num_run)
        if not runs_all:  # only to learn which tensors are written: the first or the last program may write others
            for index in ((0, 0, 0), tuple(size - 1 for size in sizes)):
                _builder.set_grid_idx(*index)
                program(**arguments)
    finally:
        _builder.grid_idx = None  # tells `call` that no kernel is running
    # Loaded integers, such as the lengths of sequences, may change the work. The key lacks them, so it is not cached.
    if key is not None and not _builder.reads_integers:
        _sampled[key] = _Sampled(run_s, [region.written_bytes for region in traffic.regions])
    traffic.mark_results()
    return run_s


def _make_key(argument: Any, traffic: LaunchTraffic) -> Any:
    """Return what the work of a launch may depend on. Floats, such as a learning rate, are taken not to change it."""
    if isinstance(argument, torch.Tensor):
        begin = argument.untyped_storage().data_ptr()
        number = [region.begin for region in traffic.regions].index(begin)  # shows which arguments share a storage
        return argument.dtype, argument.shape, argument.stride(), number, traffic.regions[number].state
    if isinstance(argument, TensorWrapper):
        return argument.dtype, _make_key(argument.base, traffic)
    if isinstance(argument, TensorDescriptor):
        return _make_key((argument.base, argument.shape, argument.strides, argument.block_shape), traffic)
    if isinstance(argument, tuple | list):
        return tuple(_make_key(member, traffic) for member in argument)
    return bool(argument) if isinstance(argument, float) else repr(argument)  # of a float, only whether it is 0


def _convert_argument(value: Any, annotation: Any) -> Any:
    """Return an argument as a program sees it: a number is a scalar of the annotated type, or of 32 bits."""
    if "constexpr" in str(annotation):
        return value
    dtype = getattr(tl, annotation.rpartition(".")[2], None) if isinstance(annotation, str) else annotation
    if isinstance(value, int | float) and isinstance(dtype, tl.dtype):
        return interpreter.interpreter_semantic.scalar_constant(value, dtype)
    if isinstance(value, float):
        return interpreter.interpreter_semantic.scalar_constant(value, tl.float32)
    return interpreter._implicit_cvt(value)


def _sample_programs(sizes: tuple[int, ...]) -> Iterator[tuple[int, ...]]:
    """Yield the indices of programs that are spread over a grid, and stop early if the first few do equal work.

    The caller runs each program before it asks for the next, so the growth of the builder's counts is its work.
    """
    previous_total = 0
    amounts = set[float]()  # the different amounts of work, in flops plus bytes, that single programs have done
    for number in range(_MOST):
        if number == _FEWEST and len(amounts) == 1:
            return
        yield tuple(int((0.5 + number * step) % 1 * size) for step, size in zip(_STEPS, sizes, strict=True))
        moved_bytes = sum(region.read_bytes + region.written_bytes for region in _builder.traffic.regions)
        total = _builder.flops.total() + moved_bytes
        amounts.add(total - previous_total)
        previous_total = total


def _time_launch_s(roofline: Roofline, num_programs: int, scale: float) -> float:
    """Return the time of `scale` times the counted work: that of its bytes, its matmuls or its other flops.

    A program computes on one multiprocessor, so a small grid leaves some idle.
    """
    assert roofline.gpu is not None
    slowdown = scale * max(1.0, roofline.gpu.num_multiprocessors / num_programs)
    flops = dict(_builder.flops)
    elementwise_s = flops.pop(ELEMENTWISE, 0) / roofline.reached(torch.float32, None)
    matmuls_s = sum(count / _get_matmul_rate(roofline, name) for name, count in flops.items())
    moved_bytes = sum(region.moved_bytes(scale) for region in _builder.traffic.regions)
    return max(moved_bytes / roofline.memory_bytes_per_s, slowdown * matmuls_s, slowdown * elementwise_s)


def _get_matmul_rate(roofline: Roofline, name: str) -> float:
    """Return a matmul's flops per second. A GPU without tf32 or float8 has the rate of the next wider type."""
    rates = roofline.flops_per_s
    wider = {"tf32": "float32", "float8": "float16", "bfloat16": "float32"}
    listed_rate = rates.get(roofline.matmul_precision or name)
    return listed_rate or roofline.reached(getattr(torch, wider.get(name, name)), None)
