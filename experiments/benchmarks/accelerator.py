"""Compares a CUDA device with the file of conf/hardware/compute that describes it.

    python -m experiments.benchmarks.accelerator          # or, to compare with another file: python -m ... h200

Every case has three figures, each beside what the simulator charges, with the signed error predicted / measured - 1:

    device_s    seconds of the device for a call, if it has received all calls before it begins, so that it never waits
                for the host; gaps between kernels are included
    host_s      seconds of the host to issue a call while the device is busy
    elapsed_s   seconds from call to call if many follow each other, which the slower of the two determines

Each is the median of several series of calls, warm; the tensors are the same in all calls, so that small ones lie in
the device's cache, like the activations of a small model. The predictions run the same code on fake tensors of the CPU,
on which simulated ranks compute: the error includes operators that CUDA fuses or chooses differently.

`conf/hardware/compute/h200.yaml` takes some constants from this benchmark on one H200 (torch 2.11, CUDA 13.0, driver
580, on 16 cores of a Sapphire Rapids Xeon). Its errors there have four causes:

- The clock falls during many large matmuls. The file has that rate, so a single matmul is predicted too slow.
- Transposing copies and sums of few elements are slower than their bytes explain.
- Small tensors lie in the L2 cache, which is not modelled.
- The host's time to issue an operator varies, and the file has one value for each pass.

There, 28 operators and small models are off by 12% in the median (-63 to +50%). Five cases whose GPU waits for its
host, a Xeon of 2.1 GHz, are off by 27%, and by -53% at worst.
"""

import json
import statistics
import sys
import time
from collections.abc import Iterator
from unittest.mock import patch

import torch
from torch._subclasses.fake_tensor import FakeTensor, FakeTensorMode

from experiments.benchmarks.accelerator_cases import Call, Case, cases
from hardware.simulated.costs import optimizers
from hardware.simulated.costs.compute import Roofline
from harness.settings.build import build
from harness.settings.composing import composed
from harness.settings.folders import CONF

SERIES = 7  # the number of series of calls, whose median counts
SERIES_S = 0.02  # the intended duration of a series
MAX_CALLS = 200  # of a series
MIN_ISSUED = 10  # calls that a host issues in a row, since the first ones find its caches cold
MAX_QUEUED = 500  # operators queued while the device sleeps: its queue holds 1,024 kernels
CYCLES_PER_S = 2e9  # about the fastest clock of all devices, so that each sleeps at least as long as requested
FIGURES = ("device_s", "host_s", "elapsed_s")


def described(name: str) -> Roofline:
    """Return the accelerator that a file in conf/hardware/compute describes."""
    return build(composed(["hardware=sim_dgx", f"hardware/compute={name}"]).hardware.compute, "hardware.compute")


def charges(case: Case, roofline: Roofline) -> list[tuple[float, float]]:
    """Return the seconds to launch and to run each operator of one call, as the simulator charges them."""
    charged: list[tuple[float, float]] = []
    # Optimizers are to use `foreach`, as on a device. Torch does so only for the types of tensors in this list.
    foreach_types = [*optimizers.MODULE._foreach_supported_types, FakeTensor]
    foreach_on_fakes = patch.object(optimizers.MODULE, "_foreach_supported_types", foreach_types)
    with FakeTensorMode(), optimizers.for_each(lambda: True, lambda: True), foreach_on_fakes:
        call = case.build(torch.device("cpu"))
        call()  # an optimizer's first step creates its state
        # Collect (launch_s, run_s) of each operator. Ignore reads of values by the host, and count no operator as free.
        with roofline.watch(lambda *seconds: charged.append(seconds), read=lambda: None, free=lambda: False):
            call()
    return charged


def predicted(charged: list[tuple[float, float]], calls: int = 50) -> dict[str, float]:
    """Return the figures of a call on a simulated stream, to which a host issues operators (`devices/streams.py`)."""
    host_s = end_s = 0.0  # when the host has issued the operators so far, and when the device has run them
    for launch_s, run_s in charged * calls:
        host_s += launch_s
        if run_s:  # a kernel begins once it is launched and the one before has ended
            end_s = max(end_s, host_s) + run_s
    launched_s, ran_s = (sum(seconds) for seconds in zip(*charged, strict=True))
    return {"device_s": ran_s, "host_s": launched_s, "elapsed_s": max(end_s, host_s) / calls}


