"""The order of layouts that fit: by time, except that among ties the safer ones come first."""

import math
from collections.abc import Iterator, Sequence
from typing import NamedTuple

TIGHT = 0.1  # fraction of a GPU's memory; with less free, fragmentation or a framework's buffers may end a run
RISK = 0.15  # fraction of a step that is given up to avoid a layout with a `risk`
AMPLE = 0.6  # the fraction above which more free memory is of no use
# Among ties, each 1% of a GPU's memory that is used counts as a step that is `WORTH` % longer. For comparison, doubling
# a micro-batch takes 15% or more of the memory, and shortens a step by up to 3%.
WORTH = 0.2
USUAL_ERROR = 0.05  # fraction of a step within which layouts tie if their error is unknown
MANY_GPUS = 128  # from this many GPUs on, a network that was not measured may be far slower than modelled
SLOWER_NETWORK = 3  # the largest result of `guess_slowdown`


def guess_slowdown(replicas: int) -> float:
    """Return how many times slower than modelled the collectives of this many GPUs may be.

    On the Ultra-Scale Playbook's cluster, all-reduces were no slower than sim_dgx's on 16 GPUs, and 3 times on 512.

    >>> guess_slowdown(8), guess_slowdown(128), guess_slowdown(4096)
    (1.0, 2.2, 3.0)
    """
    position = math.log2(replicas / 16) / math.log2(512 / 16)  # 0 at 16 GPUs, and 1 at 512
    return 1 + (SLOWER_NETWORK - 1) * min(max(position, 0.0), 1.0)


class Standing(NamedTuple):
    """The figures by which layouts are ranked.

    Args:
        free_frac: the fraction of the fullest GPU's memory that it leaves free.
        network_s: the seconds that its step would lose on a slower network; 0 if the network is not in doubt.
        has_slow_pipeline: whether it has a pipeline, in a framework whose pipelines were far slower than predicted.
    """

    step_s: float
    free_frac: float
    network_s: float = 0.0
    has_slow_pipeline: bool = False

    @property
    def risk(self) -> int:
        """2 if the layout may not run at all, 1 if it may be far slower than predicted, else 0."""
        return 2 if self.free_frac < TIGHT else int(self.has_slow_pipeline)

    @property
    def among_ties(self) -> tuple[int, float]:
        """The sort key of ties: its risk, and its step on a slow network with a surcharge for memory."""
        memory_surcharge = WORTH * max(0.0, AMPLE - self.free_frac)
        return self.risk, (self.step_s + self.network_s) * (1 + memory_surcharge)

    def rivals_s(self, error_frac: float) -> float:
        """Return the longest step of a layout that ties with this one, the fastest. A risk here widens the tie."""
        return self.step_s * (1 + max(error_frac, RISK if self.risk else 0.0))


def preferred(standings: Sequence[Standing], error_frac: float) -> Iterator[int]:
    """Yield the positions of the standings, the best first. Those within `error_frac` of the fastest are ties.

    >>> [*preferred([Standing(1.0, 0.05), Standing(1.02, 0.2), Standing(1.04, 0.4), Standing(1.2, 0.9)], 0.05)]
    [2, 1, 0, 3]
    """
    order = sorted(range(len(standings)), key=lambda index: standings[index].step_s)
    ties = [index for index in order if standings[index].step_s <= standings[order[0]].rivals_s(error_frac)]
    yield from sorted(ties, key=lambda index: standings[index].among_ties)
    yield from order[len(ties) :]
