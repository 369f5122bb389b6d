"""Repeats all measurements in rounds, and fits the constants to all rounds together.

A shared machine changes its speed from second to second. Constants that are differences of times are only right if
these times were taken in the same seconds.

A *crew* is a number of workers that exchange messages. A *twin* is a simulated copy of this machine.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import replace
from functools import cache, partial
from typing import Any

from hardware.real.cores.topology import Topology
from hardware.real.transport.choice import Transport
from hardware.real.workers.fork_server import start_fork_server
from hardware.simulated.costs.compute import Roofline
from hardware.simulated.machine import Simulated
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
    parts,
    sharing,
    steps,
    twins,
    waking,
)
from harness.calibration.constant import MeasuredConstant, Repetitions
from harness.calibration.deadlines import FIT_S, Deadlines, Overdue
from harness.calibration.fit import Seconds
from harness.records.stored_calibration import SHARED

# `_make_twin` leaves out the constants with these prefixes. The twins get them in other ways, or do without them.
_NO_COSTS = ("memory.", "machine.", "compute.cached_bytes_per_s", "compute.host_bytes_per_s", "compute.warm_up_s")
_PREFIXES = {"gloo": "", SHARED: f"{SHARED}."}  # how the names of each transport's cases and constants begin


class MeasuredRounds:
    """The measurements of this machine so far.

    Args:
        num_workers: the number of cores to use, for example under a CPU quota; None for all.
        deadlines: runs the measurements and the fits.
        chosen: the parts to measure. The constants of the others must be given to `constants`.
        is_quick: whether the longest fits use fewer simulations, and only the first round measures single operators
            and `parts.CORES`. These matter less, since the simulation of a run times that run's own step.
        transport: the transport over which FSDP, DDP and pipelines are timed. Its messages must be measured too, now
            or in an earlier calibration.

    Attributes:
        times: for each round, the seconds of operators and loops by case.
        is_over: whether measuring has stopped because a measurement did not end.
    """

    def __init__(
        self,
        topology: Topology,
        num_workers: int | None = None,
        deadlines: Deadlines | None = None,
        chosen: Set[str] = frozenset(parts.WITH_GLOO),
        is_quick: bool = False,
        transport: Transport = "gloo",
    ) -> None:
        self.times: list[dict[str, float]] = []
        self.is_over = False
        cpus = [seat.cpus[0] for seat in topology.seats(num_workers or topology.num_cores)]
        self._cores = len(cpus)
        self._transport = transport
        self._crews: dict[Transport, list[int]] = {}  # the numbers of workers whose messages are measured
        if parts.MESSAGES in chosen:
            self._crews["gloo"] = messages.crews(len(cpus)) if parts.CREWS in chosen else [2]
        if parts.SHARED in chosen:
            self._crews[SHARED] = messages.crews(len(cpus))
        self._deadlines = deadlines or Deadlines(starts_workers=True)
        self._chosen = chosen
        self._is_quick = is_quick
        real_machine = twins.real(min(len(cpus), messages.MOST_WORKERS))
        # These measurements give their constants directly, without a fit: (part, subject for messages, function).
        unfitted: list[tuple[str, str, Callable[[], Iterable[MeasuredConstant]]]] = [
            (parts.CACHES, "caches and spin locks", partial(memory.between_cores, topology)),
            (parts.CORES, "matmuls", partial(core.peaks, cpus[0])),
            (parts.CORES, "bandwidth", partial(bandwidth.constants, cpus)),
            (parts.CORES, "the start of workers", partial(waking.found, real_machine)),
            (parts.BACKGROUND, "background activities", waking.answers),
            (parts.SHARED, "background activities", _measure_shared_answers),
            (parts.MUTEXES, "mutexes", partial(memory.mutexes, topology)),
            (parts.KERNELS, "native kernels", partial(_measure_kernels, cpus[0])),
        ]
        self._unfitted = [
            (part, Repetitions(partial(self._run_measurement, subject, measure)))
            for part, subject, measure in unfitted
            if part in chosen
        ]

    def measure(self, between: Callable[[], None] = lambda: None) -> None:
        """Add a round, in a few seconds. If a measurement does not end, warn and keep the earlier rounds.

        Args:
            between: a function to call at some points of the round at which nothing is being measured.

        Raises:
            Overdue: if a measurement of the first round does not end.
        """
        if self.is_over:
            return
        try:
            self.times.append(self._measure_round(between))
        except Overdue as error:
            if not self.times:
                raise
            self.is_over = True
            noun = "rounds" if len(self.times) > 1 else "round"
            self._deadlines.say(f"warning: the calibration has only {len(self.times)} {noun}, because {error}")

    def constants(self, sizes: Sequence[MeasuredConstant]) -> list[MeasuredConstant]:
        """Fit and return all constants, in stages. Each stage simulates a machine with the earlier stages' constants.

        Args:
            sizes: the constants that are measured only once, and those of the parts that were not chosen.
        """
        unfitted = [constant for _, repetitions in self._unfitted for constant in repetitions.constants()]
        # A later constant replaces an earlier one of the same name.
        by_name = {constant.name: constant for constant in (*sizes, *unfitted)}
        if parts.STEPS in self._chosen:
            by_name |= self._run_fit("operators", _fit_operators, _make_roofline(by_name))
            by_name |= self._run_fit("steps", steps.plain, self._make_twin(by_name))
        for transport, crews in self._crews.items():
            by_name |= self._run_fit("messages", _fit_messages, crews, self._cores, transport)
        libraries = [part for part in steps.PHASES if part in self._chosen]
        if libraries:
            passes = 1 if self._is_quick else None
            by_name |= self._run_fit("torch's libraries", steps.phases, self._make_twin(by_name), libraries, passes)
        if parts.SHARING in self._chosen and self._cores > 1:
            machine_fields: dict[str, Any] = {name: by_name[name].value for name in files.MACHINE}
            twin = replace(self._make_twin(by_name), memory=_make_memory(by_name), **machine_fields)
            by_name |= self._run_fit("shared models", sharing.fitted, twin, self._is_quick)
        return list(by_name.values())

    def _make_twin(self, by_name: Mapping[str, MeasuredConstant]) -> Simulated:
        """Return a machine of two workers with the costs of computing and of messages that are known so far."""
        names = [name for name in by_name if not files.full_name(name).startswith(_NO_COSTS)]
        costs = {name: by_name[name].value for name in names}
        machine = replace(twins.simulated(2, _make_roofline(by_name), self._transport), cores=self._cores)
        return twins.changed(machine, _select_transport(costs, self._transport))

    def _measure_round(self, between: Callable[[], None]) -> dict[str, float]:
        """Measure each chosen part once. Return the times for the fits, and keep the other results in `_unfitted`."""
        chosen_parts = self._chosen
        is_whole = not (self._is_quick and self.times)  # a quick calibration shortens all rounds after the first
        time_operators = partial(_time_operators, min(2, self._cores))
        times = self._run_measurement("operators", time_operators) if parts.STEPS in chosen_parts and is_whole else {}
        between()
        message_setups = {(transport, crew) for transport, crews in self._crews.items() for crew in crews}
        step_setups = {(self._transport, 2)} if chosen_parts & set(steps.PHASES) else set()  # steps run on two workers
        for transport, crew in sorted(message_setups | step_setups):
            libraries = chosen_parts if (transport, crew) in step_setups else set()
            measure = partial(_time_loops, transport, crew, libraries, with_messages=transport in self._crews)
            times |= self._run_measurement(f"steps and messages of {crew} workers", measure)
            between()
        # This comes directly before `between_cores`, since a hypervisor may move a virtual machine's cores apart.
        if self._cores > 1 and parts.SHARING in chosen_parts:
            times |= self._run_measurement("shared models", partial(sharing.seconds, twins.real(2), self._is_quick))
        if self._cores == 1 and chosen_parts & {parts.STEPS, parts.MESSAGES, parts.SHARED}:
            times |= self._run_measurement("steps of one worker", _time_on_one_core)
        for part, repetitions in self._unfitted:
            if is_whole or part != parts.CORES:
                repetitions.add()
        between()
        return times

    def _run_measurement(self, subject: str, measure: Callable[[], Any]) -> Any:
        return self._deadlines.call(f"measuring {subject}", measure)

    def _run_fit(
        self, subject: str, fit: Callable[..., Iterable[MeasuredConstant]], *arguments: Any
    ) -> dict[str, MeasuredConstant]:
        constants = self._deadlines.call(f"fitting the costs of {subject}", partial(fit, self.times, *arguments), FIT_S)
        return {constant.name: constant for constant in constants}


_passes = cache(operator_calls.recorded)
_kernel_passes = cache(core.kernels)  # cached, since it generates a dataset


def _measure_kernels(cpu: int) -> list[MeasuredConstant]:
    return _kernel_passes(cpu)()


def _time_operators(num_workers: int) -> dict[str, float]:
    start_fork_server([__name__])  # otherwise every worker of every round would import the measurements
    return operator_calls.seconds(_passes(), num_workers)


def _fit_operators(rounds: Sequence[Seconds], compute: Roofline) -> Iterator[MeasuredConstant]:
    """Fit the operators to the rounds that have timed them. Later rounds of a quick calibration have not."""
    return operators.fitted([times for times in rounds if times.keys() >= rounds[0].keys()], _passes(), compute)


def _time_loops(transport: Transport, crew: int, chosen_parts: Set[str], with_messages: bool) -> dict[str, float]:
    """Time the training steps of the chosen parts on `crew` real workers, and their exchanges if `with_messages`."""
    kinds = dict(steps.PLAIN) if parts.STEPS in chosen_parts else {}
    for library, (library_kinds, _) in steps.PHASES.items():
        if library in chosen_parts:
            kinds |= library_kinds
    exchanges = messages.cases(crew) if with_messages else {}
    cases = steps.cases(kinds) | {_PREFIXES[transport] + name: loop for name, loop in exchanges.items()}
    return loops.seconds(twins.real(crew, transport), cases)


def _fit_messages(
    rounds: Sequence[Seconds], crews: list[int], cores: int, transport: Transport
) -> list[MeasuredConstant]:
    selected = [_select_transport(times, transport) for times in rounds]
    return _name_transport(messages.fitted(selected, crews, cores, transport), transport)


def _measure_shared_answers() -> list[MeasuredConstant]:
    return _name_transport(waking.answers(SHARED), SHARED)


def _name_transport(constants: Iterable[MeasuredConstant], transport: Transport) -> list[MeasuredConstant]:
    return [replace(constant, name=_PREFIXES[transport] + constant.name) for constant in constants]


def _select_transport(values: Mapping[str, float], transport: Transport) -> dict[str, float]:
    """Return the times or constants that apply to a transport. Those of `SHARED` lose their prefix, or are left out."""
    prefix = _PREFIXES[SHARED]
    plain = {name: value for name, value in values.items() if not name.startswith(prefix)}
    shared = {name.removeprefix(prefix): value for name, value in values.items() if name.startswith(prefix)}
    return plain | shared if transport == SHARED else plain


def _time_on_one_core() -> dict[str, float]:
    """Time the loops without communication on one worker. With two, the time would depend on their time slices."""
    alone = steps.cases(steps.PLAIN)
    paired = steps.cases(steps.OPTIMIZER) | messages.step_cases(2)
    times = loops.seconds(twins.real(1), alone | paired)
    # The fit simulates the paired cases on two workers, which share the one core and so take twice as long.
    return times | {prefix + case: 2 * times[case] for case in paired for prefix in _PREFIXES.values()}


def _make_roofline(by_name: Mapping[str, MeasuredConstant]) -> Roofline:
    """Return a `Roofline` with the measured peak flops and bandwidths, and without overheads."""

    def select_group(name: str) -> dict[str, float]:
        keys = [key for key in by_name if key.startswith(f"{name}.")]
        return {key.partition(".")[2]: by_name[key].value for key in keys}

    return Roofline(
        jitter="none",
        streams=False,
        flops_per_s=select_group("flops_per_s"),
        memory_bytes_per_s=by_name["memory_bytes_per_s"].value,
        operator_overhead_s=0.0,
        nonzero_s=by_name["nonzero_s"].value,
        cached_bytes_per_s={float(size): rate for size, rate in select_group("cached_bytes_per_s").items()},
    )


def _make_memory(by_name: Mapping[str, MeasuredConstant]) -> SharedMemory:
    """Return the model of caches and locks that was measured, with room for two workers."""
    fields: dict[str, Any] = {name: by_name[name].value for name in files.MEMORY} | {"cores_per_socket": 2}
    return SharedMemory(**fields, pin_policy="spread", memory_policy="first_touch")
