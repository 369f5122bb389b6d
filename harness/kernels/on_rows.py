"""The base of kernels whose samples are sparse rows: those of a linear model, or its columns."""

from typing import override

import torch

from harness.kernels.base import Kernel
from harness.kernels.sparse_rows import SparseRows


class OnRows(Kernel):
    """A kernel whose samples are the sparse rows in its attribute `rows`."""

    rows: SparseRows

    @property
    @override
    def indptr(self) -> torch.Tensor:
        return self.rows.indptr

    @property
    @override
    def indices(self) -> torch.Tensor:
        return self.rows.indices

    @property
    @override
    def arrays(self) -> dict[str, torch.Tensor]:
        return super().arrays | {f"{self.rows_name}: values": self.rows.values}

    @property
    @override
    def num_coordinates(self) -> int:
        return self.rows.num_features
