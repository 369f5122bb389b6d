"""Measures the host's time for simulating networks: a ring as flows, random flows on a fat tree, a plan that is alone.

Prints one JSON line. The ratio is that of solver to shortcut for the same ring, in the same run.

    python -m experiments.benchmarks.network

The network model's errors come from two sweeps over real slow links, which both have these settings:

    problem=digits_mlp hardware=netns4,sim_netns4
    hardware.network.bandwidth_bytes_per_s=1.25e7,1.25e8 hardware.network.latency_s=0,0.01

The first times collectives. On an EPYC, they are predicted within 12% at 1 MiB, but small ones without latency are up
to 2x off:

    twinclock run -m algorithm=primitives 'algorithm.sizes_bytes=[65536,1048576]'

The second times training. With the following algorithm on a Xeon (2.0 GHz), its epochs are
off by -12 to -7%, but by -40% where the cores are the limit:

    twinclock run -m algorithm=streaming_diloco algorithm.period=8 'problem.hidden_sizes=[4096]'
"""

import json
import statistics
import time

import numpy as np

from hardware.simulated.engine.engine import Engine
from hardware.simulated.network import plans
from hardware.simulated.network.base import Network
from hardware.simulated.network.links import Links
from hardware.simulated.network.plans import Plan
from hardware.simulated.network.topologies import FatTree, Switch

PAYLOAD_BYTES = 1e8
REPEATS = 3
SWITCH = Switch({}, {}, latency_s=50e-6, bandwidth_bytes_per_s=1.25e9)
TREE = FatTree({}, {}, hosts_per_leaf=32, latency_s=1e-5, bandwidth_bytes_per_s=1.25e9, oversubscription=4.0)


def host_s(network: Network, num_devices: int, jobs: list[tuple[Plan, np.ndarray]], shortcuts: bool) -> float:
    """Return the median host seconds to carry out all `jobs` from time 0. A job is a plan of messages and its devices.

    With `shortcuts`, a plan that is alone on the links skips the solver.
    """
    times = []
    for _ in range(REPEATS):
        engine = Engine()
        links = Links(network, engine, num_devices, shortcuts)
        begin_s = time.perf_counter()
        for plan, devices in jobs:
            links.carry(plan, devices, lambda ranks: None)
        engine.env.run()
        times.append(time.perf_counter() - begin_s)
    return statistics.median(times)


def ring_s(num_ranks: int, shortcuts: bool) -> float:
    """Return the host seconds for one ring all-reduce."""
    ring = plans.ring_all_reduce(num_ranks, PAYLOAD_BYTES)
    return host_s(SWITCH, num_ranks, [(ring, np.arange(num_ranks))], shortcuts)


def random_flows_s(num_flows: int, num_hosts: int) -> float:
    """Return the host seconds for flows between random hosts, of random sizes up to 100 MB, that all begin at once."""
    generator = np.random.default_rng(0)
    ends = [generator.choice(num_hosts, 2, replace=False) for _ in range(num_flows)]
    sizes = generator.uniform(1e6, 1e8, num_flows).tolist()
    jobs = [(plans.message(size), pair) for pair, size in zip(ends, sizes, strict=True)]
    return host_s(TREE, num_hosts, jobs, shortcuts=False)


def main() -> None:
    """Print one JSON line."""
    ring_s(8, shortcuts=False)  # loads compiled code
    figures = {f"ring_{num_ranks}_s": ring_s(num_ranks, shortcuts=False) for num_ranks in (256, 1024)}
    figures["random_1000_flows_512_hosts_s"] = random_flows_s(1000, 512)
    figures["ring_16384_alone_s"] = ring_s(16_384, shortcuts=True)
    ratio = figures["ring_256_s"] / ring_s(256, shortcuts=True)
    print(json.dumps({"benchmark": "network", **figures, "solver_over_shortcut_256": ratio}))


if __name__ == "__main__":
    main()
