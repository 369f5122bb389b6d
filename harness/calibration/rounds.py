"""Repeats all measurements in rounds, and fits the constants to all rounds together.

A shared machine changes its speed from second to second. Constants that are differences of times are only right if
these times were taken in the same seconds.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from hardware.real.cores.topology import Topology
from hardware.simulated.costs.compute import Roofline
from hardware.simulated.shared_memory.memory import SharedMemory
from harness.calibration import (
    bandwidth,
    core,
    files,
    loops,
    memory,
    messages,
    operator_calls,
    operators,
    sharing,
    steps,
    twins,
    waking,
)
from harness.calibration.constant import Constant, Repetitions


class Rounds:
    """The measurements of this machine so far.

    Args:
        num_workers: how many cores to use, such as those of a CPU quota; None for all.

    Attributes:
        times: for each round, the seconds of operators and loops by case.
    """

    def __init__(self, topology: Topology, num_workers: int | None = None) -> None:
        self.times: list[dict[str, float]] = []
        cpus = [seat.cpus[0] for seat in topology.seats(num_workers or topology.num_cores)]
        self._cores = len(cpus)
        self._crews, self._passes = messages.crews(len(cpus)), operator_calls.recorded()
        self._unfitted = [
            Repetitions(partial(memory.between_cores, topology)),
            Repetitions(partial(core.peaks, cpus[0])),
            Repetitions(partial(bandwidth.constants, cpus)),
            Repetitions(partial(waking.found, twins.real(min(len(cpus), messages.MOST_WORKERS)))),
            Repetitions(waking.answers),
            Repetitions(partial(memory.mutexes, topology)),
            Repetitions(core.kernels(cpus[0])),
        ]

    def measure(self) -> None:
        """Add a round, in a few seconds."""
        times = operator_calls.seconds(self._passes)
        for crew in self._crews:
            of_steps = steps.cases({**steps.PLAIN, **steps.LIBRARIES}) if crew == 2 else {}
            times |= loops.seconds(twins.real(crew), of_steps | messages.cases(crew))
        # directly before `between_cores`, as the host of a virtual machine moves its cores apart now and then
        self.times.append(times | (sharing.seconds(twins.real(2)) if self._cores > 1 else _on_one_core()))
        for repetitions in self._unfitted:
            repetitions.add()

    def constants(self, sizes: Sequence[Constant]) -> list[Constant]:
        """Fit the constants in stages, each on a simulated machine that has those of the stages before, and return all.

        Args:
            sizes: the constants that are measured only once.
        """
        unfitted = [each for repetitions in self._unfitted for each in repetitions.constants()]
        found = {each.name: each for each in (*sizes, *unfitted)}  # of two with the same name, the later one counts
        compute = _roofline(found)
        twin = replace(twins.simulated(2, compute), cores=self._cores)
        stages: list[Callable[[], Iterator[Constant]]] = [
            lambda: operators.fitted(self.times, self._passes, compute),
            lambda: steps.plain(self.times, twin),
            lambda: messages.fitted(self.times, self._crews, self._cores),
            lambda: steps.phases(self.times, twin),
        ]
        for stage in stages:
            fitted = {each.name: each for each in stage()}
            twin = twins.changed(twin, {name: each.value for name, each in fitted.items()})
            found |= fitted
        if self._cores == 1:
            return [*found.values()]
        waits: dict[str, Any] = {name: found[name].value for name in files.MACHINE}
        shared = sharing.fitted(self.times, replace(twin, memory=_memory(found), **waits))
        return [*(found | {each.name: each for each in shared}).values()]


def _on_one_core() -> dict[str, float]:
    """Time the loops without communication on one worker: of two, each may or may not finish within its time slice."""
    alone, paired = steps.cases(steps.PLAIN), steps.cases(steps.OPTIMIZER) | messages.step_cases(2)
    times = loops.seconds(twins.real(1), alone | paired)
    return times | {case: 2 * times[case] for case in paired}  # these are fitted on two workers


def _roofline(found: Mapping[str, Constant]) -> Roofline:
    """Return the model of a core with the peak and the bandwidths that were measured, and without overheads."""

    def group(name: str) -> dict[str, float]:
        return {key.partition(".")[2]: each.value for key, each in found.items() if key.startswith(f"{name}.")}

    return Roofline(
        jitter="none",
        streams=False,
        flops_per_s=group("flops_per_s"),
        memory_bytes_per_s=found["memory_bytes_per_s"].value,
        operator_overhead_s=0.0,
        nonzero_s=found["nonzero_s"].value,
        cached_bytes_per_s={float(size): rate for size, rate in group("cached_bytes_per_s").items()},
    )


def _memory(found: Mapping[str, Constant]) -> SharedMemory:
    """Return the model of caches and locks that was measured, with room for two workers."""
    fields: dict[str, Any] = {name: found[name].value for name in files.MEMORY} | {"cores_per_socket": 2}
    return SharedMemory(**fields, pin_policy="spread", memory_policy="first_touch")
