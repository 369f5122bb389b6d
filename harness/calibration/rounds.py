"""Repeats all measurements in rounds, and fits the constants to all rounds together.

A shared machine changes its speed from second to second. Constants that are differences of times are only right if
these times were taken in the same seconds.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache, partial
from typing import Any

from hardware.real.cores.topology import Topology
from hardware.real.workers.fork_server import start_fork_server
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
from harness.calibration.deadlines import FIT_S, Deadlines, Overdue
from harness.calibration.fit import Seconds


class Rounds:
    """The measurements of this machine so far.

    Args:
        num_workers: the number of cores to use, for example under a CPU quota; None for all.
        deadlines: runs the measurements and the fits.

    Attributes:
        times: for each round, the seconds of operators and loops by case.
        is_over: whether measuring has stopped because a measurement did not end.
    """

    def __init__(self, topology: Topology, num_workers: int | None = None, deadlines: Deadlines | None = None) -> None:
        self.times: list[dict[str, float]] = []
        self.is_over = False
        cpus = [seat.cpus[0] for seat in topology.seats(num_workers or topology.num_cores)]
        self._cores, self._crews, self._deadlines = len(cpus), messages.crews(len(cpus)), deadlines or Deadlines()
        unfitted: dict[str, Callable[[], Iterable[Constant]]] = {
            "caches and spin locks": partial(memory.between_cores, topology),
            "matmuls": partial(core.peaks, cpus[0]),
            "bandwidth": partial(bandwidth.constants, cpus),
            "the start of workers": partial(waking.found, twins.real(min(len(cpus), messages.MOST_WORKERS))),
            "background activities": waking.answers,
            "mutexes": partial(memory.mutexes, topology),
            "native kernels": partial(_kernels, cpus[0]),
        }
        self._unfitted = [Repetitions(partial(self._measured, *each)) for each in unfitted.items()]

    def measure(self) -> None:
        """Add a round, in a few seconds. If a measurement does not end, warn and keep the earlier rounds.

        Raises:
            Overdue: if a measurement of the first round does not end.
        """
        if self.is_over:
            return
        try:
            self.times.append(self._round())
        except Overdue as error:
            if not self.times:
                raise
            self.is_over, done = True, len(self.times)
            self._deadlines.say(
                f"warning: the calibration has only {done} round{'s' if done > 1 else ''}, because {error}"
            )

    def constants(self, sizes: Sequence[Constant]) -> list[Constant]:
        """Fit and return all constants, in stages. Each stage simulates a machine with the earlier stages' constants.

        Args:
            sizes: the constants that are measured only once.
        """
        unfitted = [each for repetitions in self._unfitted for each in repetitions.constants()]
        # A later constant replaces an earlier one of the same name.
        found = {each.name: each for each in (*sizes, *unfitted)}
        compute = _roofline(found)
        twin = replace(twins.simulated(2, compute), cores=self._cores)
        stages: list[Callable[[], dict[str, Constant]]] = [
            lambda: self._fitted("operators", _operator_costs, compute),
            lambda: self._fitted("steps", steps.plain, twin),
            lambda: self._fitted("messages", messages.fitted, self._crews, self._cores),
            lambda: self._fitted("torch's libraries", steps.phases, twin),
        ]
        for stage in stages:
            fitted = stage()
            twin = twins.changed(twin, {name: each.value for name, each in fitted.items()})
            found |= fitted
        if self._cores > 1:
            waits: dict[str, Any] = {name: found[name].value for name in files.MACHINE}
            found |= self._fitted("shared models", sharing.fitted, replace(twin, memory=_memory(found), **waits))
        return [*found.values()]

    def _round(self) -> dict[str, float]:
        times = self._measured("operators", _operator_times)
        for crew in self._crews:
            times |= self._measured(f"steps and messages of {crew} workers", partial(_loop_times, crew))
        # measure this directly before `between_cores`, since a hypervisor sometimes moves a virtual machine's cores
        # apart
        if self._cores > 1:
            times |= self._measured("shared models", partial(sharing.seconds, twins.real(2)))
        else:
            times |= self._measured("steps of one worker", _on_one_core)
        for repetitions in self._unfitted:
            repetitions.add()
        return times

    def _measured(self, what: str, measure: Callable[[], Any]) -> Any:
        return self._deadlines.call(f"measuring {what}", measure)

    def _fitted(self, what: str, fit: Callable[..., Iterable[Constant]], *arguments: Any) -> dict[str, Constant]:
        found = self._deadlines.call(f"fitting the costs of {what}", partial(fit, self.times, *arguments), FIT_S)
        return {each.name: each for each in found}


_passes = cache(operator_calls.recorded)
_kernel_passes = cache(core.kernels)  # cached, since it generates a dataset


def _kernels(cpu: int) -> list[Constant]:
    return _kernel_passes(cpu)()


def _operator_times() -> dict[str, float]:
    start_fork_server([__name__])  # otherwise every worker of every round would import the measurements
    return operator_calls.seconds(_passes())


def _operator_costs(rounds: Sequence[Seconds], compute: Roofline) -> Iterator[Constant]:
    return operators.fitted(rounds, _passes(), compute)


def _loop_times(crew: int) -> dict[str, float]:
    of_steps = steps.cases({**steps.PLAIN, **steps.LIBRARIES}) if crew == 2 else {}
    return loops.seconds(twins.real(crew), of_steps | messages.cases(crew))


def _on_one_core() -> dict[str, float]:
    """Time the loops without communication on one worker. With two, the time would depend on their time slices."""
    alone, paired = steps.cases(steps.PLAIN), steps.cases(steps.OPTIMIZER) | messages.step_cases(2)
    times = loops.seconds(twins.real(1), alone | paired)
    return times | {case: 2 * times[case] for case in paired}  # the fit simulates these cases on two workers


def _roofline(found: Mapping[str, Constant]) -> Roofline:
    """Return a `Roofline` with the measured peak flops and bandwidths, and without overheads."""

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
