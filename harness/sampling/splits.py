"""Rules that divide the training set into parts, one for each worker or federated client.

IID        equal parts of a permutation
ByLabel    samples sorted by label and cut into shards, of which every part has a few (McMahan et al., AISTATS 2017,
           section 3)
Dirichlet  every label's samples are divided in proportions drawn from Dirichlet(alpha) (Yurochkin et al., ICML 2019;
           Hsu, Qi and Brown, arXiv:1909.06335): the smaller alpha, the fewer labels a part has
ByUser     every user of the data is in one part, as in LEAF (Caldas et al., arXiv:1812.01097)

The parts belong to federated clients (`algorithm/partition`) or to workers with data of their own
(`local_policies.py`).
"""

import heapq
from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import ClassVar, override

import numpy as np

from harness.data_files.user_names import note_doubtful_users
from harness.errors import UserError, require
from harness.problems.base import Problem
from harness.rules import Component, Count, Positive
from harness.state.parts import copy_part
from harness.state.random_streams import forked_generators

_STREAM = 7_368_787  # a salt that separates this random stream from others with the same seed


@dataclass(frozen=True)
class Split(Component, ABC):
    """A partition: a rule that assigns samples to federated clients or to workers. A subclass needs only `split`."""

    option: ClassVar[str] = "<yours>"  # the option's name, as the user types it
    _serves_all_ranks: ClassVar[bool] = True  # all ranks share this object, instead of copying it (`state/parts.py`)

    def check_labels(self, problem: Problem, group: str, instead: str) -> None:
        """Raise a `UserError` that names the option, if the rule needs labels and the problem has none.

        Args:
            group: the option group in which the rule was chosen, such as "data".
            instead: the option to suggest instead, which needs no labels.
        """

    def list_notes(self, problem: Problem) -> list[str]:
        """Return warnings about how the rule divides a problem's samples, one line each."""
        return []

    @abstractmethod
    def split(self, problem: Problem, num_parts: int, seed: int) -> list[np.ndarray]:
        """Return the indices of the samples of every part. Equal arguments must give equal parts.

        Each call is made on a new copy of the rule, with the global generators seeded by `seed`.
        """

    def make_parts(self, problem: Problem, num_parts: int, seed: int) -> list[np.ndarray]:
        """Return the result of `split` as int32 arrays.

        Raises:
            UserError: if it is not `num_parts` lists of indices into the training set.
        """
        with forked_generators(seed):
            parts = [np.asarray(part) for part in copy_part(self).split(problem, num_parts, seed)]
        name = f"{type(self).__name__}.split"
        require(len(parts) == num_parts, name, f"must return {num_parts} parts", len(parts))
        for part in (part for part in parts if part.size):
            are_integers = part.ndim == 1 and part.dtype.kind in "iu"
            are_indices = are_integers and 0 <= part.min() <= part.max() < problem.num_samples
            rule = f"must return lists of integers from 0 to {problem.num_samples - 1}"
            require(are_indices, name, rule, part)
        require(any(part.size for part in parts), name, "must return some samples", 0)
        return [part.astype(np.int32, copy=False) for part in parts]


@dataclass(frozen=True)
class IID(Split):
    """Equal parts of a random permutation; sizes differ by one at most."""

    option: ClassVar[str] = "iid"

    @override
    def split(self, problem: Problem, num_parts: int, seed: int) -> list[np.ndarray]:
        return np.array_split(_make_generator(seed).permutation(problem.num_samples).astype(np.int32), num_parts)


@dataclass(frozen=True)
class Labelled(Split, ABC):
    """A rule that depends on the samples' labels."""

    @override
    def check_labels(self, problem: Problem, group: str, instead: str) -> None:
        if problem.labels is None:
            override_text = f"{group}={self.option}"
            raise UserError(f"{override_text} needs a label of every sample, which this problem lacks: use {instead}")

    def _read_labels(self, problem: Problem) -> np.ndarray:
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
        order = np.argsort(self._read_labels(problem), kind="stable").astype(np.int32)
        shards = np.array_split(order, num_parts * self.shards)
        assigned = _make_generator(seed).permutation(len(shards)).reshape(num_parts, self.shards)
        return [np.concatenate([shards[shard] for shard in shard_numbers]) for shard_numbers in assigned]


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
        labels = self._read_labels(problem)
        random = _make_generator(seed)
        parts: list[list[np.ndarray]] = [[] for _ in range(num_parts)]
        for label in np.unique(labels):
            labelled = random.permutation(np.flatnonzero(labels == label).astype(np.int32))
            cuts = np.cumsum(random.dirichlet([self.alpha] * num_parts))[:-1] * len(labelled)  # between the parts
            for part, samples in zip(parts, np.split(labelled, np.round(cuts).astype(int)), strict=True):
                part.append(samples)
        return [np.concatenate(part) for part in parts]


@dataclass(frozen=True)
class ByUser(Split):
    """Each user's samples stay together. With fewer parts than users, the smallest part takes the next largest user."""

    option: ClassVar[str] = "by_user"

    @override
    def check_labels(self, problem: Problem, group: str, instead: str) -> None:
        if problem.user_of_sample is None:
            fix = f"set problem.user in problem=table or custom, or use {instead}"
            raise UserError(f"{group}=by_user needs the user of every sample, which this problem lacks: {fix}")
        check_users(problem.user_of_sample, f"{group}=by_user")

    @override
    def list_notes(self, problem: Problem) -> list[str]:
        users = problem.user_of_sample
        if users is None or np.asarray(users).dtype.kind in "biuf":  # only ids that are texts can be doubtful
            return []
        return note_doubtful_users(map(str, np.asarray(users).tolist()))

    @override
    def split(self, problem: Problem, num_parts: int, seed: int) -> list[np.ndarray]:
        assert problem.user_of_sample is not None
        _, user_of_sample, user_sizes = np.unique(problem.user_of_sample, return_inverse=True, return_counts=True)
        loads = [(0, part) for part in range(num_parts)]  # a heap of (samples so far, part), smallest first
        part_of_user = np.empty(len(user_sizes), np.int64)
        renumbered = _make_generator(seed).permutation(num_parts)  # otherwise part 0 would always get the largest user
        for user in np.argsort(-user_sizes, kind="stable"):
            load, part = loads[0]
            part_of_user[user] = renumbered[part]
            heapq.heapreplace(loads, (load + user_sizes[user], part))
        part_of_sample = part_of_user[user_of_sample]
        samples_sorted_by_part = np.argsort(part_of_sample, kind="stable")
        part_sizes = np.bincount(part_of_sample, minlength=num_parts)
        return np.split(samples_sorted_by_part, part_sizes.cumsum()[:-1])


def check_users(users: np.ndarray, option: str) -> None:
    """Refuse samples without a user, which would together become one user.

    Args:
        option: the override that needs the users.
    """
    users = np.asarray(users)
    if users.dtype.kind in "biu":  # bools and integers cannot be missing
        return
    # A missing user is None, "" or NaN, which is the only value that differs from itself.
    missing = [sample for sample, user in enumerate(users.tolist()) if user in (None, "") or user != user]
    if missing:
        count = f"{len(missing):,} of {len(users):,} are without a user, first sample {missing[0]}"
        fix = "leave them out of the dataset, or give them a user"
        raise UserError(f"{option} needs the user of every sample, and {count}: {fix}")


def _make_generator(seed: int) -> np.random.Generator:
    return np.random.default_rng([seed, _STREAM])
