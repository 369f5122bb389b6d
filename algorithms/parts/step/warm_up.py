"""Runs what follows the backward pass in a step on throw-away tensors, so that a GPU loads its kernels off the clock.

CUDA loads a kernel, or a library such as cuSOLVER, at its first use. Plain SGD needs the fewest, so a short run of any
other algorithm would get too low a speedup. The memory that these tensors leave in torch's cache serves the real ones.
"""

import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import fields
from functools import partial
from itertools import accumulate

import torch

from algorithms.parts.compression.compressor import Compressor
from algorithms.parts.compression.power_sgd import PowerSGD
from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer
from algorithms.parts.sums import find_sum_dtype
from harness.environment.wandb_calls.routing import EARLY, send_calls_to
from harness.problems.base import Problem
from harness.state.parameters import Slot
from harness.state.parts import copy_part
from harness.state.random_streams import forked_generators
from twinclock_imports.users_modules import is_ours
lazy from algorithms.base import Algorithm

STEPS = 2  # the first step creates the state of an optimizer or of error feedback, and the second uses it
LONGEST_SIDE = 8  # of the stand-ins for a large model's parameters


def warm_up_parts(algorithm: Algorithm, problem: Problem, device: torch.device, compute_dtype: str) -> None:
    """Run each part of the algorithm. A part that fails here, as for lack of memory, only stays cold."""
    layout = _lay_out(problem)
    with forked_generators(), send_calls_to(EARLY), warnings.catch_warnings(action="ignore"):
        for warm_up in list_warm_ups(algorithm, layout, getattr(torch, compute_dtype)):
            with suppress(Exception):  # a user's part may raise anything, and training reports what matters
                warm_up(torch.randn(layout[-1].stop, dtype=getattr(torch, problem.dtype), device=device))


def list_warm_ups(
    algorithm: Algorithm, layout: Sequence[Slot], compute_dtype: torch.dtype
) -> Iterator[Callable[[torch.Tensor], None]]:
    """Yield a function of a flat vector for each part. A user's part is copied, since it may keep state."""
    yield _average
    clip = getattr(algorithm, "clip_", None)  # that of `GradientAlgorithm`, unless a user has replaced it
    if clip is not None and is_ours(clip.__module__):
        yield clip
    for setting in fields(algorithm):
        original = getattr(algorithm, setting.name)
        part = copy_part(original)
        if part is original and not is_ours(type(part).__module__):  # it is a plain value, or cannot be copied
            continue
        if isinstance(part, Optimizer):
            yield partial(_optimize, optimizer=part, layout=layout, learning_rate=algorithm.learning_rate)
        elif isinstance(part, Compressor) and not part.is_off:
            yield partial(_compress, compressor=part)
        elif isinstance(part, PowerSGD):
            yield partial(_factorize, compression=part, layout=layout)
    inner = algorithm.known_settings.inner
    if algorithm.splits_model or (inner is not None and not inner.has_whole_models):
        yield partial(_copy_shards, compute_dtype=compute_dtype)


def _lay_out(problem: Problem) -> list[Slot]:
    """Return a flat layout of the trainable parameters. Those of a large model are shrunk."""
    shapes = problem.traits.shapes
    if problem.is_large:
        shapes = {name: torch.Size(min(side, LONGEST_SIDE) for side in shape) for name, shape in shapes.items()}
    stops = accumulate(shape.numel() for shape in shapes.values())
    named_shapes = zip(shapes.items(), stops, strict=True)
    return [Slot(name, shape, stop - shape.numel(), stop) for (name, shape), stop in named_shapes]


def _average(gradient: torch.Tensor) -> None:
    gradient /= 2
    gradient *= 0.5  # gossip and DDP weight their terms by multiplying
    gradient.zero_()


def _optimize(gradient: torch.Tensor, optimizer: Optimizer, layout: Sequence[Slot], learning_rate: float) -> None:
    """Step on the flat vector, and then on each parameter, as the workers of a split model do."""
    flat = FlatOptimizer(optimizer, gradient.clone(), gradient, learning_rate, layout)
    for _ in range(STEPS):
        flat.step()
    if not flat.has_views:
        flat.bind_views()
        flat.is_plain = False
        flat.step()


def _compress(vector: torch.Tensor, compressor: Compressor) -> None:
    sender = compressor.sender(torch.Generator())
    for _ in range(STEPS):
        vector = vector + compressor.decode(sender.encode(vector), vector)


def _factorize(vector: torch.Tensor, compression: PowerSGD, layout: Sequence[Slot]) -> None:
    """Compute the products and the QR decomposition of PowerSGD for each shape. Its own code would communicate."""
    slots = {slot.shape: slot for slot in layout if len(slot.shape) > 1 and compression.is_smaller(slot.shape)}
    for slot in slots.values():
        matrix = slot.view(vector).flatten(1)
        left = matrix @ matrix.new_ones(matrix.shape[1], compression.matrix_rank)
        left = torch.linalg.qr(left.to(find_sum_dtype(left.dtype))).Q.to(left.dtype)
        product = left @ (matrix.T @ left).T
        torch.cat([matrix.flatten(), (matrix - product).flatten()])


def _copy_shards(vector: torch.Tensor, compute_dtype: torch.dtype) -> None:
    """Run the fused copies by which FSDP fills the buffers of its collectives, and reads them."""
    shards = [vector.new_zeros(2, 64) for _ in range(2)]  # two parameters, each with a row for each of two ranks
    gathered = [torch.empty_like(shard, dtype=compute_dtype) for shard in shards]
    torch._foreach_copy_(gathered, shards)
    for dtype in {vector.dtype, compute_dtype}:  # gradients may be reduced in either
        buffer = vector.new_empty(2, 128, dtype=dtype)
        torch._chunk_cat(gathered, 0, 2, out=buffer)
    torch.split_with_sizes_copy(buffer.to(compute_dtype), [64, 64], dim=1, out=gathered)
