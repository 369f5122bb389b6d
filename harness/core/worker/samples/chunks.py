"""Decides how many samples a worker claims at once for a native kernel. These samples are called a chunk.

Probes are extra snapshots that locate the target. In a run with probes, chunks grow with the samples so far, and depend
on neither the budget nor the evaluation points. So the workers' updates interleave in the same way with any budget and
points, and the probes see the same models. Only the last chunks of a run shrink, so that the workers finish together.
Real threads, whose order is up to timing anyway, claim the pieces of a chunk one by one.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass, replace

FIRST_CHUNKS = 64  # at first, each worker would take this many chunks in an epoch
LAST_CHUNK_FRAC = 0.01  # chunks shrink down to this fraction of a worker's part of the budget


@dataclass(frozen=True)
class Chunking:
    """The rule for the chunks of a run.

    Args:
        num_samples: the size of the training set.
        budget: the samples of the run.
        growth: the largest chunk, as a fraction of the samples so far; None if chunks do not grow.
        piece: the most samples between two calls of `observe`, so that every evaluation point gets its row.
    """

    num_samples: int
    budget: int
    num_workers: int
    growth: float | None
    piece: int


class ChunkSize(int):
    """A batch size that is only an upper limit: the sampler may hand out fewer samples.

    >>> size = ChunkSize(500, Chunking(12_800, budget=50_000, num_workers=2, growth=0.025, piece=200))
    >>> [size.after(samples) for samples in (0, 8_000, 30_000, 49_400)], [*size.cut_pieces(500)]
    ([100, 200, 500, 300], [(0, 200), (200, 200), (400, 100)])
    """

    rule: Chunking

    def __new__(cls, most: int, rule: Chunking) -> ChunkSize:
        """Return a size of at most `most` samples."""
        size = super().__new__(cls, most)
        size.rule = rule
        return size

    def __reduce__(self) -> tuple:
        return ChunkSize, (int(self), self.rule)

    def after(self, samples: int) -> int:
        """Return the size of the chunk that follows this many claimed samples of all workers."""
        rule = self.rule
        size = min(self, max(rule.budget - samples, LAST_CHUNK_FRAC * rule.budget) / rule.num_workers)
        if rule.growth is not None:  # the chunks grow, from the size of the first ones
            size = min(size, max(rule.num_samples / (FIRST_CHUNKS * rule.num_workers), rule.growth * samples))
        return max(1, int(size))

    def cut_pieces(self, size: int) -> Iterator[tuple[int, int]]:
        """Yield the offset and the size of each piece of a chunk."""
        for offset in range(0, size, self.rule.piece):
            yield offset, min(self.rule.piece, size - offset)

    def limit_to(self, most: int) -> ChunkSize:
        """Return a size of at most `most` samples, with the same rule."""
        return ChunkSize(min(self, most), self.rule)

    def divide_period(self, period: int) -> ChunkSize:
        """Return a size for a worker that does something every `period` samples: equal chunks that add up to it."""
        size = math.ceil(period / math.ceil(period / self))
        return ChunkSize(size, replace(self.rule, growth=None, piece=size))
