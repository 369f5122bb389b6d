"""A worker's copy of the model, with the steps that most training loops share.

model = FlatModel(self, problem, problem.build_model(worker.device, worker.seed))
optimizer = FlatOptimizer(self.optimizer, model.weights, model.gradient, self.learning_rate)
for batch in worker.batches(problem, self.batch_size):
    model.backward(batch)
    model.step(optimizer)
    worker.observe(model.weights, len(batch))
"""

from collections.abc import Sequence
from contextlib import nullcontext

import torch
from torch import nn

from algorithms.flat import flatten_, layout_behind
from algorithms.parts.optimizers.built_in import FlatOptimizer
from algorithms.parts.step.gradient import Block, GradientAlgorithm, backward, clip_flat_
from algorithms.parts.step.unused import UnusedParameters
from harness.core.contract.inner_work import inner_work
from harness.problems.base import Problem
from harness.problems.batch import Samples
from harness.state.parameters import Slot


class FlatModel:
    """A module with flat parameters, and an algorithm's gradient accumulation, autocast and clipping.

    Args:
        weights: the vector that the parameters become views of; see `flatten_`, also for `layout`.

    Attributes:
        weights: the trainable parameters, shape (parameters,).
        gradient: their gradient, of the same shape.
        layout: where each parameter lies in both vectors.
        unused: finds the parameters that have got no gradient since the last step.
    """

    def __init__(
        self,
        algorithm: GradientAlgorithm,
        problem: Problem,
        module: nn.Module,
        weights: torch.Tensor | None = None,
        layout: Sequence[Slot] | None = None,
    ) -> None:
        self.module, self._algorithm, self._problem = module, algorithm, problem
        self.weights, self.gradient = flatten_(module, weights, layout=layout)
        self.layout, self.unused = layout_behind(self.gradient), UnusedParameters(module)
        self._loss = algorithm.loss_of(problem, module)

    @inner_work
    def backward(self, batch: Samples, first_forward: Block = nullcontext) -> None:
        """Add the gradient of the mean loss over a batch, with gradient accumulation and autocast."""
        backward(self._loss, batch, self._algorithm.micro_batches_of(self._problem, batch), nullcontext, first_forward)

    def clip(self) -> None:
        """Clip the gradient by its global norm, if `max_grad_norm` is set."""
        clip_flat_(self.gradient, self._algorithm.max_grad_norm)

    def zero_grad(self) -> None:
        """Set the gradient to zero, and count all parameters as unused."""
        self.gradient.zero_()
        self.unused.reset()

    @inner_work
    def step(self, flat_optimizer: FlatOptimizer, learning_rate: float | None = None) -> None:
        """Clip this worker's gradient, take an optimizer step, and zero the gradient."""
        self.clip()
        if flat_optimizer.is_plain:  # a gradient of zeros changes nothing, so unused parameters need not be found
            flat_optimizer.step(learning_rate)
            self.gradient.zero_()
        else:
            flat_optimizer.step(learning_rate, self.unused.names())
            self.zero_grad()
