"""Applies the run's data policy to its workers: which rows each one visits, and with whom it shares them."""

from dataclasses import replace
from functools import cached_property

from harness.core.contract.place import Place
from harness.core.program.program import Program
from harness.sampling.local_policies import Sharded
from harness.sampling.policies import Share


class Shares:
    """The share of every worker, as one rank sees them. Nothing in this object changes during a run.

    The workers of a split model take the same batches, and count as one worker here.

    Attributes:
        policy: the data policy. The workers of a divided stream each read their own share of it in storage order.
        index: the index of this rank's batch in a step.
        num_workers: the number of different batches in a step.
        parts: the samples of every worker if each has its own, else None.
    """

    def __init__(self, place: Place, program: Program) -> None:
        self._place = place
        self._budget = program.budget_samples
        self.policy = program.data if program.division is None else Sharded("storage")
        self.index, self.num_workers = program.share(place)
        self.parts = program.parts(self.num_workers) if program.division is None else None

    def find_mine(self, num_samples: int) -> Share:
        """Return this worker's share of a data set of this size."""
        return self._find_share(num_samples, self.index)

    def list_all(self, num_samples: int) -> list[Share]:
        """Return the share of each worker, by index."""
        return [self._find_share(num_samples, index) for index in range(self.num_workers)]

    def group_by_node(self, num_samples: int) -> dict[int | None, Share]:
        """Return the shards of the data, by the NUMA node whose memory holds them."""
        return {share.node: share for share in self.list_all(num_samples)}

    def count_epochs(self, num_samples: int) -> int:
        """Return the number of epochs that the fastest pool can reach."""
        shares = self.group_by_node(num_samples).values()
        return max((share.budget + share.extent - 1) // share.extent for share in shares)

    @cached_property
    def sample_fraction(self) -> float:
        """The fraction of all shards' samples that this worker has. It needs `parts`."""
        assert self.parts is not None
        return len(self.parts[self.index]) / sum(map(len, self.parts))

    def _find_share(self, num_samples: int, index: int) -> Share:
        share = self.policy.share(num_samples, self._budget, index, self._place.nodes[: self.num_workers])
        return share if self.parts is None else replace(share, own=self.parts[index])
