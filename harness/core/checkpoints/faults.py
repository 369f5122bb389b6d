"""Schedules the injected faults of a run, identically for real and simulated hardware.

The seed decides the random times of faults, and which host each one hits. That host's first rank is killed. On real
hardware and in simulated shared memory, each rank counts as a host. If workers are threads, a fault ends all of them.
"""

import heapq
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from harness.core.checkpoints.attempt import Fault
from harness.rules import Component, Natural, NonNegative, Positive, optional

_FAULTS = 7_368_787  # a salt that separates the faults' random numbers from others with the same seed


@dataclass(frozen=True)
class Faults(Component):
    """When ranks are killed, and what a restart costs. Times are seconds of the run's own clock.

    Args:
        times_s: the times of faults, each on a random host.
        mtbf_s: the mean time between failures of each host, as a Poisson process; None for no such faults.
        detect_s: the time from a fault until it is noticed. Real hardware adds it to the real time of detection.
        restart_s: the time from detection until new ranks start. Real hardware adds it to the real start-up time.
        max_restarts: the number of faults that the run survives; the next fault ends it.
        availability: the `Availability` that says when workers are present; None for always.
    """

    times_s: list[Positive] = field(default_factory=list)
    mtbf_s: Positive | None = None
    detect_s: NonNegative = 0.0
    restart_s: NonNegative = 0.0
    max_restarts: Natural = 1000
    availability: Any = optional(None)

    @property
    def is_on(self) -> bool:
        """Whether the run may have any faults that kill a rank."""
        return bool(self.times_s) or self.mtbf_s is not None

    def schedule(self, seed: int, hosts: Sequence[int]) -> Iterator[Fault]:
        """Yield the faults in the order of time, given the host of each rank. Each kills the first rank of a host.

        >>> [each.time_s for each in Faults(times_s=[9.0, 2.0]).schedule(0, hosts=[0, 0, 1, 1])]
        [2.0, 9.0]
        """
        first_ranks = np.unique(hosts, return_index=True)[1]
        random = np.random.default_rng([seed, _FAULTS])
        listed = [Fault(float(time_s), int(random.choice(first_ranks))) for time_s in sorted(self.times_s)]

        def drawn() -> Iterator[Fault]:
            time_s = 0.0
            while self.mtbf_s is not None:
                time_s += random.exponential(self.mtbf_s / len(first_ranks))
                yield Fault(time_s, int(random.choice(first_ranks)))

        return heapq.merge(listed, drawn())