def measured(call: Call, operators: int) -> dict[str, float]:
    """Return the figures of a call on the current CUDA device, as medians."""
    for _ in range(3):  # warm up
        call()
    once_s, _ = _time_series(call, 1)
    calls = max(1, min(MAX_CALLS, int(SERIES_S / once_s)))
    # For `device_s` and `host_s`, the device sleeps until the host has queued all calls of a series.
    queued_calls = max(1, min(max(calls, MIN_ISSUED), MAX_QUEUED // operators))  # no more than fit into its queue
    asleep_s = 2 * queued_calls * once_s + 1e-3  # twice the time that the host should need at most, and a margin
    queued_series = [_time_series(call, queued_calls, asleep_s) for _ in range(SERIES)]
    device_s, host_s = (statistics.median(figures) for figures in zip(*queued_series, strict=True))
    elapsed_s = statistics.median(_time_series(call, calls)[0] for _ in range(SERIES))
    return {"device_s": device_s, "host_s": host_s, "elapsed_s": elapsed_s}


def _time_series(call: Call, calls: int, asleep_s: float = 0.0) -> tuple[float, float]:
    """Return the seconds that a call takes on the device, and the seconds that the host takes to issue it.

    The device first sleeps for `asleep_s`, at most 0.1 s, so that it receives the calls before it begins.
    """
    begin, end = (torch.cuda.Event(enable_timing=True) for _ in range(2))
    torch.cuda.synchronize()
    if asleep_s:
        torch.cuda._sleep(int(min(asleep_s, 0.1) * CYCLES_PER_S))
    begin.record()
    begin_s = time.perf_counter()
    for _ in range(calls):
        call()
    issued_s = time.perf_counter()
    end.record()
    torch.cuda.synchronize()
    return begin.elapsed_time(end) * 1e-3 / calls, (issued_s - begin_s) / calls


def compared(case: Case, roofline: Roofline, device: torch.device) -> dict[str, object]:
    """Return a row with the measured and the predicted figures of a case, and the signed errors."""
    torch.set_float32_matmul_precision("high" if case.tf32 else "highest")
    charged = charges(case, roofline)
    real = measured(case.build(device), len(charged))
    simulated = predicted(charged)
    torch.cuda.empty_cache()
    row: dict[str, object] = {"group": case.group, "case": case.name, "operators": len(charged)}
    for name in FIGURES:
        row |= {name: _round_to_four_digits(real[name]), f"predicted_{name}": _round_to_four_digits(simulated[name])}
        row[f"{name.removesuffix('_s')}_error"] = round(simulated[name] / real[name] - 1, 3)
    return row


def errors(rows: list[dict], group: str) -> dict[str, float]:
    """Return the medians of the signed errors and of their absolute values, for a group of cases."""
    medians: dict[str, float] = {}
    for name in ("device_error", "host_error", "elapsed_error"):
        values = [row[name] for row in rows if row["group"] == group]
        medians |= {name: statistics.median(values), f"absolute_{name}": statistics.median(map(abs, values))}
    return {name: round(value, 3) for name, value in medians.items()}


def _round_to_four_digits(seconds: float) -> float:
    return float(f"{seconds:.4g}")


def _list_accelerators() -> Iterator[str]:
    """Yield the names of the files that describe accelerators."""
    for file in sorted((CONF / "hardware/compute").glob("*.yaml")):
        if isinstance(compute := described(file.stem), Roofline) and compute.streams:
            yield file.stem


def _choose_accelerator(device_name: str) -> str:
    """Return the file given as argument, or the one whose name is part of the device's. Exit if there is none."""
    names = list(_list_accelerators())
    candidates = sys.argv[1:] or [name for name in names if name in device_name.lower()]
    if len(candidates) != 1 or candidates[0] not in names:
        sys.exit(f"error: {device_name}: name the file that describes it, one of {', '.join(names)}")
    return candidates[0]


def main() -> None:
    """Print one JSON line."""
    if not torch.cuda.is_available():
        sys.exit(f"error: this needs a CUDA device, and torch {torch.__version__} sees none here")
    torch.manual_seed(0)
    device_name = torch.cuda.get_device_name()
    compute = _choose_accelerator(device_name)
    roofline = described(compute)
    rows = []
    for case in cases():
        rows.append(compared(case, roofline, torch.device("cuda")))
        print(json.dumps(rows[-1]), file=sys.stderr)
    group_names = dict.fromkeys(str(row["group"]) for row in rows)
    groups = {group: errors(rows, group) for group in group_names}
    facts = {"device": device_name, "torch": torch.__version__, "cuda": torch.version.cuda}
    print(json.dumps({"benchmark": "accelerator", "compute": compute, **facts, "groups": groups, "cases": rows}))


if __name__ == "__main__":
    main()
