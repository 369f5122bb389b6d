"""The time of a simulated sweep of 12 jobs, over the time of its jobs in turn. The target is 0.65 on two cores.

    python -m experiments.benchmarks.side_by_side [--twins] [--repeats 3] [key=value ...]

Both are whole commands, with their baselines and their report, and they take turns. It needs idle cores.

With --twins it times the README's sweep on both clocks, whose real jobs always run alone. The target is then 0.75 on
two cores, and one repetition takes about 15 minutes. Run `twinclock calibrate` first, or the first sweep has to.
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
BOTH_CLOCKS = "-m experiment=mnist1d algorithm=all_reduce,hogwild,parameter_server,gossip,federated,pipeline,fsdp"
BOTH_CLOCKS += " hardware=numa2,sim_here hardware.num_workers=2 seed=0,1,2"


def time_sweep(arguments: Sequence[str]) -> float:
    """Return the seconds of a sweep in an empty folder."""
    with tempfile.TemporaryDirectory() as folder:
        begin_s = time.monotonic()
        run_command(arguments, Path(folder), {})
        return time.monotonic() - begin_s


def main() -> None:
    """Print one line of JSON."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--twins", action="store_true", help="time the README's sweep on both clocks")
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("settings", nargs="*", metavar="key=value")
    options = parser.parse_args()
    sweep = BOTH_CLOCKS if options.twins else f"{SWEEP} {PROBLEM}"
    at_once = [*sweep.split(), *options.settings]
    in_turn = [*at_once, "hydra.sweeper.n_jobs=1"]
    pairs = [(time_sweep(at_once), time_sweep(in_turn)) for _ in range(options.repeats)]
    ratio = statistics.median(at_once_s / in_turn_s for at_once_s, in_turn_s in pairs)
    in_turn_s = statistics.median(seconds for _, seconds in pairs)
    print(json.dumps({"cores": len(allowed_cpus()), "over_in_turn": round(ratio, 2), "in_turn_s": round(in_turn_s)}))


if __name__ == "__main__":
    main()
