"""Measures all that workers do in rounds, and fits the constants to the rounds together.

A shared machine changes its speed from second to second. Constants that are differences of times are only right if
these times were taken in the same seconds.
"""

from collections.abc import Callable, Iterator
from functools import partial

from hardware.real.cores.topology import Topology
from hardware.simulated.compute import Roofline
from harness.calibrate import core, loops, memory, messages, operator_calls, operators, steps, twins, waking
from harness.calibrate.constant import Constant, Repetitions


class Rounds:
    """The measurements of this machine so far.

    Attributes:
        times: of each round, the seconds of operators and loops by case.
    """

    def __init__(self, topology: Topology) -> None:
        self.times: list[dict[str, float]] = []
        cpus = [each.cpus[0] for each in topology.cores]
        self._crews, self._passes = messages.crews(len(cpus)), operator_calls.recorded()
        self._unfitted = [
            Repetitions(partial(waking.found, twins.real(max(2, len(cpus))))),
            Repetitions(waking.answers),
            Repetitions(partial(memory.between_cores, topology)),
            Repetitions(partial(memory.mutexes, topology)),
            Repetitions(core.kernels(cpus[0])),
        ]

    def measure(self) -> None:
        """Add a round, in a few seconds."""
        times = operator_calls.seconds(self._passes)
        for crew in self._crews:
            of_steps = steps.cases({**steps.PLAIN, **steps.LIBRARIES}) if crew == 2 else {}
            times |= loops.seconds(twins.real(crew), of_steps | messages.cases(crew))
        self.times.append(times)
        for repetitions in self._unfitted:
            repetitions.add()

    def constants(self, compute: Roofline) -> Iterator[Constant]:
        """Fit the constants in stages, each on a simulated machine that has those of the stages before.

        Args:
            compute: a core with its peak and its bandwidths.
        """
        for repetitions in self._unfitted:
            yield from repetitions.constants()
        twin = twins.simulated(2, compute)
        stages: list[Callable[[], Iterator[Constant]]] = [
            lambda: operators.fitted(self.times, self._passes, compute),
            lambda: steps.plain(self.times, twin),
            lambda: messages.fitted(self.times, self._crews),
            lambda: steps.phases(self.times, twin),
        ]
        for stage in stages:
            found = [*stage()]
            twin = twins.changed(twin, {each.name: each.value for each in found})
            yield from found
