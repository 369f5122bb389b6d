"""The factors by which a rank computes more slowly: stragglers, transient slowdowns and jitter."""

import re
from bisect import bisect_right
from collections.abc import Callable, Mapping
from math import exp

import numpy as np

from harness.errors import UserError, require

_BLOCK = 1024  # the number of random factors that are drawn at once


class Pace:
    """How fast one rank computes, as factors of its compute time.

    Args:
        factor: factor of all its computing time: 4 for a straggler, 0.5 for a device that is twice as fast.
        slowdowns: by virtual time in seconds, a further factor that holds from that time until the next entry.
        jitter: the distribution of a random factor of each computation; see `drawn`.
        seed: seeds the jitter; it includes the rank.

    Attributes:
        is_even: whether no factor ever changes a computation's time.

    >>> Pace(factor=2.0, slowdowns={10.0: 4.0, 18.0: 1.0}).stretch(6.0, at_s=6.0)  # 4 s, 8 s at a quarter, 6 s
    18.0
    """

    def __init__(
        self,
        factor: float = 1.0,
        slowdowns: Mapping[float, float] | None = None,
        jitter: str = "none",
        seed: tuple[int, ...] = (),
    ) -> None:
        changes = sorted((slowdowns or {}).items())
        self._factor = factor
        self._from_s = self._run_times_s = [time_s for time_s, _ in changes]  # `schedule_slowdowns` shifts `_from_s`
        self._factors = [1.0] + [further for _, further in changes]  # before the first change, and after each
        draw = drawn(jitter)
        self._jitter = None if draw is None else _RandomFactors(draw, np.random.default_rng(seed))
        self.is_even = factor == 1.0 and not changes and draw is None

    def schedule_slowdowns(self, origin_s: float) -> None:
        """Let the times of slowdowns count from `origin_s`, which may be infinite. One at time 0 holds throughout."""
        self._from_s = [origin_s + time_s if time_s > 0 else time_s for time_s in self._run_times_s]

    def stretch(self, seconds: float, at_s: float, parts: int = 1) -> float:
        """Return the virtual seconds that a computation of `seconds` takes if it begins at `at_s`.

        Args:
            parts: the number of its equal parts, each of which draws its own jitter.
        """
        if self.is_even:
            return seconds
        left_s = seconds * self._factor * (1.0 if self._jitter is None else self._jitter.mean(parts))
        now_s = at_s
        index = bisect_right(self._from_s, at_s)
        for until_s in self._from_s[index:]:  # go through the changes until the work that is left ends before one
            possible_s = (until_s - now_s) / self._factors[index]
            if possible_s >= left_s:
                break
            left_s = left_s - possible_s
            now_s = until_s
            index = index + 1
        return now_s - at_s + left_s * self._factors[index]

    def factor(self, at_s: float) -> float:
        """Return the virtual seconds per second of work, for work that ends before the next change."""
        jitter = 1.0 if self._jitter is None else self._jitter.next()
        return self._factor * jitter * self._factors[bisect_right(self._from_s, at_s)]


class _RandomFactors:
    """Random factors, drawn in blocks."""

    def __init__(self, draw: Callable[[np.random.Generator, int], np.ndarray], generator: np.random.Generator) -> None:
        self._draw = draw
        self._generator = generator
        self._block: list[float] = []

    def mean(self, count: int) -> float:
        """Draw `count` factors, and return their mean."""
        return self.next() if count == 1 else float(self._draw(self._generator, count).mean())

    def next(self) -> float:
        """Return the next factor."""
        if not self._block:
            self._block = self._draw(self._generator, _BLOCK).tolist()[::-1]
        return self._block.pop()


def drawn(jitter: str) -> Callable[[np.random.Generator, int], np.ndarray] | None:
    """Return a function that draws factors of mean 1; None for no jitter.

    Args:
        jitter: "none", "exponential", or "lognormal(sigma)", with the standard deviation of the logarithm.

    Raises:
        UserError: for any other text.
    """
    if jitter == "none":
        return None
    if jitter == "exponential":
        return lambda generator, count: generator.exponential(1.0, count)
    lognormal = re.fullmatch(r"lognormal\(\s*([0-9.eE+-]+)\s*\)", jitter)
    try:
        sigma = float(lognormal[1]) if lognormal else None
    except ValueError:
        sigma = None
    if sigma is None:
        rule = "must be none, exponential or lognormal(<sigma>), such as lognormal(0.2)"
        raise UserError(f"hardware.compute.jitter {rule}, got {jitter}")
    require(0 <= sigma <= 5, "hardware.compute.jitter", "must have a sigma in [0, 5]", jitter)
    mean = exp(sigma * sigma / 2)
    return lambda generator, count: generator.lognormal(0.0, sigma, count) / mean
