"""Data policies under which every worker has samples of its own, and visits only those.

    sharded    equal parts, drawn at random: all workers see the same distribution
    by_label   a few shards of the samples sorted by label: workers see different labels
    dirichlet  every label divided at random, less equally the smaller `alpha` is
    by_user    whole users of the data, or the parts of a partition of your own

A worker goes through its own samples again and again, in a fresh permutation every time, which depends on the seed, the
rank and the number of the pass. All workers share one budget: synchronous workers take equal batches, however many
samples they have; asynchronous ones claim the next batch as soon as they ask, so that a fast worker visits its own
samples more often. A single worker has all samples.

So a sample of a small shard counts more than one of a large shard, while `train/loss` pools them all. With
`weights: size` training minimises that pooled loss (harness/core/worker/samples/size_weights.py). That is the default
for unequal shards (harness/runner/defaults/placement.py).
"""

from abc import abstractmethod
from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass
from typing import ClassVar, Literal, override

import numpy as np

from harness.errors import UserError
from harness.problems.base import Problem
from harness.rules import Count, Positive, optional
from harness.sampling import splits
from harness.sampling.policies import DataPolicy, Share, Unpermuted
from harness.sampling.splits import IID, Split


@dataclass(frozen=True)
class LocalData(DataPolicy):
    """A data policy under which every worker has samples of its own.

    Args:
        weights: whether the workers' gradients count equally, or in proportion to the sizes of their shards.
    """

    option: ClassVar[str]  # the override that selects this policy
    remedy: ClassVar[str] = "use fewer workers (hardware.num_workers)"  # the advice if a worker has no samples

    order: Unpermuted
    _: KW_ONLY
    weights: Literal["equal", "size"] = optional("equal")

    @property
    @override
    def weighs_by_size(self) -> bool:
        return self.weights == "size"

    @property
    @abstractmethod
    def rule(self) -> Split:
        """The rule that assigns samples to workers."""

    def share(self, num_samples: int, budget: int, rank: int, nodes: Sequence[int]) -> Share:
        """Return a share of all rows, which `parts` narrows to the worker's own. All workers share one budget."""
        stream = (rank,) if len(nodes) > 1 else ()
        return Share(0, num_samples, workers=1, index=0, pool=0, budget=budget, stream=stream)

    def parts(self, problem: Problem, num_workers: int, seed: int) -> list[np.ndarray]:
        """Return the samples of every worker.

        Raises:
            UserError: if a worker gets none, or the rule needs labels that the problem lacks.
        """
        self.rule.check_labels(problem, "data", "data=sharded")
        parts = [np.sort(part) for part in self.rule.make_parts(problem, num_workers, seed)]
        for rank, part in enumerate(parts):
            if not len(part):
                cause = f"{self.option} leaves worker {rank} of {num_workers} without a sample of {problem.num_samples}"
                raise UserError(f"{cause}: {self.remedy}")
        return parts


@dataclass(frozen=True)
class Sharded(LocalData):
    """Every worker has an equal part of a random permutation."""

    option: ClassVar[str] = "data=sharded"

    @property
    @override
    def rule(self) -> IID:
        return IID()


@dataclass(frozen=True)
class ByLabel(LocalData):
    """Every worker has some shards of the samples sorted by label.

    Args:
        shards: the number of shards per worker.
    """

    option: ClassVar[str] = "data=by_label"

    shards: Count

    @property
    @override
    def rule(self) -> splits.ByLabel:
        return splits.ByLabel(self.shards)

    @property
    @override
    def remedy(self) -> str:  # type: ignore[override]
        fewer = "use fewer workers (hardware.num_workers)"
        return f"set data.shards=1, or {fewer}" if self.shards > 1 else f"{fewer}, since data.shards=1 is the least"


@dataclass(frozen=True)
class Dirichlet(LocalData):
    """Every worker has a random fraction of each label's samples; workers have different numbers of samples.

    Args:
        alpha: the concentration; a larger one gives more equal fractions.
    """

    option: ClassVar[str] = "data=dirichlet"

    alpha: Positive

    @property
    @override
    def rule(self) -> splits.Dirichlet:
        return splits.Dirichlet(self.alpha)

    @property
    @override
    def remedy(self) -> str:  # type: ignore[override]
        alpha = max(1, 10 * self.alpha)
        return f"set data.alpha={alpha:g}, take another seed, or use fewer workers (hardware.num_workers)"


@dataclass(frozen=True)
class ByPartition(LocalData):
    """Every worker has one part of a partition."""

    option: ClassVar[str] = "data.partition"

    partition: Split

    @property
    @override
    def rule(self) -> Split:
        return self.partition
