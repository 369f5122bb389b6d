"""Averages a worker's vector with its neighbours by compressed differences: CHOCO-Gossip and quantized push-sum.

    q_i  <-  Q(x_i - u_i);   send q_i to the neighbours, receive theirs
    u_i  <-  u_i + q_i                                 the neighbours' estimate of x_i
    h_i  <-  h_i + sum over neighbours j of W[i, j] q_j        = sum of W[i, j] u_j, kept without keeping the u_j
    x_i  <-  x_i + gamma * (W[i, i] u_i + h_i - u_i)

(Koloskova, Stich and Jaggi, ICML 2019, Algorithm 1.) If the columns of W sum to 1, the changes of the x_i sum to 0 for
any Q, so that the average stays the same. With weights that are averaged likewise, but not compressed, this is
push-sum. Taheri, Mokhtari, Hassani and Pedarsani (ICML 2020, Algorithm 1) have gamma = 1, which needs a fine Q. A
smaller gamma works with any contraction (Toghani and Uribe, arXiv:2204.08160). W must be the same at every step,
because workers build on what their neighbours have received before.
"""

from typing import Self

import torch

from algorithms.parts.compression.bits import join_bytes
from algorithms.parts.compression.compressor import Compressor
from algorithms.parts.compression.differences import KnownByDifferences
from algorithms.parts.mixing.matrices import MixingRow, begin_messages
from algorithms.parts.sums import FEW, upcast_for_sum
from harness.state.stateful import Stateful


class CompressedAveraging(Stateful):
    """Averages one worker's vector with its neighbours' vectors by compressed differences.

    Args:
        vector: x_i, written in place, shape (n,). All workers begin with the same values.
        row: this worker's row of the mixing matrix W.
        step: the step size gamma of the averaging.
        generator: this worker's random number generator.
        whole: optional values that are averaged in the same way, in place, but sent uncompressed, shape (m,). These
            are push-sum's weights, for example. Their bytes come first in each message.
    """

    stateful = ("_known", "_neighbours_sum")

    def __init__(
        self,
        vector: torch.Tensor,
        row: MixingRow,
        compressor: Compressor,
        step: float,
        generator: torch.Generator,
        whole: torch.Tensor | None = None,
    ) -> None:
        self._vector = vector
        self._whole = whole
        self._row = row
        self._step = step
        self._compressor = compressor
        self._generator = generator
        self._known = KnownByDifferences(compressor, vector)  # u_i in the module docstring
        # This is h_i. At first every u_j equals this worker's vector, so h_i is the vector times the sum of W[i, j].
        self._neighbours_sum = self._upcast_if_many(vector) * sum(row.receives.values())
        self._whole_bytes = 0 if whole is None else whole.nbytes

    @property
    def known(self) -> torch.Tensor:
        """The neighbours' estimate of the vector, u_i."""
        return self._known.vector

    def begin(self) -> Self:
        """Start the sends and receives of one round. The caller may change the vector before `finish`."""
        message = self._known.encode(self._vector, self._generator)  # returns q_i, and adds it to u_i
        message = message if self._whole is None else join_bytes(self._whole, message)
        self._buffers = {rank: torch.empty_like(message) for rank in self._row.receives}
        self._works = begin_messages(dict.fromkeys(self._row.sends, message), self._buffers)
        return self

    def finish(self) -> None:
        """Wait for the neighbours' messages, and move the vector towards the average."""
        for work in self._works:
            work.wait()
        if self._whole is not None:
            self._average_whole(self._whole)
        for rank, buffer in self._buffers.items():
            decoded = self._compressor.decode(buffer[self._whole_bytes :], self._vector)
            self._neighbours_sum.add_(decoded, alpha=self._row.receives[rank])
        self_weight = self._row.own  # W[i, i]
        change = torch.add(self._neighbours_sum, self.known, alpha=self_weight - 1)  # h_i + W[i, i] u_i - u_i
        self._vector.add_(change, alpha=self._step)

    def _upcast_if_many(self, vector: torch.Tensor) -> torch.Tensor:
        """Widen a 16-bit vector to float32 if so many neighbours are added to it that their terms would be lost."""
        return upcast_for_sum(vector) if len(self._row.receives) > FEW else vector

    def _average_whole(self, whole: torch.Tensor) -> None:
        """Move the uncompressed values y towards their average: y_i += gamma * (sum_j W[i, j] y_j - y_i)."""
        change = self._upcast_if_many(whole) * (self._row.own - 1)
        for rank, buffer in self._buffers.items():
            change.add_(buffer[: self._whole_bytes].view(whole.dtype), alpha=self._row.receives[rank])
        whole.add_(change, alpha=self._step)
