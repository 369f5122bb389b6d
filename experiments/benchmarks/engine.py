"""Measure what a simulated rank costs the host: its start, its blocking calls and its memory.

    python -m experiments.benchmarks.engine

The ratio is host seconds per blocking call at 1,024 ranks over those at 256, in the same run. These ranks are threads.
The launcher's ranks are processes. `launched_call_us` is the host time of an all-reduce of one number, divided by its
16 ranks. `launched_start_ms` is what each further rank adds to a command, from 64 to 128 ranks.
`launched_start_few_ms` is the same from 4 to 60 ranks, for which the launcher uses no huge pages.

On an EPYC, each rank of a script takes 21 ms to start, and 0.18 ms for an all-reduce.
"""

import json
import re
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import torch
import torch.distributed as dist

from hardware.simulated.costs.compute import Fixed
from hardware.simulated.execution.place import SimulatedPlace
from hardware.simulated.machine import Simulated
from hardware.simulated.network.protocol import Gloo
from hardware.simulated.network.topologies import Switch

ELEMENTS = 10
REPEATS = 5
NETWORK = Switch({}, {}, latency_s=50e-6, bandwidth_bytes_per_s=1.25e9)
PROTOCOL = Gloo({}, segment_bytes=2**20, segments=2, in_flight=2, setup_s=0.0, overhead_s=0.0, efficiency=1.0)
COMPUTE = Fixed("none", streams=False, seconds_per_sample=1e-6)
SCRIPT = """
import sys, time, torch, torch.distributed as dist
host_s = lambda: time.clock_gettime(time.CLOCK_MONOTONIC)
dist.init_process_group("gloo")
dist.barrier()
x, calls, begin_s = torch.ones(1), int(sys.argv[1]), host_s()
for _ in range(calls):
    dist.all_reduce(x)
print((host_s() - begin_s) / calls / dist.get_world_size())
"""


def launched_s(num_ranks: int, num_calls: int) -> tuple[float, float]:
    """Return the host seconds of a launch after its imports, and the host seconds of a blocking call per rank."""
    with tempfile.TemporaryDirectory() as folder:
        script = Path(folder, "script.py")
        script.write_text(SCRIPT)
        command = [sys.executable, "-m", "harness.commands.launch", "--num-workers", str(num_ranks), "tracking=none"]
        done = subprocess.run([*command, str(script), str(num_calls)], capture_output=True, text=True, check=True)
        (total_s,) = re.findall(r"([\d.]+) s of this machine", done.stderr)
        return float(total_s), float(done.stdout.split()[-1])


def host_s(num_ranks: int, num_calls: int) -> float:
    """Return the host seconds of `num_calls` all-reduces by all ranks, with values."""

    def body(place: SimulatedPlace) -> None:
        x = torch.ones(ELEMENTS)
        for _ in range(num_calls):
            dist.all_reduce(x, dist.ReduceOp.MAX)

    hardware = Simulated(num_ranks, COMPUTE, NETWORK, PROTOCOL, memory=None, stragglers={}, slowdowns={}, deaths={})
    simulation = hardware.simulation(seed=0)
    begin_s = time.perf_counter()
    simulation.run(body, look=lambda: None)
    elapsed_s = time.perf_counter() - begin_s
    assert simulation.failure is None
    return elapsed_s


def _measure_start_ms(few_ranks: int, many_ranks: int) -> float:
    """Return the host milliseconds that each further rank adds to a launch, between these two numbers of ranks."""
    many_s, _ = launched_s(many_ranks, num_calls=1)
    few_s, _ = launched_s(few_ranks, num_calls=1)
    return (many_s - few_s) / (many_ranks - few_ranks) * 1e3


def main() -> None:
    """Print one JSON line."""
    host_s(num_ranks=8, num_calls=8)  # warm-up
    before_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    rows: dict[str, list[float]] = {"ranks_1024_calls_50_s": [], "call_256_us": [], "call_1024_us": []}
    for repeat in range(REPEATS):
        short_s = {ranks: host_s(ranks, num_calls=2) for ranks in (256, 1024)}
        if repeat == 0:  # the first run of 1,024 ranks has just raised the peak memory
            rank_kib = (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before_kib) / 1024
        long_s = {ranks: host_s(ranks, num_calls=50) for ranks in (256, 1024)}
        rows["ranks_1024_calls_50_s"].append(long_s[1024])
        for ranks in (256, 1024):  # both runs include the ranks' start, so their difference is 48 calls of each rank
            rows[f"call_{ranks}_us"].append((long_s[ranks] - short_s[ranks]) / (48 * ranks) * 1e6)
        rows.setdefault("launched_start_few_ms", []).append(_measure_start_ms(4, 60))
        rows.setdefault("launched_start_ms", []).append(_measure_start_ms(64, 128))
        _, call_s = launched_s(num_ranks=16, num_calls=300)
        rows.setdefault("launched_call_us", []).append(call_s * 1e6)
    figures = {name: round(statistics.median(values), 3) for name, values in rows.items()}
    ratio = round(figures["call_1024_us"] / figures["call_256_us"], 3)
    print(json.dumps({"benchmark": "engine", **figures, "kib_per_rank": round(rank_kib), "call_1024_over_256": ratio}))


if __name__ == "__main__":
    main()
