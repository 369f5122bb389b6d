"""Computes a batch's gradient in the same way for every algorithm: accumulation, mixed precision and clipping."""

from abc import ABC
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import KW_ONLY, Field, dataclass
from functools import partial
from typing import Any, ClassVar, Literal

import torch
from torch import nn

from algorithms.base import Algorithm, KnownSettings
from algorithms.parts.combining.rules import find_combining
from algorithms.parts.sparse.gradient import SparseGradient
from algorithms.parts.step.weighing import Weighing
from harness.core.declarations.repeats import equal_passes
from harness.problems.base import Problem
from harness.problems.batch import Samples
from harness.problems.single_samples import count_least_samples
from harness.rules import Count, Positive, annotated_in, optional, shared_settings

Block = Callable[[], AbstractContextManager[Any]]  # returns a new context manager for each `with` block
Loss = Callable[[Samples], torch.Tensor]


@dataclass(frozen=True)
class GradientAlgorithm(Algorithm, ABC):
    """An algorithm whose workers compute gradients by autograd.

    Args:
        accumulate: the number of micro-batches that a worker's batch is split into, for gradient accumulation.
        max_grad_norm: the global 2-norm to which the gradient of each optimizer step is clipped, as by
            `torch.nn.utils.clip_grad_norm_`; None for no clipping.
        autocast: the dtype of `torch.autocast` around forward passes and the loss; None for no mixed precision.
    """

    saves_replica_as: ClassVar[str] = "weights"  # the key of a single worker's replica in checkpoints

    _: KW_ONLY
    accumulate: Count = optional(1)
    max_grad_norm: Positive | None = optional(None)
    autocast: Literal["bfloat16"] | None = optional(None)

    def __init_subclass__(cls, **options: Any) -> None:
        """Keep the three fields above keyword-only, if a subclass declares one again with another default."""
        super().__init_subclass__(**options)
        for name in {"accumulate", "max_grad_norm", "autocast"} & vars(cls).keys() & annotated_in(cls):
            # A plain default would make the field positional, and it would then precede required fields.
            if not isinstance(vars(cls)[name], Field):
                setattr(cls, name, optional(vars(cls)[name]))

    @property
    def needs_autograd(self) -> bool:
        """Whether a setting rules out native kernels, which neither clip nor mix precisions."""
        return self.max_grad_norm is not None or self.autocast is not None

    @property
    def why_dense_gradients(self) -> str:
        """Why a setting rules out sparse gradients in spite of `supports_sparse_gradients`, with the fix; or ""."""
        if not find_combining(self).is_mean:
            return "a rule other than the mean needs dense gradients: use algorithm/combining=mean"
        compression = getattr(self, "compression", None)
        if compression is None or compression.is_off:
            return ""
        return "compression needs dense gradients: use algorithm/compression=none"

    def autocasting(self, device: torch.device) -> AbstractContextManager[Any]:
        """Return the autocast context for forward passes and the loss; without autocast, a null context."""
        return nullcontext() if self.autocast is None else torch.autocast(device.type, getattr(torch, self.autocast))

    def loss_of(self, problem: Problem, model: nn.Module) -> Loss:
        """Return the function from a batch to the model's loss, under autocast if that is set."""
        if self.autocast is None:
            return partial(problem.loss, model)

        def loss(batch: Samples) -> torch.Tensor:
            # Look up the device on each call: a large model starts on "meta".
            with self.autocasting(next(model.parameters()).device):
                return problem.loss(model, batch)

        return loss

    def clip_(self, gradient: torch.Tensor) -> None:
        """Clip the flat gradient of a whole model in place, if `max_grad_norm` is set. `Replica.step` also clips."""
        clip_flat_(gradient, self.max_grad_norm)

    @property
    def step_settings(self) -> KnownSettings:
        """The settings from which a replica takes its optimizer and schedule. `known_settings` may have others."""
        return shared_settings(self, KnownSettings)

    def micro_batches_of(self, problem: Problem, batch: Samples) -> int:
        """Return the number of micro-batches in a batch; 0 for a final single sample that BatchNorm would refuse."""
        return min(self.accumulate, len(batch) // count_least_samples(problem))


def backward(
    loss_of: Loss,
    batch: Samples,
    passes: int,
    before_last: Block = nullcontext,
    first_forward: Block = nullcontext,
    weighing: Weighing | None = None,
) -> None:
    """Run the forward and backward passes of a batch, and accumulate the gradient of its loss.

    Args:
        batch: sample indices, shape (samples,), or rows.
        passes: the number of micro-batches, from 0 (skip the batch) to one per sample. One at a time is in memory.
        before_last: returns a context manager for each micro-batch but the last, such as DDP's `no_sync`.
        first_forward: returns a context manager for the first forward pass.
        weighing: weights the micro-batches' losses; needed unless the loss is a mean over samples.
    """
    micro_batches: Sequence[Samples] = batch.tensor_split(passes) if passes > 1 else [batch] * passes
    if weighing:
        micro_batches, loss_of = weighing.weighted(micro_batches, loss_of)
    last_differs = passes > 1 and before_last is not nullcontext  # as with `no_sync`, where only the last pass sends
    for micro_batch in equal_passes(micro_batches, loss_of, last_differs):  # with fake tensors, repeats may be skipped
        with nullcontext() if micro_batch is micro_batches[-1] else before_last():
            with first_forward() if micro_batch is micro_batches[0] else nullcontext():
                loss = loss_of(micro_batch) if passes == 1 else loss_of(micro_batch) * (len(micro_batch) / len(batch))
            loss.backward()


def squared_norm(gradient: torch.Tensor | SparseGradient) -> torch.Tensor:
    """Return the square of a gradient's 2-norm, in float32 at least.

    Torch's `norm` adds one element after the other on a CPU. For a flat float32 gradient of 80 million elements the
    result is off by a percent, so this function cuts the gradient into rows, and adds up their squared norms.
    """
    if isinstance(gradient, SparseGradient):
        return torch.stack([squared_norm(values) for values in gradient.list_values()]).sum()
    flat = gradient.reshape(-1)
    dtype = torch.promote_types(gradient.dtype, torch.float32)
    row_length = 2**16
    remainder = len(flat) % row_length
    if remainder == len(flat):  # the gradient is shorter than one row
        return torch.linalg.vector_norm(flat, dtype=dtype).square()
    rows = (flat[remainder:] if remainder else flat).view(-1, row_length)
    total = torch.linalg.vector_norm(rows, dim=1, dtype=dtype).square().sum()
    return total.add_(torch.linalg.vector_norm(flat[:remainder], dtype=dtype).square()) if remainder else total


def clip_(gradients: Iterable[torch.Tensor], max_norm: float, total_norm: torch.Tensor) -> None:
    """Scale gradients in place as `torch.nn.utils.clip_grad_norm_` does.

    Args:
        total_norm: the 2-norm of the whole model's gradient, of which `gradients` may be shards.
    """
    factor = (max_norm / (total_norm + 1e-6)).clamp(max=1.0)
    for gradient in gradients:
        gradient.mul_(factor)


def clip_flat_(gradient: torch.Tensor, max_norm: float | None) -> None:
    """Clip the flat gradient of a whole model in place, unless `max_norm` is None."""
    if max_norm is not None:
        clip_([gradient], max_norm, squared_norm(gradient).sqrt())


def notes_of_passes(passes: int, batch_size: int) -> list[str]:
    """Return a warning if a batch is cut into more micro-batches than it has samples."""
    cause = f"algorithm.accumulate={passes} is more than algorithm.batch_size={batch_size}"
    return [f"{cause}: micro-batches have one sample"] if passes > batch_size else []
