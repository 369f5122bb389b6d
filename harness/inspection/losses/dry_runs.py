"""Passes of a throw-away model that compare the gradient of a batch with the gradients of its parts.

Dropout and other noise are constant in them, and BatchNorm is in eval mode, since both would differ between a batch and
its parts.
"""

from collections.abc import Callable, Sequence, Sized
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple, Protocol

import torch
from torch import Tensor, nn

from harness.environment.dispatch_mode import DispatchMode
from harness.environment.torch_private import _BatchNorm, tree_leaves
from harness.inspection.gradients import COMPARED, backward_without_memory
from harness.inspection.losses.communication import communicates
from harness.inspection.losses.reductions import Reduction, Reductions
from harness.inspection.losses.sites import Site
from harness.inspection.losses.terms import LossTerms
from harness.inspection.rounding import Rounding
from harness.inspection.traits import Traits
from harness.state.buffers import kept_buffers
from harness.state.parameters import trainable
from harness.state.random_streams import GeneratorStates

_STEADY_DRAWS = 256  # this many random tensors of a pass get the same value


class Inspected(Protocol):
    """The members of a `Problem` that the dry run uses."""

    counting: Any
    _declares_count: bool
    _count: Callable[[Any], float]
    is_large: bool
    num_samples: int
    has_rows: bool
    training_stream: object
    traits: Traits
    samples_to_inspect: Callable[[], Tensor]
    gather: Callable[[Tensor], tuple[Tensor, ...]]
    _can_read_one: Callable[[], bool]
    as_batch: Callable[[tuple[Tensor, ...], int], Sized]
    loss: Callable[[nn.Module, Any], Tensor]


class _WithoutNoise(DispatchMode):
    """Gives all elements of a random tensor one value, which is the same in every pass. Dropout drops nothing.

    Args:
        level: the value of all random floats; None leaves the noise unchanged. The value varies after many draws, so
            that rejection sampling ends.
    """

    supports_higher_order_operators = True

    def __init__(self, level: float | None) -> None:
        super().__init__()
        self._level = level
        self._draws = 0

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        result = func(*args, **(kwargs or {}))
        name = getattr(func, "__name__", "")
        # A caller with its own generator may be making data, not noise.
        if self._level is None or (kwargs or {}).get("generator") is not None:
            return result
        if name.startswith("native_dropout."):  # the dropout operator of GPUs
            inputs, probability, is_training = args[:3]
            return inputs / (1 - probability if is_training and probability < 1 else 1), result[1].fill_(True)
        if name.startswith("bernoulli"):
            return result.fill_(1)
        if name.startswith(("rand.", "rand_like", "randn", "normal", "uniform", "exponential")):
            self._draws += 1
            return result.fill_((self._level + 0.618 * max(0, self._draws - _STEADY_DRAWS)) % 1)  # golden-ratio steps
        if name.startswith("randint."):
            self._draws += 1
            low, high = args[:2] if "low" in name else (0, args[0])
            return result.fill_(low + self._draws % (high - low))
        return result


class Read(NamedTuple):
    """A batch that was read: its indices and its rows. `rows` is None if the problem has no `gather`."""

    indices: Tensor
    rows: tuple[Tensor, ...] | None


@dataclass
class ForwardPass:
    """The result of one forward pass: its samples, its loss, the reductions seen, and any declared count."""

    samples: int
    rows: tuple[Tensor, ...] | None
    loss: Tensor
    watcher: Reductions
    count: float

    @property
    def found(self) -> dict[Site, Reduction]:
        """The reductions that have a gradient."""
        return {site: reduction for site, reduction in self.watcher.found.items() if reduction.node is not None}


