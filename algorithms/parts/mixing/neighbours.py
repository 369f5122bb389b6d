"""The messages by which a replica averages with its neighbours in a graph."""

import torch

from algorithms.parts.compression.compressor import Compressor, Uncompressed
from algorithms.parts.mixing.compressed import CompressedAveraging
from algorithms.parts.mixing.matrices import GossipStep, Mixing
from algorithms.parts.replica.replica import Replica
from harness.errors import require
from harness.state.stateful import Stateful


class Neighbours(Stateful):
    """The workers that hold this worker's shard in the neighbouring replicas.

    A graph may change from one average to the next, so pass this object to `worker.state.track`.
    """

    stateful = ("_step",)

    def __init__(self, mixing: Mixing, replica: Replica) -> None:
        self._rows = [row.between(replica.peer) for row in mixing.rows(replica.count, replica.index)]
        self._step = -1

    def begin_average(self, vector: torch.Tensor) -> GossipStep:
        """Begin to send a vector to the neighbours, and to receive theirs. All replicas call this equally often.

        Returns:
            an object whose `finish()` waits, writes sum_j W[i, j] vector_j into the vector, and returns the vector. The
            vector must not change until then.
        """
        self._step += 1
        return GossipStep(vector, self._rows[self._step % len(self._rows)])

    def average_by_differences(
        self,
        vector: torch.Tensor,
        compressor: Compressor,
        *,
        consensus_step: float,
        generator: torch.Generator,
        uncompressed: torch.Tensor | None = None,
    ) -> CompressedAveraging:
        """Prepare to average one vector again and again by compressed differences, on a graph that does not change.

        Args:
            vector: the vector to average in place, which is equal on all replicas at first.
            compressor: the result of `Compression.require_contraction`.
            consensus_step: the fraction of the way to the average that the vector moves in a round.
            generator: this worker's random number generator.
            uncompressed: a few further values that are averaged with the vector, in place.

        Returns:
            an object whose `begin()` starts a round and returns the object, and whose `finish()` ends the round. Pass
            it to `worker.state.track` in place of the neighbours.
        """
        rule = "must have a period of 1 step where messages are compressed"
        require(len(self._rows) == 1, "algorithm/mixing", rule, len(self._rows))
        if not vector.numel():  # a worker's shard may be empty
            compressor = Uncompressed()
        return CompressedAveraging(vector, self._rows[0], compressor, consensus_step, generator, uncompressed)
