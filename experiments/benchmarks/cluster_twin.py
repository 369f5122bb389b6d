"""Measures how well `twinclock calibrate cluster` finds a link's rate, and how far off its twin's epochs are.

    python -m experiments.benchmarks.cluster_twin [--problem mnist1d] [--set OVERRIDE] [MEGABITS_PER_SECOND ...]

The hosts are network namespaces, which need root and iproute2. `tc tbf` limits their links to a rate that the
calibration does not know. Two hosts are calibrated, and their twin is compared with 2, 4 and 8 hosts of `netns4`. These
share this machine's cores and the twin's hosts do not, so choose a rate at which the links limit the runs. Two hosts
are also compared under `hardware=torchrun`, where the snapshots for evaluations cross the link. All runs have the
default evaluations.

Each error is the simulated time of an epoch, divided by the median of the real runs, minus one. The winner is the
algorithm with the shortest epoch. A rate takes about 20 minutes.
"""

import argparse
import json
import os
import subprocess
import sys
from collections.abc import Sequence
from itertools import cycle
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import yaml

from hardware.real.namespaces import Links, address, connected
from harness.environment.system import allowed_cpus
from harness.terminal.commands import SCRIPT

# The settings of each run. Its steps take a few seconds at 20 Mb/s.
ALGORITHMS = {
    "all_reduce": "algorithm=all_reduce budget.steps=12",
    "ddp": "algorithm=ddp budget.steps=12",
    "local_sgd": "algorithm=local_sgd algorithm.period=4 budget.steps=48",
    "gossip": "algorithm=gossip budget.steps=12",
    "federated": (
        "algorithm=federated algorithm.num_clients=${hardware.num_workers} algorithm.participation=1 "
        "algorithm.local_epochs=1 algorithm.batch_size=0 budget.epochs=4"
    ),
    "synchronous server": "algorithm=parameter_server algorithm.consistency=synchronous budget.steps=4",
    "asynchronous server": "algorithm=parameter_server algorithm.consistency=asynchronous budget.steps=160",
    "pipeline": "algorithm=pipeline algorithm.batch_size=512 algorithm.micro_batches=16 budget.steps=10",
    "fsdp": "algorithm=fsdp budget.steps=8",
}
# A pipeline on eight hosts needs eight layers.
DEEP_MODELS = {
    "digits_mlp": ["problem.hidden_sizes=[96,96,96,96,96,96,96]"],
    "mnist1d": ["problem.layers=7", "problem.samples=1024"],
}
WITH_SERVER = ("federated", "synchronous server", "asynchronous server")  # the server has a further host
HOSTS = (2, 4, 8)
QUIET = ("baseline=none", "tracking=files", "target.loss=null", "weights.save=false")


def run_on_hosts(hosts: Sequence[str], folder: Path, *arguments: str) -> None:
    """Run a command of `twinclock` as one rank in each network namespace. The ranks take the cores in turn."""
    world = {"WORLD_SIZE": str(len(hosts)), "LOCAL_WORLD_SIZE": "1", "LOCAL_RANK": "0"}
    world |= {"MASTER_ADDR": address(0), "MASTER_PORT": "29500"}
    processes = []
    for rank, (host, cpu) in enumerate(zip(hosts, cycle(sorted(allowed_cpus())))):
        command = ["nsenter", f"--net={host}", "taskset", "--cpu-list", str(cpu), str(SCRIPT), *arguments]
        environment = os.environ | world | {"RANK": str(rank)}
        processes.append(subprocess.Popen(command, cwd=folder, env=environment, stdout=sys.stderr))
    statuses = [process.wait() for process in processes]
    if any(statuses):
        raise subprocess.CalledProcessError(max(statuses, key=abs), arguments)


def time_epochs(folder: Path, settings: Sequence[str]) -> list[float]:
    """Run a sweep over the numbers of hosts, and return the time of an epoch on each."""
    counts = f"hardware.num_workers={','.join(map(str, HOSTS))}"
    times_s = []
    with TemporaryDirectory(dir=folder) as sweep:
        places = f"hydra.sweep.dir={sweep}", "hydra.sweep.subdir=${hydra.job.num}"
        command = [str(SCRIPT), "run", "-m", "--config-dir=study", *QUIET, *settings, counts, *places]
        subprocess.run(command, cwd=folder, stdout=sys.stderr, check=True)
        for job in range(len(HOSTS)):
            summary = json.loads(Path(sweep, str(job), "summary.json").read_text())
            times_s.append(summary["perf/time_per_epoch_s"])
    return times_s


