"""Rules that divide the training set into parts, one for each worker or federated client.

IID        equal parts of a permutation
ByLabel    samples sorted by label and cut into shards, of which every part has a few (McMahan et al., AISTATS 2017,
           section 3)
Dirichlet  every label's samples are divided in proportions drawn from Dirichlet(alpha) (Yurochkin et al., ICML 2019;
           Hsu, Qi and Brown, arXiv:1909.06335): the smaller alpha, the fewer labels a part has

The parts belong to federated clients (`algorithm/partition`) or to workers with data of their own
(`local_policies.py`).
"""

from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import ClassVar

import numpy as np
from typing_extensions import override

from harness.errors import UserError
from harness.problems.base import Problem
from harness.rules import Component, Count, Positive

_STREAM = 7_368_787  # a salt that separates this random stream from others with the same seed


@dataclass(frozen=True)
class Split(Component, ABC):
    """A rule that assigns every sample to one part."""

    option: ClassVar[str]  # the option's name, as the user types it

    def check_labels(self, problem: Problem, group: str, instead: str) -> None:
        """Refuse a problem without labels if the rule needs them.

        Args:
            group: the option group in which the rule was chosen, such as "data".
            instead: the option to suggest instead, which needs no labels.

        Raises:
            UserError: naming the option.
        """

    @abstractmethod
    def split(self, problem: Problem, num_parts: int, seed: int) -> list[np.ndarray]:
        """Return the samples of every part, int32. Every sample is in exactly one."""


@dataclass(frozen=True)
class IID(Split):
    """Equal parts of a random permutation; sizes differ by one at most."""

    option: ClassVar[str] = "iid"

    @override
    def split(self, problem: Problem, num_parts: int, seed: int) -> list[np.ndarray]:
        return np.array_split(_random(seed).permutation(problem.num_samples).astype(np.int32), num_parts)


@dataclass(frozen=True)
class Labelled(Split, ABC):
    """A rule that depends on the samples' labels."""

    @override
    def check_labels(self, problem: Problem, group: str, instead: str) -> None:
        if problem.labels is None:
            chosen = f"{group}={self.option}"
            raise UserError(f"{chosen} needs a label of every sample, which this problem lacks: use {instead}")

    def _labels(self, problem: Problem) -> np.ndarray:
        assert problem.labels is not None
        return problem.labels.numpy(force=True)


@dataclass(frozen=True)
class ByLabel(Labelled):
    """Samples sorted by label, cut into shards of equal size that are assigned to the parts at random.

    Args:
        shards: the number of shards per part.
    """

    option: ClassVar[str] = "by_label"

    shards: Count

    @override
    def split(self, problem: Problem, num_parts: int, seed: int) -> list[np.ndarray]:
        order = np.argsort(self._labels(problem), kind="stable").astype(np.int32)
        cut = np.array_split(order, num_parts * self.shards)
        assigned = _random(seed).permutation(len(cut)).reshape(num_parts, self.shards)
        return [np.concatenate([cut[shard] for shard in own]) for own in assigned]


@dataclass(frozen=True)
class Dirichlet(Labelled):
    """Every label's samples, divided in random proportions. Parts differ in size, and some may be empty.

    Args:
        alpha: the concentration; a larger one gives more equal proportions.
    """

    option: ClassVar[str] = "dirichlet"

    alpha: Positive

    @override
    def split(self, problem: Problem, num_parts: int, seed: int) -> list[np.ndarray]:
        labels = self._labels(problem)
        random = _random(seed)
        parts: list[list[np.ndarray]] = [[] for _ in range(num_parts)]
        for label in np.unique(labels):
            own = random.permutation(np.flatnonzero(labels == label).astype(np.int32))
            ends = np.cumsum(random.dirichlet([self.alpha] * num_parts))[:-1] * len(own)
            for part, samples in zip(parts, np.split(own, np.round(ends).astype(int)), strict=True):
                part.append(samples)
        return [np.concatenate(part) for part in parts]


def _random(seed: int) -> np.random.Generator:
    return np.random.default_rng([seed, _STREAM])
