"""Laws of scaling, fitted to speedups that were measured with several numbers of workers.

Amdahl's law (AFIPS 1967) assumes that a part of the work is serial. The universal scalability law (Gunther, "Guerrilla
Capacity Planning", 2007) adds the cost of coordination, which grows with the number of pairs of workers, so that more
workers may be slower:

    speedup(N) = rate N / (1 + contention (N - 1) + crosstalk N (N - 1))
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import product

import numpy as np


@dataclass(frozen=True)
class Law:
    """A scaling law, fitted to measured speedups, that gives the speedup for any number of workers.

    Args:
        rate: the speedup of one worker; not 1 if the baseline runs other code.
        contention: the fraction of the work that only one worker can do at a time.
        crosstalk: the coordination cost per pair of workers; 0 in Amdahl's law.
    """

    rate: float
    contention: float
    crosstalk: float

    def speedup(self, num_workers: float) -> float:
        """Return the speedup that the law predicts for a number of workers."""
        others = num_workers - 1
        return self.rate * num_workers / (1 + self.contention * others + self.crosstalk * num_workers * others)

    def is_close(self, num_workers: Sequence[float], speedups: Sequence[float], within: float) -> bool:
        """Return whether the law predicts all of some speedups within a factor."""
        for count, speedup in zip(num_workers, speedups, strict=True):
            ratio = self.speedup(count) / speedup
            if not 1 / within <= ratio <= within:
                return False
        return True


def amdahl(num_workers: Sequence[float], speedups: Sequence[float]) -> Law | None:
    """Fit Amdahl's law; None for fewer than 3 different numbers of workers.

    >>> law = amdahl([1, 2, 4], [1, 1 / (0.1 + 0.9 / 2), 1 / (0.1 + 0.9 / 4)])
    >>> round(law.contention, 6), round(law.speedup(1000), 1)
    (0.1, 9.9)
    """
    return _fit_law(num_workers, speedups, parameters=2)


def universal(num_workers: Sequence[float], speedups: Sequence[float]) -> Law | None:
    """Fit the universal scalability law; None for fewer than 4 different numbers of workers."""
    return _fit_law(num_workers, speedups, parameters=3)


def _fit_law(num_workers: Sequence[float], speedups: Sequence[float], parameters: int) -> Law | None:
    """Fit a law by least squares on its relative errors. `parameters` is 2 without crosstalk, and 3 with it.

    For N workers, N / speedup = a + b (N - 1) + c N (N - 1), which is linear in a, b and c.
    """
    if len(set(num_workers)) <= parameters:
        return None
    workers = np.asarray(num_workers, float)
    terms = np.stack([np.ones_like(workers), workers - 1, workers * (workers - 1)], axis=1)[:, :parameters]
    terms *= (np.asarray(speedups, float) / workers)[:, None]  # now `terms @ (a, b, c)` is measured / predicted
    fits = []
    # Least squares may make b or c negative. So try each way of fixing some of them at 0, and keep the best valid fit.
    for is_fitted in product((True, False), repeat=parameters - 1):
        coefficients = np.zeros(3)
        columns = np.flatnonzero((True, *is_fitted))  # a is always fitted
        coefficients[columns], *_ = np.linalg.lstsq(terms[:, columns], np.ones_like(workers), rcond=None)
        if coefficients[0] > 0 and coefficients.min() >= 0:
            squared_error = np.square(terms @ coefficients[:parameters] - 1).sum()
            fits.append((squared_error, *coefficients))
    _, a, b, c = map(float, min(fits))
    return Law(rate=1 / a, contention=b / a, crosstalk=c / a)
