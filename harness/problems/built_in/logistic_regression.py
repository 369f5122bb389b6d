"""Logistic regression: f(w) = 1/n sum_i log(1 + exp(-y_i x_i . w)) + l2/2 |w|^2, y_i = -1 or +1.

A standard problem of asynchronous SGD on sparse data; Hogwild! (Niu, Recht, Re, Wright, NIPS 2011) uses the hinge loss
instead.
"""

from dataclasses import dataclass

import numpy as np
import torch
from torch.nn.functional import logsigmoid, softplus
from typing_extensions import override

from harness.kernels.sparse_linear import LOGISTIC
from harness.problems.built_in.sparse_linear import SparseLinear

CURVATURE_ROWS = 2048
POWER_ITERATIONS = 10


@dataclass(frozen=True)
class LogisticRegression(SparseLinear):
    """Logistic loss on sparse rows."""

    @property
    @override
    def loss_code(self) -> int:
        return LOGISTIC

    def pointwise(self, margins: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        """Return log(1 + exp(-ym)), shape (batch,)."""
        return softplus(-labels * margins)

    def estimate_curvature(self) -> float:
        """Return the largest eigenvalue of the Hessian at w = 0, where it is highest, from evenly spaced rows."""
        samples = torch.arange(0, self.num_samples, -(-self.num_samples // CURVATURE_ROWS))
        indices, values, offsets = (each.numpy() for each in self.rows.gather(samples))
        rows = np.repeat(np.arange(len(samples)), np.diff(offsets, append=len(indices)))
        features, columns = np.unique(indices, return_inverse=True)
        vector = np.random.default_rng(0).random(len(features))
        for _ in range(POWER_ITERATIONS):
            margins = np.bincount(rows, values * vector[columns]) / (np.linalg.norm(vector) or 1.0)
            vector = np.bincount(columns, values * margins[rows]) / len(samples)
        return float(np.linalg.norm(vector)) / 4 + self.l2

    def together(self, margins: torch.Tensor) -> torch.Tensor:
        """Return the log-odds of the mean probability, shape (batch,)."""
        return logsigmoid(margins).logsumexp(0) - logsigmoid(-margins).logsumexp(0)
