"""Linear support vector machine: f(w) = 1/n sum_i max(0, 1 - y_i x_i . w) + l2/2 |w|^2, y_i = -1 or +1.

The sparse SVM of Hogwild! (Niu, Recht, Re, Wright, NIPS 2011, equation 3).
"""

from dataclasses import dataclass
from typing import override

import torch

from harness.kernels.sparse_linear import HINGE, SQUARED_HINGE
from harness.problems.built_in.sparse_linear import SparseLinear


@dataclass(frozen=True)
class LinearSVM(SparseLinear):
    """Hinge loss on sparse rows; at the kink the subgradient is -y x.

    Args:
        squared: whether to square the hinge loss, which makes it smooth (the L2-loss SVM of liblinear).
    """

    squared: bool

    @property
    @override
    def loss_code(self) -> int:
        return SQUARED_HINGE if self.squared else HINGE

    def pointwise(self, margins: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        """Return max(0, 1 - ym), or its square, shape (batch,)."""
        hinge = (1 - labels * margins).clamp(min=0)
        return hinge.square() if self.squared else hinge
