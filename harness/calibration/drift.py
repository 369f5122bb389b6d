"""Finds out in a second or two how far this machine's speed has moved since it was calibrated, and rescales constants.

A calibration stores the times of three short probes. Its constants hold whenever the probes take these times. The
probes run in the process of the command, since a new process needs seconds to import torch. They count processor time,
so that other programs of this machine hardly change them, while the neighbours of a virtual machine do.
"""

import math
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import cache, partial
from statistics import fmean, median

import torch

from hardware.real.cores.topology import Topology
from harness.calibration import core, memory, parts
from harness.calibration.constant import Constant
from harness.calibration.files import full_name
from harness.calibration.step_probe import prepare_step_probe
from harness.environment.system import allowed_cpus, pin
from harness.kernels.access import Access
from harness.records.stored_calibration import SHARED

STEP = "step_s"  # a forward and a backward pass of a small model
KERNEL = "kernel_s"  # a pass of the sparse kernel
LINE = "line_s"  # a cache line from another core
PROBES = {parts.CORES: STEP, parts.KERNELS: KERNEL, parts.CACHES: LINE}  # the probe that checks each part
WORDS = {STEP: "torch's steps", KERNEL: "native kernels", LINE: "shared cache lines"}

CHECK_S = 1.2
SAMPLE_S = 0.04  # the time of one probe on one core
ROWS = 10_000  # the rows of the kernel's probe
DISTURBED = 0.2  # the probes are disturbed if other programs take this fraction of their time
NOISE = 0.08  # a smaller change is ignored
# A virtual machine's speed swings within seconds, and most of what a check finds has passed when a run trains. So the
# constants follow the checks as a moving average does, and a lasting change arrives over a few commands.
WEIGHT = 1 / 3  # the weight of one check in that average
SWING = 0.2  # the most by which the constants lag behind a check, as a logarithm
FAR = 2.0  # a change by this factor is no change of speed alone, so the constants are measured again

_UNSCALED = ("compute.memory_bytes_per_s", "compute.host_bytes_per_s", "protocol.slice_s")  # memory and the scheduler


class Probes:
    """Samples of some probes, on the first two cores in turn.

    Args:
        names: the probes to sample. `LINE` is left out on a machine with one core.
    """

    def __init__(self, topology: Topology, names: Iterable[str]) -> None:
        self._topology = topology
        self._samples: dict[str, list[float]] = {name: [] for name in names if name != LINE or topology.num_cores > 1}
        self._processor_s = 0.0
        self._wall_s = 0.0

    def sample(self) -> None:
        """Time each probe once more."""
        for name, samples in self._samples.items():
            if name == LINE:
                samples.append(memory.transfer(memory.pairs(self._topology)[0])[0])
                continue
            turn = prepare_step_probe() if name == STEP else _prepare_kernel()
            samples += [self._time_on(each.cpus[0], turn) for each in self._topology.cores[:2]]

    def sample_for(self, seconds: float) -> None:
        """Sample the probes for this long, after a first sample, which may have to compile them."""
        self.sample()
        until_s = time.monotonic() + seconds
        while time.monotonic() < until_s:
            self.sample()

    @property
    def times(self) -> dict[str, float]:
        """The seconds of each probe that has samples. The constants of cache lines are medians, the others means."""
        return {name: (median if name == LINE else fmean)(each) for name, each in self._samples.items() if each}

    @property
    def are_disturbed(self) -> bool:
        """Whether other programs have used the cores while the probes ran."""
        return self._processor_s < (1 - DISTURBED) * self._wall_s

    def _time_on(self, cpu: int, turn: Callable[[], object]) -> float:
        """Return the processor seconds of one turn on a CPU."""
        allowed = allowed_cpus()
        threads = torch.get_num_threads()
        pin({cpu})
        torch.set_num_threads(1)
        try:
            turn()  # the first turn may compile, and the second fills the core's caches
            turn()
            turns = 0
            begin_s = time.perf_counter()
            used_s = time.thread_time()
            while time.thread_time() < used_s + SAMPLE_S:
                turn()
                turns += 1
            used_s = time.thread_time() - used_s
            self._wall_s += time.perf_counter() - begin_s
        finally:
            torch.set_num_threads(threads)
            pin(allowed)
        self._processor_s += used_s
        return used_s / turns


@cache
def _prepare_kernel() -> Callable[[], object]:
    """Return a function that runs the sparse kernel over rows in a scattered order."""
    kernel = core.uniform_kernel(ROWS, core.FEATURES)
    order = torch.randperm(ROWS, generator=torch.Generator().manual_seed(0), dtype=torch.int32)
    return partial(core.pass_s, kernel, order, Access())


def find_factors(then: Mapping[str, float], now: Mapping[str, float]) -> dict[str, float]:
    """Return how much longer each probe takes now, for the probes that have both times."""
    return {name: now[name] / then[name] for name in now if then.get(name)}


def damp_factors(factors: Mapping[str, float]) -> dict[str, float]:
    """Return the factors to apply after a check: none within `NOISE`, else `WEIGHT` of the change at least.

    >>> {name: round(each, 2) for name, each in damp_factors({"a": 1.05, "b": 1.12, "c": 1.5, "d": 0.5}).items()}
    {'b': 1.04, 'c': 1.23, 'd': 0.61}
    """
    changes = {name: math.log(factor) for name, factor in factors.items()}
    return {
        name: math.exp(change - math.copysign(min((1 - WEIGHT) * abs(change), SWING), change))
        for name, change in changes.items()
        if abs(change) > NOISE
    }


def is_far(factors: Mapping[str, float]) -> bool:
    """Return whether the cores have changed too much to rescale. A hypervisor moves cache lines further than that."""
    return any(not 1 / FAR < factor < FAR for name, factor in factors.items() if name != LINE)


def rescale_constants(constants: Iterable[Constant], factors: Mapping[str, float]) -> list[Constant]:
    """Return the constants of a machine whose probes take longer by these factors."""
    found = {each.name: each for each in constants}
    has_one_socket = found["cross_socket_s"].value == found["same_socket_s"].value
    lines = ("same_socket_s", "cross_socket_s") if has_one_socket else ("same_socket_s",)

    def find_factor(name: str) -> float:
        group, field, *_ = full_name(name).split(".")
        if name in lines:
            return factors.get(LINE, 1.0)
        if name in ("nonzero_s", "lock_s"):
            return factors.get(KERNEL, 1.0)
        if group == "memory" or full_name(name) in _UNSCALED or not field.endswith("_s"):
            return 1.0
        return factors.get(STEP, 1.0) ** (-1 if field.endswith("_per_s") else 1)

    scaled = ((each, find_factor(name.removeprefix(f"{SHARED}."))) for name, each in found.items())
    return [each if factor == 1 else replace(each, value=each.value * factor) for each, factor in scaled]


def describe_factors(factors: Mapping[str, float]) -> str:
    """Return the changes of some probes in words.

    >>> describe_factors({STEP: 1.2, LINE: 0.5})
    "torch's steps +20%, shared cache lines -50%"
    """
    return ", ".join(f"{WORDS[name]} {factor - 1:+.0%}" for name, factor in factors.items())