class DryRuns:
    """Runs the forward and backward passes of a problem's model, without noise.

    Attributes:
        takes_rows: whether the problem's `loss` has taken rows in place of indices.
    """

    def __init__(self, problem: Inspected, model: nn.Module) -> None:
        self._problem = problem
        self._model = model
        self._parameters = trainable(model)
        for module in model.modules():
            script_class = getattr(module, "original_name", "")  # TorchScript keeps only the name of a module's class
            if isinstance(module, _BatchNorm) or script_class.startswith("BatchNorm"):
                module.eval()
        parameter = next(iter(self._parameters.values()))
        self._dtype = parameter.dtype
        self.device = parameter.device
        self.takes_rows = problem.has_rows
        self._noise: float | None = 0.1  # the constant that replaces random floats; None for true noise
        self._rounding = Rounding()

    @property
    def epsilon(self) -> float:
        """The machine epsilon of the coarsest format in which the passes so far have computed, at least float32's."""
        return max(self._rounding.epsilon, torch.finfo(torch.float32).eps)

    @property
    def is_coarse(self) -> bool:
        """Whether the passes so far have computed something with fewer digits than float32 has."""
        return self._rounding.epsilon > torch.finfo(torch.float32).eps

    @property
    def tolerance(self) -> float:
        """The relative error of a gradient that counts as rounding.

        It is about the square root of the epsilon, since rounding moves some inputs of a ReLU across 0. That of float64
        leaves room for a loss or a softmax in float32, as transformers computes them.
        """
        if self.is_coarse:
            return 0.1 if self._rounding.epsilon > torch.finfo(torch.float16).eps else 0.03
        return 1e-5 if self._dtype == torch.float64 else 1e-3

    def batches(self, samples: Sequence[int]) -> list[Read]:
        """Read a batch, and return its first half, its second half and the whole, all with the same augmentation."""
        generators = GeneratorStates.now()
        whole = self.batch(samples)
        middle = len(samples) // 2
        halves = slice(middle), slice(middle, None)
        is_augmented = generators.have_advanced()  # then reading the halves anew would give other rows
        if whole.rows and is_augmented and all(row.shape[:1] == (len(samples),) for row in whole.rows):
            return [*(Read(whole.indices[half], tuple(row[half] for row in whole.rows)) for half in halves), whole]
        return [*(self.batch(samples[half]) for half in halves), whole]

    def batch(self, samples: Sequence[int]) -> Read:
        """Read a batch."""
        indices = torch.tensor(samples, dtype=torch.int32, device=self.device)
        return Read(indices, self._problem.gather(indices) if self._problem.has_rows else None)

    def forward(self, batch: Read, in_model: bool = False) -> ForwardPass:
        """Compute a batch's loss, and leave model and rows as they were. `in_model` watches the model's code too."""
        if batch.rows and self.takes_rows:
            try:
                rows = self._problem.as_batch(tuple(row.clone() for row in batch.rows), len(batch.indices))
                return self._forward(rows, batch, in_model)
            except torch.OutOfMemoryError:
                raise
            except Exception:  # a user's `loss` may need indices; any other error recurs with indices
                self.takes_rows = False
        try:
            return self._forward(batch.indices, batch, in_model)
        except RuntimeError, ValueError, IndexError:  # constant noise may have selected nothing
            if self._noise is None:
                raise
            self._noise = None
            self.takes_rows = self._problem.has_rows
            return self.forward(batch, in_model)

    def communicates(self, batch: Read) -> bool:
        """Return whether the loss of a batch would exchange tensors with other ranks, if there were any."""
        with kept_buffers(self._model, self._problem.traits.rewritten), _WithoutNoise(self._noise):
            return communicates(lambda: self._problem.loss(self._model, batch.indices))

    def change_noise(self) -> None:
        """Switch the constant that replaces random floats, in case a random mask has selected nothing."""
        self._noise = self._noise and 1 - self._noise  # None stays None

    def _forward(self, samples: Sized, batch: Read, in_model: bool) -> ForwardPass:
        count = self._problem._count(samples) if self._problem._declares_count else len(samples)
        with (
            kept_buffers(self._model, self._problem.traits.rewritten),
            _WithoutNoise(self._noise),
            self._rounding,
            Reductions(in_model).watching() as watcher,
        ):
            return ForwardPass(len(samples), batch.rows, self._problem.loss(self._model, samples), watcher, count)

    def gradient(self, *losses: Tensor) -> list[Tensor]:
        """Return a sample of the elements of each parameter's gradient, for the sum of these losses."""
        with _WithoutNoise(self._noise):  # activation checkpointing runs the forward pass again
            sampled = backward_without_memory(self._model, [loss for loss in losses if loss.requires_grad], COMPARED)
        return [sampled[name] if name in sampled else weight.new_zeros(1) for name, weight in self._parameters.items()]

    def in_halves(self, halves: Sequence[Read], terms: LossTerms) -> tuple[list[ForwardPass], list[Tensor]]:
        """Return the passes of the halves of a batch, and the gradient that they give with the factors of `terms`."""
        passes = [self.forward(half, terms.in_model) for half in halves]
        if terms.is_declared:
            counted = [half_pass for half_pass in passes if half_pass.count]
            total = sum(half_pass.count for half_pass in counted)
            return passes, self.gradient(*(half_pass.loss * (half_pass.count / total) for half_pass in counted))
        if terms.is_weighted:
            totals = {}
            for site in terms.counted:
                totals[site] = sum(half_pass.found[site].count for half_pass in passes if site in half_pass.found)
            for half_pass in passes:
                terms.weigh_(half_pass.found, share=0.5, totals=totals, multiplier=0.5)
        multiplier = 1.0 if terms.is_sum else 0.5
        return passes, self.gradient(*(half_pass.loss * multiplier for half_pass in passes))

    def injected(self, batch: Read) -> set[Site]:
        """Return the reductions that get a gradient even from a zeroed loss, as injected auxiliary losses do."""
        forward_pass = self.forward(batch, in_model=True)
        sites = set[Site]()

        def note(site: Site, grads: Any) -> None:
            if any(bool(grad.any()) for grad in tree_leaves(grads) if grad):
                sites.add(site)

        for site, reduction in forward_pass.found.items():
            reduction.node.register_prehook(partial(note, site))
        self.gradient(forward_pass.loss * 0)
        return sites

    def difference(self, gradients: Sequence[Tensor], expected: Sequence[Tensor]) -> float:
        """Return the relative error of some gradients; 0 if they differ from `expected` only by rounding."""
        if measure_worst_error(gradients, expected) <= self.tolerance:
            return 0.0
        errors, norms = _compute_errors(gradients, expected)
        return float((errors.norm() / norms.norm()).nan_to_num(1.0, 1.0))


def measure_worst_error(gradients: Sequence[Tensor], expected: Sequence[Tensor]) -> float:
    """Return the largest error of a parameter, relative to the norm of its gradient plus 3% of the largest norm."""
    errors, norms = _compute_errors(gradients, expected)
    if not norms.isfinite().all() or not errors.any():
        return 0.0
    return float((errors / (norms + 0.03 * norms.max())).max())


def _compute_errors(gradients: Sequence[Tensor], expected: Sequence[Tensor]) -> tuple[Tensor, Tensor]:
    """Return the norm of each parameter's error, and that of its expected gradient."""
    errors = torch.stack([(actual - exact).norm().double() for actual, exact in zip(gradients, expected, strict=True)])
    return errors, torch.stack([gradient.norm().double() for gradient in expected])
