"""Casts matrices to float8, with scales that follow from their largest magnitudes (Micikevicius et al., 2022).

                a scale for each                            gradients   scales
    tensorwise  matrix                                      e5m2        float32          torchao; Transformer Engine's
                                                                                         current scaling
    rowwise     row                                         e4m3        powers of two    torchao
    blockwise   128 elements of a row; 128 x 128 weights    e4m3        powers of two    DeepSeek-V3, arXiv:2412.19437
    mxfp8       32 elements of a row                        e4m3        e8m0             Mishra et al., arXiv:2506.08027

Inputs and weights are e4m3. A row runs along the dimension over which a matmul sums, so a matrix that takes part in two
matmuls is cast twice.

The output and both gradients of a tensorwise or rowwise layer were within 2e-7 of torchao's emulation (pytorch/ao at
36027d82d). A cast of mxfp8 equalled torchao's bit for bit.
"""

from dataclasses import dataclass
from math import inf
from typing import NamedTuple

import torch
from torch import Tensor
from torch.nn.functional import pad

from harness.errors import require

E4M3 = torch.float8_e4m3fn
MULTIPLE = 16  # float8 kernels need the sizes of matrices to be multiples of this
_LEAST = 1e-12  # the lower bound on the largest magnitude, for all-zero blocks; as in torchao


class Cast(NamedTuple):
    """A float8 matrix, or a stack of matrices, whose values are `data` times `scale`.

    Args:
        data: float8, shape (..., rows, columns). Columns are padded with zeros to whole blocks.
        scale: shape (..., blocks of rows, blocks of columns).
    """

    data: Tensor
    scale: Tensor

    def transposed(self) -> Cast:
        """Return a transposed copy of a matrix with one scale. Float8 kernels need row-major operands."""
        return Cast(self.data.mT.contiguous(), self.scale)

    def padded(self) -> Cast:
        """Return this matrix with its rows padded by zeros to a length that float8 kernels accept."""
        missing = -self.data.shape[-1] % MULTIPLE
        return Cast(pad(self.data, (0, missing)), self.scale) if missing else self

    def piece(self, number: int, count: int) -> Cast:
        """Return one of `count` equal ranges of the rows of an activation."""
        if count == 1:
            return self
        rows = slice(number * len(self.data) // count, (number + 1) * len(self.data) // count)
        return Cast(self.data[rows], self.scale if len(self.scale) == 1 else self.scale[rows])


@dataclass(frozen=True)
class ScalingRecipe:
    """A way to scale matrices.

    Args:
        capability: the lowest CUDA compute capability that has kernels for this recipe.
        block: the number of elements of a row that share a scale; 0 for the whole row.
        weight_rows: the number of rows of a weight that share a scale.
    """

    name: str
    capability: float
    block: int = 0
    weight_rows: int = 1
    gradient_dtype: torch.dtype = E4M3
    scale_dtype: torch.dtype = torch.float32

    @property
    def is_tensorwise(self) -> bool:
        """Whether a matrix has a single scale, so that one cast serves both the matrix and its transpose."""
        return self.name == "tensorwise"

    def cast(self, matrix: Tensor, dtype: torch.dtype = E4M3, rows: int = 1) -> Cast:
        """Return a matrix in float8, for a matmul that sums over its last dimension.

        Args:
            rows: the number of rows that share a scale.

        >>> data, scale = RECIPES["rowwise"].cast(torch.tensor([[1.0, 0.33], [100.0, 33.0]]))
        >>> (data.float() * scale).tolist()
        [[1.0, 0.34375], [96.0, 32.0]]
        """
        if self.is_tensorwise:
            return self.cast_by(matrix, self.factors(largest_of(matrix, (-2, -1)), dtype), dtype)
        height = matrix.shape[-2]
        width = self.block or max(1, matrix.shape[-1])
        missing = 0, -matrix.shape[-1] % width, 0, -height % rows  # the argument of `pad` that completes all blocks
        padded = pad(matrix, missing) if any(missing) else matrix
        shape = padded.shape[-2] // rows, rows, padded.shape[-1] // width, width
        blocks = padded.unflatten(-1, shape[2:]).unflatten(-3, shape[:2])  # dimensions -3 and -1 run within a block
        data, scale = self.cast_by(blocks, self.factors(largest_of(blocks, (-3, -1)), dtype), dtype)
        return Cast(data.view(padded.shape)[..., :height, :], scale.squeeze((-3, -1)))

    def cast_weight(self, weight: Tensor) -> Cast:
        """Return a weight in float8, for a matmul that sums over its last dimension."""
        return self.cast(weight, E4M3, self.weight_rows)

    def factors(self, largest: Tensor, dtype: torch.dtype) -> Tensor:
        """Return the float32 factors that bring these magnitudes to the top of a float8 dtype's range."""
        factors = (torch.finfo(dtype).max / largest.double().clamp(min=_LEAST)).float()
        return factors if self.is_tensorwise else factors.double().log2().floor().exp2().float()

    def cast_by(self, values: Tensor, factors: Tensor, dtype: torch.dtype) -> Cast:
        """Cast values to float8, scaled by the result of `factors`."""
        data = (values.float() * factors).to(dtype, memory_format=torch.contiguous_format)
        return Cast(data, factors.reciprocal().to(self.scale_dtype))


RECIPES = {
    recipe.name: recipe
    for recipe in (
        ScalingRecipe("tensorwise", 8.9, gradient_dtype=torch.float8_e5m2),
        ScalingRecipe("rowwise", 8.9),
        ScalingRecipe("blockwise", 9.0, block=128, weight_rows=128),
        ScalingRecipe("mxfp8", 10.0, block=32, scale_dtype=torch.float8_e8m0fnu),
    )
}


def recipe_of(setting: bool | str, field: str = "algorithm.float8") -> ScalingRecipe | None:
    """Return the recipe that a setting names; true means tensorwise, and false none. Refuse an unknown name."""
    require(setting in (False, True, *RECIPES), field, f"must be false, true or one of {', '.join(RECIPES)}", setting)
    if not setting:
        return None
    return RECIPES[setting if isinstance(setting, str) else "tensorwise"]


def largest_of(values: Tensor, dims: tuple[int, ...]) -> Tensor:
    """Return the largest magnitudes along `dims`, with `keepdim`; zeros for an empty tensor."""
    if not values.numel():
        return values.sum(dims, keepdim=True)
    return torch.linalg.vector_norm(values, inf, dims, keepdim=True)
