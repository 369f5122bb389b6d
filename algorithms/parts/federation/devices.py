"""Decides how fast the devices of federated clients are, compared with the workers that train them.

equal      as fast as their workers
lognormal  exp(sigma |z|) times as slow, z from N(0, 1): most are nearly as fast as their worker
classes    of a few kinds, such as phones of several years

No device is faster than its worker. A slower device is modelled by pausing the worker, in real or in virtual time.
"""

from abc import ABC, abstractmethod
from dataclasses import dataclass
from math import exp, isclose
from typing import Annotated, override

import numpy as np

from harness.errors import require
from harness.rules import Component, Why, Within

_STREAM = 5_915_587  # a salt that separates this random stream from others with the same seed


@dataclass(frozen=True)
class Devices(Component, ABC):
    """The base class of models for the speed of clients' devices."""

    @abstractmethod
    def slowdown(self, client: int, seed: int) -> float:
        """Return a client's compute time relative to its worker's, >= 1."""


@dataclass(frozen=True)
class Equal(Devices):
    """Devices that are as fast as their workers."""

    @override
    def slowdown(self, client: int, seed: int) -> float:
        return 1.0


@dataclass(frozen=True)
class LogNormal(Devices):
    """Devices that are slower by a lognormal factor, whose median is exp(0.67 sigma).

    Args:
        sigma: the scale of the factor's logarithm.
    """

    sigma: Annotated[float, Within(0, 5)]

    @override
    def slowdown(self, client: int, seed: int) -> float:
        return exp(self.sigma * abs(_make_generator(client, seed).standard_normal()))


@dataclass(frozen=True)
class Classes(Devices):
    """Devices of a few kinds.

    Args:
        slowdowns: the compute time of each kind, relative to a worker's.
        shares: the expected fraction of clients with each kind.
    """

    slowdowns: list[Annotated[float, Within(1), Why("a device cannot be faster than the worker that runs it")]]
    shares: list[float]

    def __post_init__(self) -> None:
        super().__post_init__()
        has_all_shares = len(self.shares) == len(self.slowdowns) and all(share > 0 for share in self.shares)
        rule = f"must be {len(self.slowdowns)} numbers > 0 that sum to 1, one for each of algorithm.devices.slowdowns"
        require(has_all_shares and isclose(sum(self.shares), 1), "algorithm.devices.shares", rule, self.shares)

    @override
    def slowdown(self, client: int, seed: int) -> float:
        return self.slowdowns[int(_make_generator(client, seed).choice(len(self.shares), p=self.shares))]


def _make_generator(client: int, seed: int) -> np.random.Generator:
    return np.random.default_rng([seed, _STREAM, client])
