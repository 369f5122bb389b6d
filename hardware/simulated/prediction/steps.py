"""The prediction from a run with fake tensors: the mean time of a step, and the memory that it needs."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from statistics import fmean, harmonic_mean
from typing import Any, NamedTuple

from hardware.periods import SentLog
from hardware.simulated.devices.account import TimeSplit
from hardware.simulated.devices.device import Device
from hardware.simulated.engine.activity import Signal
from hardware.simulated.prediction.collapse.symmetry import Symmetry
from hardware.simulated.prediction.known_error import (
    ONE_HOST,
    Cluster,
    classify_model,
    find_beyond_dense,
    find_unchecked,
    known_error,
)
from hardware.simulated.prediction.windows import Unknown, Window, period_of, windows_of
from harness.core.declarations.memory_use import GIB, MemoryUse
from harness.core.program.program import Program
from harness.errors import DoesNotFit, UserError


class ServerReport(NamedTuple):
    """A server's call of `observe`: when its device got there, and the samples and bytes of the run until then."""

    reached: Signal
    samples: int
    sent_bytes: int


class RankSteps:
    """The steps of one rank.

    Attributes:
        begins: a signal for the beginning of each step.
        sent: what the rank has sent before its first step, and in each step.
        reports: the rank's calls of `observe`, if it is a server.
    """

    def __init__(self, device: Device, sent: SentLog | None = None) -> None:
        self.device = device
        self.sent = sent or SentLog()
        self.begins: list[Signal] = []
        self.reports: list[ServerReport] = []

    def begin(self) -> None:
        """Begin a step, after its batch has been sampled."""
        if len(self.begins) < 2:  # reset the peak at the second step too, so that the untypical first one is left out
            self.device.memory.begin()
        else:
            self.device.memory.step()
        self.begins.append(self.device.mark())
        self.sent.cut()  # closes the log's entry for what was sent before this step

    def split(self, window: Window) -> TimeSplit:
        """Return how the time of a window was spent."""
        return self.device.account.split(window.end_s).since(self.device.account.split(window.begin_s))

    def fastest_s(self, window: Window) -> float:
        """Return the time of the fastest step in a window."""
        times_s = [begin.at_s for begin in self.begins if window.begin_s <= begin.at_s <= window.end_s]
        return min(end_s - begin_s for begin_s, end_s in pairwise(times_s))


