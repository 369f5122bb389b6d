"""Compares the price of each common layer on a simulated CPU with its real time, forward and backward.

    python -m experiments.benchmarks.layers [--compute laptop_core] [NAME ...]

The device gets the flop rate and the memory bandwidth that one core of this machine reaches now, so the errors are
those of the counts. `--compute here` needs a stored calibration, and keeps its other constants. Each figure is the real
time divided by the price. The real time is the least CPU time of several rounds over all layers, since other
activity of the machine can only slow them down. It takes half a minute.

On a Xeon (2.0 GHz), the prices of 105 layers are off by a factor of 1.4 in the median, and 3.1 at worst. Ten are more
than twice too fast.
"""

import argparse
import json
import math
import statistics
import time
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from itertools import product

import torch
from torch import nn

from experiments.benchmarks.layer_cases import Case, list_cases
from hardware.real.workers.worker_process import keep_freed_memory
from hardware.simulated.costs.compute import Roofline
from hardware.simulated.costs.metering import Meter
from harness.settings.build import build
from harness.settings.composing import composed

ROUNDS = 4
REPEATS = 2  # of a call in a round
MOST_FACTOR = 2.0  # a layer that is off by more than this factor is listed
MATRIX = 1024  # the side of the matrices that measure the flop rate
STREAMED = 2**25  # the elements of the tensor that measures the bandwidth


def time_calls(calls: Mapping[str, Callable[[], object]]) -> dict[str, float]:
    """Return the least CPU seconds of each call. The calls take turns, since the machine's speed changes."""
    least_s = dict.fromkeys(calls, math.inf)
    for _round, (name, call), _repeat in product(range(ROUNDS), calls.items(), range(REPEATS)):
        begin_s = time.thread_time()
        call()
        least_s[name] = min(least_s[name], time.thread_time() - begin_s)
    return least_s


def list_probes() -> dict[str, Callable[[], object]]:
    """Return the calls that measure the flop rate and the bandwidth."""
    matrix = torch.randn(MATRIX, MATRIX)
    vector = torch.zeros(STREAMED)
    return {"flops": lambda: matrix @ matrix, "bytes": partial(torch.neg, vector, out=torch.empty_like(vector))}


def build_device(name: str, times_s: Mapping[str, float]) -> Roofline:
    """Return a device of conf/hardware/compute with the rates that the calls of `list_probes` have reached."""
    flops_per_s = 2 * MATRIX**3 / times_s["flops"]
    bytes_per_s = 2 * 4 * STREAMED / times_s["bytes"]  # each element of 4 bytes is read and written
    device = build(composed(["hardware=sim_cpu", f"hardware/compute={name}"]).hardware.compute, "hardware.compute")
    return replace(device, flops_per_s={"float32": flops_per_s}, memory_bytes_per_s=bytes_per_s, warm_up_s=0.0)


def build_passes(case: Case) -> Callable[[], object]:
    """Return a function that runs a layer forward and backward."""
    layer, arguments = case
    parameters = list(layer.parameters()) if isinstance(layer, nn.Module) else []
    tensors = dict.fromkeys([*arguments, *parameters])  # without duplicates: self-attention gets one input three times
    leaves = [tensor for tensor in tensors if tensor.requires_grad]

    def run_forward() -> torch.Tensor:
        output = layer(*arguments)
        return output[0] if isinstance(output, tuple) else output

    gradient = torch.randn_like(run_forward())
    return lambda: torch.autograd.grad(run_forward(), leaves, gradient)


def price_call(device: Roofline, call: Callable[[], object]) -> tuple[float, Counter[str]]:
    """Return the virtual seconds of a call, and its operators that have no price of their own."""
    charges_s: list[float] = []

    def charge(launch_s: float, run_s: float) -> None:  # the meter calls this for each operator
        charges_s.append(launch_s + run_s)

    meter = Meter(device, charge, read=lambda: None, free=lambda: False, made=None)
    with meter:
        call()
    return sum(charges_s), meter.unpriced


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--compute", default="laptop_core")
    parser.add_argument("names", nargs="*", metavar="NAME", help="only the layers with one of these in their name")
    options = parser.parse_args()
    torch.set_num_threads(1)
    torch.manual_seed(0)
    keep_freed_memory()  # as real workers do
    layers = {}
    for name, case in list_cases().items():
        if not options.names or any(part in name for part in options.names):
            layers[name] = build_passes(case)
    times_s = time_calls(list_probes() | layers)
    device = build_device(options.compute, times_s)
    ratios = {}
    unpriced = Counter[str]()
    for name, passes in layers.items():
        price_s, without_price = price_call(device, passes)
        ratios[name] = round(times_s[name] / price_s, 2)
        unpriced += without_price
    factors = {name: max(ratio, 1 / ratio) for name, ratio in ratios.items()}
    rates = {"flops_per_s": device.flops_per_s["float32"], "bytes_per_s": device.memory_bytes_per_s}
    figures: dict[str, object] = {"compute": options.compute, **rates, "layers": len(ratios)}
    figures["median_factor"] = round(statistics.median(factors.values()), 2)
    figures["worst_factor"] = round(max(factors.values()), 2)
    figures["far_off"] = {name: ratios[name] for name in ratios if factors[name] > MOST_FACTOR}
    print(json.dumps({**figures, "unpriced": sorted(unpriced), "real_over_price": ratios}))


if __name__ == "__main__":
    main()