def time_epoch_under_torchrun(folder: Path, settings: Sequence[str], num_hosts: int, bytes_per_s: float) -> float:
    """Return the time of an epoch of two workers, if each host starts its own rank."""
    with connected(num_hosts, Links(0.0, bytes_per_s)) as hosts, TemporaryDirectory(dir=folder) as run:
        workers = "hardware=torchrun", "hardware.num_workers=2"
        run_on_hosts(hosts, folder, "run", *QUIET, *settings, *workers, f"hydra.run.dir={run}")
        return json.loads(Path(run, "summary.json").read_text())["perf/time_per_epoch_s"]


def measure_rate(bytes_per_s: float, overrides: Sequence[str], repeats: int, folder: Path) -> dict:
    """Calibrate two hosts whose link has this rate, and compare runs on more such hosts with those of the twin."""
    with connected(2, Links(0.0, bytes_per_s)) as hosts:
        run_on_hosts(hosts, folder, "calibrate", "cluster", "--name=lab", "--output=study")
    real = "hardware=netns4", f"hardware.network.bandwidth_bytes_per_s={bytes_per_s}"
    repeated_s: dict[str, list[list[float]]] = {name: [] for name in ALGORITHMS}
    torchrun_s: dict[str, list[float]] = {name: [] for name in ALGORITHMS}
    for _ in range(repeats):
        for name, words in ALGORITHMS.items():
            run_settings = [*words.split(), *overrides]
            repeated_s[name].append(time_epochs(folder, [*run_settings, *real]))
            num_hosts = 3 if name in WITH_SERVER else 2
            torchrun_s[name].append(time_epoch_under_torchrun(folder, run_settings, num_hosts, bytes_per_s))
    twins = [time_epochs(folder, [*settings.split(), *overrides, "hardware=lab"]) for settings in ALGORITHMS.values()]
    twin_s = np.array(twins)  # (algorithms, hosts)
    real_s = np.median(list(repeated_s.values()), axis=1)  # (algorithms, hosts)
    errors = (twin_s / real_s - 1).round(3)
    torchrun_errors = (twin_s[:, 0] / np.median(list(torchrun_s.values()), axis=1) - 1).round(3)
    names = list(ALGORITHMS)
    network = yaml.safe_load((folder / "study/hardware/lab.yaml").read_text())["network"]
    return {
        "bandwidth_error": round(network["bandwidth_bytes_per_s"] / bytes_per_s - 1, 3),
        "epoch_errors": dict(zip(names, errors.tolist(), strict=True)),
        "median_error": np.median(abs(errors)),
        "largest_error": max(errors.flat, key=abs),
        "torchrun_errors": dict(zip(names, torchrun_errors.tolist(), strict=True)),
        "real_winners": [names[index] for index in real_s.argmin(axis=0)],
        "twin_winners": [names[index] for index in twin_s.argmin(axis=0)],
    }


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rates", nargs="*", type=float, default=[20], help="the rates of the links in Mb/s")
    parser.add_argument("--problem", default="digits_mlp")
    parser.add_argument("--set", action="append", default=[], metavar="OVERRIDE", help="a setting of every run")
    parser.add_argument("--repeats", type=int, default=3, help="the number of real runs of each kind")
    arguments = parser.parse_args()
    overrides = [f"problem={arguments.problem}", *DEEP_MODELS.get(arguments.problem, []), *arguments.set]
    results = {}
    for megabits in arguments.rates:
        with TemporaryDirectory() as folder:
            results[f"{megabits:g} Mb/s"] = measure_rate(megabits * 1e6 / 8, overrides, arguments.repeats, Path(folder))
    print(json.dumps({"benchmark": "cluster_twin", "problem": arguments.problem, "hosts": HOSTS, **results}))


if __name__ == "__main__":
    main()