@dataclass(frozen=True)
class Predicted:
    """The simulated steps of all ranks.

    Args:
        steps: the steps of every simulated worker, by rank.
        finish_s: the end of each of them, in the same order.
        samples: samples of a step, over all workers.
        device_of: returns the description of a rank's device.
        servers: the steps of the algorithm's servers, by rank.
        symmetry: the ranks' symmetry, if not all were simulated.
        has_slow_links: whether bytes have passed a link that is slower than those of the measured runs.
    """

    steps: dict[int, RankSteps]
    finish_s: Sequence[float]
    num_ranks: int
    samples: float
    device_of: Callable[[int], Any]
    servers: dict[int, RankSteps] = field(default_factory=dict)
    symmetry: Symmetry | None = None
    has_slow_links: bool = False
    cluster: Cluster = ONE_HOST

    def metrics(self, program: Program) -> dict[str, Any]:
        """Return the predictions, by key of docs/reference/metrics.md."""
        metrics = {"predicted/simulated_ranks": len(self.steps) + len(self.servers)} | self._report_memory()
        try:
            windows, times = self._time_rounds(program) if program.preflight.rounds else self._time_steps(program)
        except Unknown as reason:
            return metrics | {"predicted/unknown": str(reason)}
        if not times:
            return {}
        metrics |= times | self._compute_fractions(windows, program)
        metrics |= self._compute_rates(times["predicted/step_s"], program)
        unchecked = find_unchecked(program, times.get("predicted/period", 1), self.has_slow_links)
        devices = list(map(self.device_of, self.steps))
        host_frac = metrics["predicted/host_frac"]
        beyond = find_beyond_dense(program)
        model = classify_model(program)
        return metrics | known_error(devices, program.preflight.axes, host_frac, unchecked, beyond, model, self.cluster)

    def _time_steps(self, program: Program) -> tuple[list[Window], dict[str, Any]]:
        """Return the window of each worker, and the times in them; no times if steps take none."""
        steps = list(self.steps.values())
        period = period_of(steps, program, self.num_ranks, self.symmetry)
        windows = windows_of(steps, self.finish_s, period, program)
        num_steps = min(window.steps for window in windows)
        if program.algorithm.synchronous:
            step_s = _measure_common_span_s(windows) / num_steps
        else:  # the workers' rates add up
            step_s = harmonic_mean([(window.end_s - window.begin_s) / window.steps for window in windows])
        times: dict[str, Any] = {"predicted/step_s": step_s, "predicted/steps": num_steps}
        if program.preflight.period is not None or period > 1:
            times["predicted/period"] = period
        if period > 1:  # the fastest step is taken for one without an exchange, and the rest of a period for exchanging
            fastest_s = [worker.fastest_s(window) for worker, window in zip(steps, windows, strict=True)]
            inner_s = max(fastest_s) if program.algorithm.synchronous else harmonic_mean(fastest_s)
            exchange_s = period * (step_s - inner_s) if step_s > inner_s * (1 + 1e-9) else 0.0  # less is only rounding
            times |= {"predicted/inner_step_s": inner_s, "predicted/exchange_s": exchange_s}
        return windows, times if step_s > 0 else {}

    def _time_rounds(self, program: Program) -> tuple[list[Window], dict[str, Any]]:
        """Return the windows and times of a server's rounds, without the first period and the last, which is cut."""
        rounds = program.preflight.rounds
        period = program.preflight.period or 1  # counted in reports here, and not in steps
        assert rounds is not None
        reports = next(iter(self.servers.values())).reports  # of the first server
        period_ends = reports[period - 1 : len(reports) - period : period]  # the last report of each period
        if len(period_ends) < 2:
            needs = f"it needs about {round(3 * period * rounds.report_samples):,} samples"
            raise Unknown(f"no round is predicted: {needs}: raise the budget, or leave it out")
        first, last = period_ends[0], period_ends[-1]
        num_rounds = (len(period_ends) - 1) * period / rounds.reports
        span_s = last.reached.at_s - first.reached.at_s
        steps = (last.samples - first.samples) / self.samples
        window = Window(first.reached.at_s, last.reached.at_s, round(steps))  # it is the same for all workers
        return [window] * len(self.steps), {
            "predicted/step_s": span_s / steps,
            "predicted/steps": round(steps),
            "predicted/period": steps / num_rounds,
            "predicted/round_s": span_s / num_rounds,
            "predicted/rounds": num_rounds,
            "predicted/round_bytes": (last.sent_bytes - first.sent_bytes) / num_rounds,
        }

    def _compute_fractions(self, windows: Sequence[Window], program: Program) -> dict[str, float]:
        """Return how the workers spent their time."""
        spans_s = [window.end_s - window.begin_s for window in windows]
        if program.algorithm.synchronous:
            spans_s = [_measure_common_span_s(windows)] * len(windows)
        splits = [steps.split(window) for steps, window in zip(self.steps.values(), windows, strict=True)]

        def average_fraction(name: str) -> float:
            return fmean(getattr(split, name) / span_s for split, span_s in zip(splits, spans_s, strict=True))

        return {
            "predicted/compute_frac": min(1.0, average_fraction("compute_s")),
            "predicted/exposed_comm_frac": average_fraction("exposed_s"),
            "predicted/bubble_frac": max(0.0, average_fraction("idle_s")),  # rounding can make it negative
            "predicted/host_frac": round(average_fraction("issuing_s"), 12) + 0.0,  # adding 0.0 clears a negative zero
        }

    def _compute_rates(self, step_s: float, program: Program) -> dict[str, float]:
        """Return the samples of a step, and the tokens and FLOPs of a worker in a second."""
        problem = program.problem
        rates = {"predicted/step_samples": self.samples}
        samples_per_s = self.samples / step_s / program.workers(self.num_ranks)
        if problem.tokens_per_sample is not None:
            rates["predicted/tokens_per_s_per_device"] = problem.tokens_per_sample * samples_per_s
        devices = map(self.device_of, self.steps)  # each stands for equally many ranks
        peaks = [device.peak(device.precision_of(program.compute_dtype)) for device in devices]
        if problem.flops_per_sample is not None and None not in peaks:
            rates["predicted/mfu"] = problem.flops_per_sample * samples_per_s / fmean(peaks)
        return rates

    def _report_memory(self) -> dict[str, Any]:
        """Return the peaks, and the memory of the fullest worker by kind, if its algorithm has declared its passes."""
        memory = self.steps[self._fullest].device.memory
        capacity_bytes = self.device_of(self._fullest).memory_bytes
        kinds = getattr(memory, "kinds", {})  # bytes of weights, gradients and optimizer; only a `TapedMemory` has them
        if kinds:
            kinds = kinds | {"activations": memory.peak_bytes - sum(kinds.values())}
        metrics = {f"predicted/memory/{kind}_bytes": nbytes for kind, nbytes in kinds.items()}
        peaks_bytes = [steps.device.memory.peak_bytes for steps in self.steps.values()]
        metrics["predicted/peak_memory_bytes_max"] = max(peaks_bytes)
        if self.servers:
            rank = max(self.servers, key=lambda rank: self.servers[rank].device.memory.peak_bytes)
            server_peak_bytes = self.servers[rank].device.memory.peak_bytes
            metrics["predicted/server_memory_bytes_max"] = server_peak_bytes
            if (server_capacity_bytes := self.device_of(rank).memory_bytes) is not None:
                metrics["predicted/server_free_bytes"] = int(server_capacity_bytes) - server_peak_bytes
        if capacity_bytes is not None:
            metrics["predicted/memory/free_bytes"] = int(capacity_bytes) - memory.peak_bytes
        return metrics

    @property
    def _fullest(self) -> int:
        """The rank whose device has the least memory left."""
        peaks = {rank: steps.device.memory.peak_bytes for rank, steps in self.steps.items()}
        return max(peaks, key=lambda rank: peaks[rank] - (self.device_of(rank).memory_bytes or 0))

    def shortage(self, program: Program) -> UserError | None:
        """Return an error if the device's memory is too small, with advice; else None."""
        rank = self._fullest
        memory = self.steps[rank].device.memory
        capacity = self.device_of(rank).memory_bytes
        if capacity is None or memory.peak_bytes <= capacity:
            return None
        optimizer_bytes = memory.kept_bytes - memory.begun_bytes  # the growth since the first step began
        use = MemoryUse(memory.peak_bytes, memory.kept_bytes, capacity, optimizer_bytes)
        needs = f"{memory.peak_bytes / GIB:.4g} GiB, of which {memory.kept_bytes / GIB:.4g} GiB stay from step to step"
        has = f"{use.missing_bytes / GIB:.4g} GiB more than hardware.compute.memory_bytes, {capacity / GIB:.4g} GiB"
        advice = use.advice(program.savings(program.workers(self.num_ranks), use))
        return DoesNotFit(f"out of modelled memory: rank {rank} needs {needs}, {has}: {advice}", memory.peak_bytes)


def _measure_common_span_s(windows: Sequence[Window]) -> float:
    """Return the time from the last worker's beginning to the last end. A pipeline's stages have shifted windows."""
    return max(window.end_s for window in windows) - max(window.begin_s for window in windows)
