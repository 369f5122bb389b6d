"""The time of a simulated sweep of 12 jobs, over the time of its jobs in turn. The target is 0.65 on two cores.

    python -m experiments.benchmarks.side_by_side [--repeats 3] [key=value ...]

Both are whole commands, with their baselines and their report, and they take turns. It needs idle cores.
"""

import argparse
import json
import statistics
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from experiments.benchmarks.commands import run_command
from harness.environment.system import allowed_cpus

SWEEP = "-m algorithm=all_reduce,gossip,local_sgd hardware.num_workers=2,4 seed=0,1 hardware=sim_ethernet"
PROBLEM = "problem=mnist1d budget.epochs=0.3 tracking=files"


def time_sweep(settings: Sequence[str]) -> float:
    """Return the seconds of the sweep in an empty folder."""
    with tempfile.TemporaryDirectory() as folder:
        begin_s = time.monotonic()
        run_command([*SWEEP.split(), *PROBLEM.split(), *settings], Path(folder), {})
        return time.monotonic() - begin_s


def main() -> None:
    """Print one line of JSON."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("settings", nargs="*", metavar="key=value")
    given = parser.parse_args()
    in_turn = [*given.settings, "hydra.sweeper.n_jobs=1"]
    pairs = [(time_sweep(given.settings), time_sweep(in_turn)) for _ in range(given.repeats)]
    ratio = statistics.median(at_once_s / in_turn_s for at_once_s, in_turn_s in pairs)
    in_turn_s = statistics.median(seconds for _, seconds in pairs)
    print(json.dumps({"cores": len(allowed_cpus()), "over_in_turn": round(ratio, 2), "in_turn_s": round(in_turn_s)}))


if __name__ == "__main__":
    main()
