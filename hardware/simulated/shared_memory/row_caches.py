"""The rows of native kernels that caches still hold when a worker returns to them.

A worker visits all its rows before it visits one again, and a cache evicts the line that was used longest ago. So a
cache keeps all rows that its cores visit if these fit into it with the model, and otherwise keeps no row until its next
visit. Real caches still hold some rows if these only slightly exceed their size.
"""

import numpy as np
import torch

from hardware.simulated.shared_memory.core_cache import row_bytes
from hardware.simulated.shared_memory.memory import SharedMemory
from harness.kernels.base import Kernel


class RowCache:
    """A cache that holds either all rows that its cores visit, or none."""

    def __init__(self, cache_bytes: int) -> None:
        self._room_bytes = cache_bytes  # the size that is left after all visited rows
        self._visited: dict[int, np.ndarray] = {}  # whether each row has been visited, by the address of the rows

    def visit(self, kernel: Kernel, samples: np.ndarray, model_bytes: int) -> np.ndarray:
        """Visit rows, and return which of them were cached already, bool, shape (samples,)."""
        if self._room_bytes < model_bytes:
            return np.zeros(len(samples), bool)
        indptr = kernel.indptr.numpy()
        address = kernel.indices.data_ptr()
        visited = self._visited.setdefault(address, np.zeros(len(indptr) - 1, bool))
        were_cached = visited[samples]
        new = samples[~were_cached]
        visited[new] = True
        sample_bytes, nonzero_bytes = row_bytes(kernel)
        self._room_bytes -= len(new) * sample_bytes + int((indptr[new + 1] - indptr[new]).sum()) * nonzero_bytes
        return were_cached if self._room_bytes >= model_bytes else np.zeros(len(samples), bool)


class RowCaches:
    """The private cache of each core, and the shared cache of each socket or complex."""

    def __init__(self, memory: SharedMemory, num_ranks: int) -> None:
        self._cores = [memory.core(rank) for rank in range(num_ranks)]
        self._complexes = [memory.find_complex(rank) for rank in range(num_ranks)]
        self._own = {core: RowCache(memory.cache_bytes) for core in self._cores}
        self._shared = {core_complex: RowCache(memory.shared_cache_bytes) for core_complex in self._complexes}

    def visit(self, rank: int, kernel: Kernel, samples: torch.Tensor, model_bytes: int) -> tuple[float, float]:
        """Visit rows; return the fraction in the core's own cache, and the fraction only in the shared cache."""
        visited = kernel, samples.numpy(), model_bytes
        private = self._own[self._cores[rank]].visit(*visited)
        shared = self._shared[self._complexes[rank]].visit(*visited) & ~private
        return float(private.mean()), float(shared.mean())
