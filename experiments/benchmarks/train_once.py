"""What a sweep over nine networks gains by training once, on `mnist1d` with eight simulated workers.

    python -m experiments.benchmarks.train_once [--repeats 3] [CASE ...] [key=value ...]

For `all_reduce`, `local_sgd` and `gossip`, `cpu_over_one` is the CPU time of the sweep over that of a sweep with one
network. The target is 2.5. A job never waits for a tape, so each further core trains once more: the sweep gets two.

`parameter_server` is asynchronous, and cannot be played. `wall_over_off` is the time of its sweep over that with
`hydra.sweeper.train_once=false`, and the target is 1.05. `core_each` is the same for two jobs on two cores.

All are whole commands in new folders, with their reports, and they take turns. The first three have their baselines.
CPU time is that of the whole machine, since jobs run in processes of a fork server. So it needs idle cores.
"""

import argparse
import json
import statistics
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import psutil

from experiments.benchmarks.commands import run_command

SWEEP = ("-m", "problem=mnist1d", "hardware=sim_ethernet", "hardware.num_workers=8", "hydra.sweeper.n_jobs=2")
NINE = ("hardware.network.bandwidth_bytes_per_s=1.25e7,1.25e8,1.25e9", "hardware.network.latency_s=5e-5,1e-3,1e-2")
TWO = ("hardware.network.latency_s=5e-5,1e-2",)
# A job that trains records a tape of its requests to the simulator. Jobs on other networks play it, and need not train.
PLAYED = ("all_reduce", "local_sgd", "gossip")
UNPLAYED = {"parameter_server": NINE, "core_each": TWO}  # the networks of the cases in which every job trains
# Jitter changes the order of the pushes. Short jobs without baselines make the cost of tapes weigh more.
SERVER = ("algorithm=parameter_server", "hardware.compute.jitter=exponential", "baseline=none", "budget.epochs=0.5")


class Cost(NamedTuple):
    """The seconds of a sweep, and the number of its jobs that were played."""

    wall_s: float
    cpu_s: float
    num_played: int


def read_cpu_s() -> float:
    """Return the seconds for which the cores of this machine have been busy."""
    times = psutil.cpu_times()
    return times.user + times.nice + times.system


def time_sweep(settings: Sequence[str]) -> Cost:
    """Run the sweep in an empty folder."""
    with tempfile.TemporaryDirectory() as folder:
        begin_s = time.monotonic()
        begin_cpu_s = read_cpu_s()
        output = run_command([*SWEEP, *settings], Path(folder), {"WANDB_MODE": "offline"})
        return Cost(time.monotonic() - begin_s, read_cpu_s() - begin_cpu_s, output.count("(trained by job"))


def measure_case(case: str, settings: Sequence[str]) -> dict[str, float]:
    """Return the figures of one pair of sweeps."""
    if case in UNPLAYED:
        sweep = time_sweep([*SERVER, *UNPLAYED[case], *settings])
        off = time_sweep([*SERVER, *UNPLAYED[case], *settings, "hydra.sweeper.train_once=false"])
        return {"wall_over_off": sweep.wall_s / off.wall_s, **sweep._asdict()}
    sweep = time_sweep([f"algorithm={case}", *NINE, *settings])
    single = time_sweep([f"algorithm={case}", *settings])
    return {"cpu_over_one": sweep.cpu_s / single.cpu_s, **sweep._asdict()}


def main() -> None:
    """Print one line of JSON."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("words", nargs="*", metavar="CASE | key=value")
    options = parser.parse_args()
    settings = [word for word in options.words if "=" in word]
    cases = [word for word in options.words if "=" not in word] or [*PLAYED, *UNPLAYED]
    time_sweep(["algorithm=all_reduce", "budget.steps=2", "baseline=none"])  # this fills the caches
    medians = {}
    for case in cases:
        pairs = [measure_case(case, settings) for _ in range(options.repeats)]
        medians[case] = {name: round(statistics.median(pair[name] for pair in pairs), 2) for name in pairs[0]}
    print(json.dumps(medians))


if __name__ == "__main__":
    main()
