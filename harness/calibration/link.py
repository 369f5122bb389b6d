"""Measures the link between two hosts, and fits the constants of gloo over a switch to these times.

Large messages alone decide the bandwidth, since a traffic shaper lets small ones pass in a burst. A faster link gets
larger messages. Small messages then show the latency, and what an exchange costs a core.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from typing import Any, ClassVar, NamedTuple, override

import numpy as np
import torch
import torch.distributed as dist

from algorithms.base import Algorithm, Baseline
from hardware.simulated.machine import Simulated
from harness.calibration import exchange_kinds, loops, messages, twins
from harness.calibration.cluster_files import ENVELOPE_BYTES
from harness.calibration.constant import MeasuredConstant
from harness.calibration.exchange_kinds import Exchanges
from harness.calibration.fit import Fit, Seconds
from harness.calibration.messages import BYTE, STEP
from harness.core.worker import Worker
from harness.problems.base import Problem

SMALL_BYTES = 256
LARGE_SIZES_BYTES = tuple(2**power for power in range(12, 25))
LARGE_S = 0.02  # the least time by which a message must be slower than a small one, to count as large
MEASURING_S = 30.0  # no further round begins after this time
UNTIMED_TURNS = 3
TIMED_TURNS = 10
BESIDE_STEPS = 64  # these steps take about as long as a large message
# The fit leaves out this case, and is tested on it. Latency, bandwidth and steps all matter to it, and its size is new.
UNFITTED = "medium all_reduce after a step"
_SIZE = "large_bytes"  # the metric under which the ranks report the size that they chose for large messages
_LARGE_CASES = ("large swap", "larger swap", "large all_reduce", "larger all_reduce")
_LATENCY = "network.latency_s"
_GUESS = {STEP: 3e-4, _LATENCY: 5e-5, "protocol.call_s": 2e-5, "protocol.skew": 0.05}
_GUESS |= {"protocol.after_computing_s": 5e-5, "protocol.core_share": 0.3}


class LinkTimings(NamedTuple):
    """The seconds of each case in each round, and the size of the large messages."""

    rounds: Sequence[Seconds]
    large_bytes: int


@dataclass(frozen=True)
class LinkLoops(Algorithm):
    """Times exchanges between two ranks, in rounds."""

    synchronous: ClassVar[bool] = True
    compared_with: ClassVar[Baseline] = "nothing"

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        bench = loops.Bench(worker, problem)
        worker.timing.start_clock()
        large_bytes = _choose_large_size(bench)
        worker.measure(_SIZE, float(large_bytes))
        turns = {case: loop(bench) for case, loop in _list_cases(large_bytes, messages.make_small_steps()).items()}
        end_s = worker.clock.now() + MEASURING_S
        for number in count():
            for case, turn in turns.items():
                worker.measure(f"{case}, round {number}", _time_turn(worker, turn))
            if _find_largest(worker.clock.now() - end_s) > 0:  # both ranks stop in the same round
                return


def read_timings(metrics: Mapping[str, Any]) -> LinkTimings:
    """Return the timings in the metrics of an execution of `LinkLoops`."""
    large_bytes = round(metrics[f"{_SIZE}_mean"])
    cases = _list_cases(large_bytes, messages.draw_batches)
    rounds: list[Seconds] = []
    while f"{UNFITTED}, round {len(rounds)}_mean" in metrics:  # there is a further round, since each one has this case
        rounds.append({case: metrics[f"{case}, round {len(rounds)}_mean"] for case in cases})
    return LinkTimings(rounds, large_bytes)


def fit_link(timings: LinkTimings) -> tuple[list[MeasuredConstant], float]:
    """Return the constants of the network and the protocol, and their relative error in the case `UNFITTED`."""
    cases = _list_cases(timings.large_bytes, messages.draw_batches)
    unfitted = {UNFITTED: cases.pop(UNFITTED)}
    machine = make_two_hosts()
    medians_s = {case: float(np.median([times[case] for times in timings.rounds])) for case in timings.rounds[0]}

    def simulate(timed: Mapping[str, loops.Loop], fixed: Mapping[str, float], costs: Mapping[str, float]) -> Seconds:
        return loops.seconds(messages.apply_costs(machine, {**fixed, **costs}), timed, loops.STATELESS)

    def fit(timed: Mapping[str, loops.Loop], fixed: Mapping[str, float], guess: Mapping[str, float]) -> Fit:
        """Fit the constants in `guess` to the cases in `timed`, while those in `fixed` keep their values."""
        model = partial(simulate, timed, fixed)
        median = partial(np.median, axis=0)
        return loops.fitted(timings.rounds, model, guess, most={"protocol.core_share": 1.0}, usual=median, passes=3)

    # The large messages decide the bandwidth. With that bandwidth, all cases decide the other constants.
    large = {case: cases[case] for case in _LARGE_CASES}
    large_guess = {BYTE: medians_s["large swap"] / timings.large_bytes, _LATENCY: _GUESS[_LATENCY]}
    large_fit = fit(large, fixed=_GUESS, guess=large_guess)
    byte_cost = {BYTE: large_fit.constants[BYTE]}  # seconds per byte, the inverse of the bandwidth
    whole_fit = fit(cases, fixed=byte_cost, guess=_GUESS)
    error = simulate(unfitted, byte_cost, whole_fit.constants)[UNFITTED] / medians_s[UNFITTED] - 1
    bandwidth, _ = messages.describe_costs(large_fit)  # its latency is replaced by that of the whole fit
    return [*messages.describe_costs(whole_fit), bandwidth], error


def make_two_hosts() -> Simulated:
    """Return the simulated hosts whose constants are fitted."""
    protocol = replace(twins.option("hardware/protocol/gloo"), envelope_bytes=ENVELOPE_BYTES)
    return replace(twins.simulated(2, twins.FREE), protocol=protocol)


def _list_cases(large_bytes: int, stepping: loops.Loop) -> dict[str, loops.Loop]:
    """Return the benchmark loop of each case by its name. The loop `stepping` runs between two exchanges."""
    cases = messages.step_cases(2, stepping)
    for name, kind, size_bytes, num_steps in _list_exchanges(large_bytes):
        cases[name] = partial(exchange_kinds.loop, getattr(Exchanges, kind), size_bytes, num_steps, stepping)
    return cases


def _list_exchanges(large_bytes: int) -> Iterator[tuple[str, str, int, int]]:
    """Yield the name of each case, its method of `Exchanges`, its size, and its steps between two exchanges."""
    for kind in ("swap", "ask", "all_reduce"):
        yield f"small {kind}", kind, SMALL_BYTES, 0
        yield f"small {kind} after a step", kind, SMALL_BYTES, 1
    yield "small all_reduce after many steps", "all_reduce", SMALL_BYTES, messages.MANY_STEPS
    for kind in ("swap", "all_reduce"):
        yield f"large {kind}", kind, large_bytes, 0
        yield f"larger {kind}", kind, 2 * large_bytes, 0
    yield "large swap beside steps", "swap_beside", large_bytes, BESIDE_STEPS
    yield UNFITTED, "all_reduce", large_bytes // 4, 1


def _choose_large_size(bench: loops.Bench) -> int:
    """Return the smallest message size whose time depends mainly on the bandwidth. Both ranks choose the same."""

    def time_swap(size_bytes: int) -> float:
        return _find_largest(_time_turn(bench.worker, Exchanges(bench, lambda: None, size_bytes).swap))

    small_s = min(time_swap(SMALL_BYTES) for _ in range(3))
    threshold_s = small_s + max(LARGE_S, 3 * small_s)
    for size_bytes in LARGE_SIZES_BYTES:
        if all(time_swap(size_bytes) > threshold_s for _ in range(2)):  # twice, so that one stall does not decide
            return size_bytes
    return LARGE_SIZES_BYTES[-1]


def _time_turn(worker: Worker, turn: loops.Turn) -> float:
    dist.barrier()
    for _ in range(UNTIMED_TURNS):
        turn()
    begin_s = worker.clock.now()
    for _ in range(TIMED_TURNS):
        turn()
    return (worker.clock.now() - begin_s) / TIMED_TURNS


def _find_largest(value: float) -> float:
    """Return the largest of the ranks' values."""
    values = torch.tensor([value], dtype=torch.float64)
    dist.all_reduce(values, dist.ReduceOp.MAX)
    return float(values)
