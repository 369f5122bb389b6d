"""Compares the price of each common layer on a simulated CPU with its real time, forward and backward.

    python -m experiments.benchmarks.layers [--compute laptop_core] [NAME ...]

The device gets the flop rate and the memory bandwidth that one core of this machine reaches now, so the errors are
those of the counts. `--compute here` needs a stored calibration, and keeps its other constants. Each figure is the real
time divided by the price. The real time is the least CPU time of several passes, since other activity of the machine
can only slow them down. It takes half a minute.
"""

import argparse
import json
import statistics
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from functools import partial

import torch
from torch import nn

from experiments.benchmarks.layer_cases import Case, list_cases
from hardware.real.workers.worker_process import keep_freed_memory
from hardware.simulated.costs.compute import Roofline
from hardware.simulated.costs.metering import Meter
from harness.settings.build import build
from harness.settings.composing import composed

REPEATS = 7
MOST_FACTOR = 2.0  # a layer that is off by more than this factor is listed
MATRIX = 1024  # the side of the matrices that measure the flop rate
STREAMED = 2**25  # the elements of the tensor that measures the bandwidth


def time_call(call: Callable[[], object]) -> float:
    """Return the least CPU seconds of a call."""
    times_s = []
    for _ in range(REPEATS):
        begin_s = time.thread_time()
        call()
        times_s.append(time.thread_time() - begin_s)
    return min(times_s)


def build_device(name: str) -> Roofline:
    """Return a device of conf/hardware/compute with the rates of this machine."""
    matrix = torch.randn(MATRIX, MATRIX)
    vector = torch.zeros(STREAMED)
    flops_per_s = 2 * MATRIX**3 / time_call(lambda: matrix @ matrix)
    bytes_per_s = 2 * vector.nbytes / time_call(partial(torch.neg, vector, out=torch.empty_like(vector)))
    device = build(composed(["hardware=sim_cpu", f"hardware/compute={name}"]).hardware.compute, "hardware.compute")
    return replace(device, flops_per_s={"float32": flops_per_s}, memory_bytes_per_s=bytes_per_s, warm_up_s=0.0)


def build_passes(case: Case) -> Callable[[], object]:
    """Return a function that runs a layer forward and backward."""
    layer, arguments = case
    parameters = [*layer.parameters()] if isinstance(layer, nn.Module) else []
    leaves = [each for each in dict.fromkeys([*arguments, *parameters]) if each.requires_grad]

    def run_forward() -> torch.Tensor:
        output = layer(*arguments)
        return output[0] if isinstance(output, tuple) else output

    gradient = torch.randn_like(run_forward())
    return lambda: torch.autograd.grad(run_forward(), leaves, gradient)


def price_call(device: Roofline, call: Callable[[], object]) -> tuple[float, Counter[str]]:
    """Return the virtual seconds of a call, and its operators that have no price of their own."""
    charges_s: list[float] = []
    meter = Meter(device, lambda launch_s, run_s: charges_s.append(launch_s + run_s), lambda: None, lambda: False, None)
    with meter:
        call()
    return sum(charges_s), meter.unpriced


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--compute", default="laptop_core")
    parser.add_argument("names", nargs="*", metavar="NAME", help="only the layers with one of these in their name")
    given = parser.parse_args()
    torch.set_num_threads(1)
    torch.manual_seed(0)
    keep_freed_memory()  # as real workers do
    device = build_device(given.compute)
    ratios = {}
    unpriced = Counter[str]()
    for name, case in list_cases().items():
        if any(part in name for part in given.names or [""]):
            passes = build_passes(case)
            price_s, without_price = price_call(device, passes)
            ratios[name] = round(time_call(passes) / price_s, 2)
            unpriced += without_price
    factors = {name: max(ratio, 1 / ratio) for name, ratio in ratios.items()}
    found = {
        "compute": given.compute,
        "flops_per_s": device.flops_per_s["float32"],
        "bytes_per_s": device.memory_bytes_per_s,
        "layers": len(ratios),
        "median_factor": round(statistics.median(factors.values()), 2),
        "worst_factor": round(max(factors.values()), 2),
        "far_off": {name: ratios[name] for name in ratios if factors[name] > MOST_FACTOR},
        "unpriced": sorted(unpriced),
        "real_over_price": ratios,
    }
    print(json.dumps(found))


if __name__ == "__main__":
    main()
