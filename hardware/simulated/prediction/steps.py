"""The prediction from a run with fake tensors: the time of a step, and the memory that it needs.

Steps are distinguished on the device: a step begins when the device has finished all work that it was given before the
step's batch was sampled. The first step is left out, because in it optimizers create their state, and stages of a
pipeline exchange shapes.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from hardware.simulated.account import Split
from hardware.simulated.devices.device import Device
from hardware.simulated.engine.activity import Signal
from hardware.simulated.prediction.known_error import known_error
from harness.core.contract.memory_use import GIB, MemoryUse
from harness.core.worker.program import Program
from harness.errors import UserError


class Steps:
    """The steps of one rank.

    Attributes:
        begins: a signal for the beginning of each step.
    """

    def __init__(self, device: Device) -> None:
        self.device = device
        self.begins: list[Signal] = []

    def begin(self) -> None:
        """Begin a step, after its batch has been sampled."""
        if len(self.begins) < 2:
            self.device.memory.begin()
        else:
            self.device.memory.step()
        self.begins.append(self.device.mark())

    def after_the_first(self, finish_s: float) -> tuple[float, Split]:
        """Return when the second step begins (or the only one), and how time was spent from then on."""
        begin_s = self.begins[min(1, len(self.begins) - 1)].at_s
        whole, before = (self.device.account.split(until_s) for until_s in (finish_s, begin_s))
        return begin_s, whole.since(before)


@dataclass(frozen=True)
class Predicted:
    """The simulated steps of all ranks.

    Args:
        steps: the steps of every simulated rank, by rank.
        finish_s: the end of each of them, in the same order.
        num_ranks: the number of ranks of the run.
        samples: samples of a step, over all ranks.
        device_of: returns the description of a rank's device.
    """

    steps: dict[int, Steps]
    finish_s: Sequence[float]
    num_ranks: int
    samples: float
    device_of: Callable[[int], Any]

    def metrics(self, program: Program) -> dict[str, Any]:
        """Return the predictions, by key of docs/metrics.md."""
        problem = program.problem
        splits = [steps.after_the_first(end_s) for steps, end_s in zip(self.steps.values(), self.finish_s, strict=True)]
        measured = max(1, len(next(iter(self.steps.values())).begins) - 1)
        span_s = max(self.finish_s) - max(begin_s for begin_s, _ in splits)
        if span_s <= 0:
            return {}
        step_s, rank_s = span_s / measured, len(splits) * span_s
        found = {
            "predicted/step_s": step_s,
            "predicted/steps": measured,
            "predicted/simulated_ranks": len(splits),
            "predicted/exposed_comm_frac": sum(split.exposed_s for _, split in splits) / rank_s,
            "predicted/bubble_frac": max(0.0, sum(split.idle_s for _, split in splits) / rank_s),  # rounding
            "predicted/host_frac": round(sum(split.issuing_s for _, split in splits) / rank_s, 12) + 0.0,
            "predicted/peak_memory_bytes_max": max(steps.device.memory.peak_bytes for steps in self.steps.values()),
        }
        if problem.tokens_per_sample is not None:
            tokens = problem.tokens_per_sample * self.samples
            found["predicted/tokens_per_s_per_device"] = tokens / step_s / self.num_ranks
        devices = [*map(self.device_of, self.steps)]  # each stands for equally many ranks
        peaks = [each.peak(each.matmul_precision or program.compute_dtype) for each in devices]
        if problem.flops_per_sample is not None and None not in peaks:
            peak = sum(peaks) / len(peaks)
            found["predicted/mfu"] = problem.flops_per_sample * self.samples / step_s / self.num_ranks / peak
        return found | self._memory() | known_error(devices, program.preflight.axes, found["predicted/host_frac"])

    def _memory(self) -> dict[str, Any]:
        """Return the memory of the fullest device by kind, if its algorithm has declared its passes."""
        memory, held = self.steps[self._fullest].device.memory, self.device_of(self._fullest).memory_bytes
        kinds = getattr(memory, "kinds", {})
        kinds = kinds and kinds | {"activations": memory.peak_bytes - sum(kinds.values())}
        found = {f"predicted/memory/{kind}_bytes": nbytes for kind, nbytes in kinds.items()}
        return found | ({} if held is None else {"predicted/memory/free_bytes": int(held) - memory.peak_bytes})

    @property
    def _fullest(self) -> int:
        """The rank whose device has the least memory left."""
        peaks = {rank: steps.device.memory.peak_bytes for rank, steps in self.steps.items()}
        return max(peaks, key=lambda rank: peaks[rank] - (self.device_of(rank).memory_bytes or 0))

    def shortage(self, program: Program) -> UserError | None:
        """Return an error if the device's memory is too small, with advice; else None."""
        rank = self._fullest
        memory, held = self.steps[rank].device.memory, self.device_of(rank).memory_bytes
        if held is None or memory.peak_bytes <= held:
            return None
        use = MemoryUse(memory.peak_bytes, memory.kept_bytes, held, memory.kept_bytes - memory.begun_bytes)
        needs = f"{memory.peak_bytes / GIB:.4g} GiB, of which {memory.kept_bytes / GIB:.4g} GiB stay from step to step"
        has = f"{use.missing_bytes / GIB:.4g} GiB more than hardware.compute.memory_bytes, {held / GIB:.4g} GiB"
        advice = use.advice(program.savings(self.num_ranks, use))
        return UserError(f"out of modelled memory: rank {rank} needs {needs}, {has}: {advice}")
