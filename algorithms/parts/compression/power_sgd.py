"""PowerSGD: the mean of all workers' matrices, in factors of low rank (Vogels, Karimireddy and Jaggi, NeurIPS 2019).

    for every layer's matrix:                                     (Algorithm 1, one step of subspace iteration)
        P  <-  mean over workers of M_i Q;   P  <-  orthonormal columns of P
        Q  <-  mean over workers of M_i' P                        the next step reuses Q if `warm_start`
        all decode  P Q',  the mean over workers of  P (M_i' P)'
    M_i  <-  this step's matrix plus the error of the previous P (M_i' P)'            (Algorithm 2, error feedback)

A layer with more than two dimensions is flattened to a matrix from dimension 1 on. Vectors are not compressed,
nor is an n x m matrix whose factors would be no smaller: r (n + m) >= n m. Each step sends two messages: one with P
of all layers and the uncompressed tensors, and one with Q of all layers. `begin` overlaps only the first. A
large model sends these two for each bucket (`buckets.py`).

We deviate in the feedback. A worker feeds back the error of its own part of P Q', and not the error of the mean. The
mean over workers is the same, and so are all models, but differences between workers do not accumulate in their
feedback. Columns are made orthonormal by QR, which can handle zeros, not by Gram-Schmidt.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from math import prod
from typing import override

import torch
import torch.distributed as dist

from algorithms.parts.compression.averaging import Averaging, CollectiveAveraging
from algorithms.parts.compression.buckets import BUCKET, InBuckets, count_elements, is_large
from algorithms.parts.compression.compressor import Compression
from algorithms.parts.compression.error_feedback import ErrorFeedback
from algorithms.parts.sums import find_sum_dtype
from harness.core.worker import Worker
from harness.rules import Count


@dataclass(frozen=True)
class PowerSGD(Compression):
    """Sends low-rank factors of each layer's gradient matrix.

    Args:
        matrix_rank: the number of columns of the factors, r.
        warm_start: whether the power iteration starts from the previous step's Q instead of a random Q.
        error_feedback: whether the compression error is added to the next vector.
    """

    matrix_rank: Count
    warm_start: bool
    error_feedback: bool

    @override
    def _build_mean(self, shapes: Sequence[torch.Size], worker: Worker, group: dist.ProcessGroup | None) -> Averaging:
        averaging_of = partial(MeanOfMatrices, self, worker=worker, group=group)
        if is_large(count_elements(shapes), group):
            return InBuckets(shapes, BUCKET, averaging_of)
        return averaging_of(shapes)

    def is_smaller(self, shape: Sequence[int]) -> bool:
        """Return whether the factors of a parameter are smaller than the parameter."""
        rows, columns = _find_matrix_shape(shape)
        return self.matrix_rank * (rows + columns) < rows * columns


class MeanOfMatrices(CollectiveAveraging):
    """Averages flat vectors of parameters with these `shapes` across workers, by low-rank factors of each matrix."""

    stateful = ("_generator", "feedback", "_q")

    def __init__(
        self,
        compression: PowerSGD,
        shapes: Sequence[Sequence[int]],
        worker: Worker,
        group: dist.ProcessGroup | None = None,
    ) -> None:
        super().__init__(group)
        self._compression = compression
        self._generator = torch.Generator().manual_seed(worker.seed)  # all workers draw the same Q
        self.feedback = ErrorFeedback() if compression.error_feedback else None
        self._shapes = [_find_matrix_shape(shape) for shape in shapes]
        self._in_factors = [compression.is_smaller(shape) for shape in shapes]  # whether each is sent as P and Q
        self._q: list[torch.Tensor] = []  # the last step's mean Q of each factorized matrix, shape (columns, r)

    @override
    def _run(self, vector: torch.Tensor, async_op: bool) -> Iterator[dist.Work | None]:
        corrected = vector if self.feedback is None else self.feedback.corrected(vector)
        wholes, matrices = self._split_vector(corrected)  # `wholes` are the tensors that are sent uncompressed
        # The first message has the uncompressed tensors, and P = M_i Q of each matrix.
        first_parts = [*wholes, *map(torch.mm, matrices, self._choose_initial_q(matrices), strict=True)]
        total = _concatenate(first_parts)
        yield dist.all_reduce(total, group=self._group, async_op=async_op)
        means = self._split_into_means(total, first_parts)
        mean_wholes = means[: len(wholes)]
        mean_p = means[len(wholes) :]  # each has the shape (rows, r); QR makes it orthonormal, in at least float32
        p = [torch.linalg.qr(mean.to(find_sum_dtype(mean.dtype))).Q.to(mean.dtype) for mean in mean_p]
        # The second message has Q = M_i' P of each matrix.
        local_q = [matrix.T @ left for matrix, left in zip(matrices, p, strict=True)]
        if self.feedback is not None:
            self.feedback.record(corrected, self._reconstruct(wholes, p, local_q))
        if local_q:
            total = _concatenate(local_q)
            dist.all_reduce(total, group=self._group)
            self._q = self._split_into_means(total, local_q)
        vector.copy_(self._reconstruct(mean_wholes, p, self._q))

    def _choose_initial_q(self, matrices: list[torch.Tensor]) -> list[torch.Tensor]:
        """Return the Q that the power iteration starts from: the previous step's, or a random one."""
        if self._q and self._compression.warm_start:
            return self._q
        sizes = [(matrix.shape[1], self._compression.matrix_rank) for matrix in matrices]
        return [torch.randn(size, generator=self._generator).to(matrices[0]) for size in sizes]

    def _split_vector(self, vector: torch.Tensor) -> tuple[list[torch.Tensor], list[torch.Tensor]]:
        """Return two lists of views: the tensors that are sent uncompressed, and the tensors that are factorized."""
        parts = vector.split([rows * columns for rows, columns in self._shapes])
        views = [part.view(shape) for part, shape in zip(parts, self._shapes, strict=True)]
        pairs = list(zip(views, self._in_factors, strict=True))
        wholes = [view for view, is_factorized in pairs if not is_factorized]
        matrices = [view for view, is_factorized in pairs if is_factorized]
        return wholes, matrices

    def _reconstruct(self, wholes: list[torch.Tensor], p: list[torch.Tensor], q: list[torch.Tensor]) -> torch.Tensor:
        """Return the flat vector, in which each parameter is the next of `wholes`, or else the next product P Q'."""
        uncompressed = iter(wholes)
        products = (torch.mm(left, right.T) for left, right in zip(p, q, strict=False))
        parts = (next(products if is_factorized else uncompressed) for is_factorized in self._in_factors)
        return torch.cat([part.reshape(-1) for part in parts])

    def _split_into_means(self, total: torch.Tensor, parts: list[torch.Tensor]) -> list[torch.Tensor]:
        """Turn the sum of all workers' flattened tensors into the mean of each, in place."""
        total /= dist.get_world_size(self._group)
        split = total.split([part.numel() for part in parts])
        return [mean.view(part.shape) for mean, part in zip(split, parts, strict=True)]


def _concatenate(parts: list[torch.Tensor]) -> torch.Tensor:
    return torch.cat([part.reshape(-1) for part in parts])


def _find_matrix_shape(shape: Sequence[int]) -> tuple[int, int]:
    """Return the shape (n, m) of a parameter that is flattened to a matrix.

    >>> _find_matrix_shape((8, 3, 5, 5)), _find_matrix_shape((7,)), _find_matrix_shape(())
    ((8, 75), (7, 1), (1, 1))
    """
    return prod(shape[:1]), prod(shape[1:])
