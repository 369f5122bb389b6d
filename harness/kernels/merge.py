"""Merges a replica into the common model, in one compiled pass over both.

    common_j <- common_j + share * (model_j - known_j);  model_j <- common_j;  known_j <- common_j

So replicas exchange deltas (`algorithms/parts/shared_memory/replicas.py`). No other worker may merge into `common` at
the same time. Workers that share the replica may continue to update it: an update of coordinate j is lost if it falls
between the read and the write of model_j, which are some nanoseconds apart.
"""

import numpy as np
import torch
from numba import njit

from harness.errors import require

RELATIVE_COST = 0.08  # a cached parameter took 0.2 ns on a Xeon, where a nonzero of SparseLinearKernel took 2.5 ns


def merge(model: torch.Tensor, known: torch.Tensor, common: torch.Tensor, share: float) -> None:
    """Merge a replica, without the interpreter's lock.

    Args:
        model: the replica, float32 or float64, shape (parameters,), contiguous; the others have the same form.
        known: the model `common` as it was after the last merge.
        share: the fraction of the replica's changes that the common model takes, in (0, 1].
    """
    replica = model.numpy()
    merge_arrays(replica, known.numpy(), common.numpy(), replica.dtype.type(share))


def check_mergeable(*tensors: torch.Tensor) -> None:
    """Refuse tensors that `merge` cannot merge.

    Raises:
        UserError: if they differ in shape or dtype, are not contiguous, or are neither float32 nor float64.
    """
    first = tensors[0]
    are_alike = all(tensor.dtype == first.dtype and tensor.shape == first.shape for tensor in tensors)
    are_flat = first.dim() == 1 and all(tensor.is_contiguous() for tensor in tensors)
    rule = "must be given three contiguous tensors of one shape (parameters,), all float32 or all float64"
    forms = [(tuple(tensor.shape), tensor.dtype) for tensor in tensors]
    are_floats = first.dtype in (torch.float32, torch.float64)
    require(are_alike and are_flat and are_floats, "worker.memory.merge", rule, forms)


@njit(nogil=True, cache=True)
def merge_arrays(model: np.ndarray, known: np.ndarray, common: np.ndarray, share: float) -> None:
    """Do the work of `merge`. Compiled code can call this."""
    for j in range(len(model)):
        total = common[j] + share * (model[j] - known[j])
        common[j] = total
        known[j] = total
        model[j] = total
