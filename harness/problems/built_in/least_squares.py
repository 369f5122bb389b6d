"""Least squares with a known optimum: f(w) = 1/2n |A w - b|^2 + l2/2 |w|^2.

A = sqrt(n) U diag(s) V' with random orthonormal U and V, so that the Hessian A'A/n has exactly the eigenvalues s^2,
which fall geometrically from 1 to 1 / condition. b = A w* + noise, w* normal.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Annotated, ClassVar, override

import torch
from torch import nn

from harness.errors import require
from harness.kernels.minibatch import DENSE_PASS
from harness.kernels.sparse_linear import SQUARES, SparseLinearKernel
from harness.kernels.sparse_rows import SparseRows
from harness.problems.batch import Samples
from harness.problems.native_loss import NativeLoss, NativePass
from harness.rules import Natural, NonNegative, Several, Within


class DenseLinear(nn.Module):
    """The map x -> x . w, with one parameter `weight`, shape (features,), which starts at zero."""

    def __init__(self, num_features: int, dtype: torch.dtype, device: torch.device) -> None:
        super().__init__()
        self.weight = nn.Parameter(torch.zeros(num_features, dtype=dtype, device=device))

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        """Map shape (batch, features) to (batch,)."""
        return inputs @ self.weight


@dataclass(frozen=True)
class LeastSquares(NativeLoss):
    """Dense least squares on random data.

    Args:
        samples: n, the number of rows of A.
        features: the number of columns of A.
        condition: condition number of the Hessian A'A/n.
        noise: standard deviation of the noise in b.
        l2: factor of |w|^2 / 2 in the objective.
        seed: the seed from which A and b are drawn.
    """

    loss_reads: ClassVar[tuple[str, ...]] = ("matrix", "labels")

    samples: int
    features: Several
    condition: Annotated[float, Within(1)]
    noise: NonNegative
    l2: NonNegative
    seed: Natural

    def __post_init__(self) -> None:
        super().__post_init__()
        rule = f"must be >= problem.features={self.features}"
        require(self.samples >= self.features, "problem.samples", rule, self.samples)

    @property
    @override
    def num_samples(self) -> int:
        return len(self.matrix)

    @cached_property
    def matrix(self) -> torch.Tensor:
        """The matrix A, of `dtype`, shape (samples, features)."""
        return self._exact[0].to(getattr(torch, self.dtype))

    @cached_property
    def labels(self) -> torch.Tensor:
        """The vector b, of `dtype`, shape (samples,)."""
        return self._exact[1].to(getattr(torch, self.dtype))

    @cached_property
    def optimum(self) -> torch.Tensor:
        """The minimiser of f, float64, shape (features,). The regulariser acts as extra rows of A with the label 0."""
        matrix, labels = self._exact
        extra_rows = math.sqrt(self.l2 * len(labels)) * torch.eye(self.features, dtype=torch.float64)
        labels = torch.cat([labels, labels.new_zeros(self.features)])
        return torch.linalg.lstsq(torch.cat([matrix, extra_rows]), labels.unsqueeze(1)).solution.squeeze(1)

    @cached_property
    @override
    def kernel(self) -> SparseLinearKernel:
        # The compiled loop reads only sparse rows, so give it A in CSR format, with every entry stored.
        indptr = torch.arange(0, self.matrix.numel() + 1, self.features)
        indices = torch.arange(self.features, dtype=torch.int32).repeat(self.samples)
        rows = SparseRows(indptr, indices, self.matrix.view(-1), self.features)
        return SparseLinearKernel(rows, self.labels, SQUARES, self.l2)

    def build_model(self, device: torch.device, seed: int) -> DenseLinear:
        """Return a model of zeros, whatever the seed."""
        return DenseLinear(self.features, self.matrix.dtype, device)

    @override
    def gather(self, samples: torch.Tensor) -> tuple[torch.Tensor, ...]:
        return self.matrix.index_select(0, samples), self.labels.index_select(0, samples)

    @override
    def describe_pass(self) -> NativePass:
        return NativePass(DENSE_PASS, DenseLinear, [(self.features,)], SQUARES, self.l2)

    @override
    def data_of_pass(self, rows: tuple[torch.Tensor, ...] | None) -> Sequence[torch.Tensor]:
        return rows or (self.matrix, self.labels)  # the compiled pass reads a gathered batch, or else all data

    def torch_loss(self, model: nn.Module, samples: Samples) -> torch.Tensor:
        """Return 1/2 mean (a_i . w - b_i)^2 over the batch, plus the regulariser."""
        rows, labels = self.rows_of(samples)
        errors = model(rows) - labels  # (batch,)
        mean = 0.5 * errors.square().mean()
        return mean + 0.5 * self.l2 * next(model.parameters()).square().sum() if self.l2 else mean

    @torch.no_grad()
    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """Return the objective, computed in float64."""
        return {"train/loss": self._compute_objective(next(model.parameters()).detach().cpu().double())}

    @torch.no_grad()
    @override
    def evaluate_ensemble(self, models: Sequence[nn.Module]) -> dict[str, float]:
        weights = torch.stack([next(model.parameters()).detach().cpu().double() for model in models])
        return {"train/loss": self._compute_objective(weights)}

    def _compute_objective(self, weights: torch.Tensor) -> float:
        """Return f at weights of shape (features,). Several models average their predictions and their regularisers."""
        matrix, labels = self._exact
        models = torch.atleast_2d(weights)  # (models, features)
        squares = (matrix @ models.mean(0) - labels).square().mean()
        return float(0.5 * squares + 0.5 * self.l2 * models.square().sum(1).mean())

    @cached_property
    def _exact(self) -> tuple[torch.Tensor, torch.Tensor]:
        """A and b in float64."""
        generator = torch.Generator().manual_seed(self.seed)

        def normal(*shape: int) -> torch.Tensor:
            return torch.randn(*shape, generator=generator, dtype=torch.float64)

        left, _ = torch.linalg.qr(normal(self.samples, self.features))
        right, _ = torch.linalg.qr(normal(self.features, self.features))
        eigenvalues = torch.logspace(0, -math.log10(self.condition), self.features, dtype=torch.float64)
        matrix = math.sqrt(self.samples) * (left * eigenvalues.sqrt()) @ right.T
        return matrix, matrix @ normal(self.features) + self.noise * normal(self.samples)
