"""The error of `sim_here` in the step time of a script, against the same script under torchrun.

    python -m experiments.benchmarks.script_error [--num-workers 2] [--steps 40] [--rounds 3] [script.py [arguments]]

Each round runs the script twice for real: as torchrun leaves its ranks, and with `hardware.pinning=true`, like the
workers that `sim_here` is calibrated on. An error is the simulated step time over the median of the real ones, minus 1.
With the default script it takes about four minutes, and more if this machine has yet to be calibrated.
The error varies between machines and runs: it was -22% on an EPYC (2.6 GHz), and up to +57% on a Xeon (2.0 GHz).

Scripts for GPUs are compared with published times instead, by `twinclock launch --fake` on 8 H100s of `sim_dgx`.
modded-nanogpt (f411b3d3) took 145 ms a step in its record of 2024-11-10. The leaderboard of nanochat (92d63d4) has 1.65
h for 5,568 steps of:

    -m scripts.base_train -- --depth=24 --target-param-data-ratio=8 --device-batch-size=16 --fp8 --eval-every=-1

The predictions of these two are off by -1% and -2%.
"""

import argparse
import json
import statistics
import sys
from collections.abc import Sequence
from contextlib import redirect_stdout
from pathlib import Path

from experiments.benchmarks.metering import DEFAULT
from harness.commands.launch.arguments import launches
from harness.commands.launch.launch import launch
from harness.commands.launch.metrics import STEP
from harness.commands.launch.setup import set_up
from harness.records.metrics import Summary
from harness.terminal.console import Terminal

REAL = {"torchrun": "hardware.pinning=false", "pinned": "hardware.pinning=true"}  # the two kinds of real runs


def summary(arguments: Sequence[str]) -> Summary:
    """Return the summary of one launch, which leaves no files."""
    (options,) = launches(["tracking=none", *arguments])
    with redirect_stdout(sys.stderr):
        metrics, failure = launch(set_up(options), Path(), Terminal(file=sys.stderr))
    if failure is not None or STEP not in metrics:
        reason = failure or "the script took fewer than two optimizer steps"
        sys.exit(f"{getattr(failure, 'details', '')}{reason}")
    return metrics


def main() -> None:
    """Print one line of JSON."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--num-workers", type=int, default=2)
    parser.add_argument("--steps", type=int, default=40)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("script", nargs="?", default=DEFAULT)
    parser.add_argument("rest", nargs=argparse.REMAINDER, metavar="arguments")
    options = parser.parse_args()
    common = [f"--num-workers={options.num_workers}", f"--steps={options.steps}", options.script, *options.rest]
    simulated_s = summary(["--hardware=sim_here", *common])[STEP]
    runs: dict[str, list[Summary]] = {name: [] for name in REAL}
    for _ in range(options.rounds):
        for name, setting in REAL.items():
            runs[name].append(summary(["--hardware=cpu", setting, *common]))
    figures = {"script": Path(options.script).name, "num_workers": options.num_workers, "simulated_step_s": simulated_s}
    for name, summaries in runs.items():
        steps_s = [run[STEP] for run in summaries]
        error = simulated_s / statistics.median(steps_s) - 1
        disturbed_frac = max(run.get("perf/disturbed_frac", 0.0) for run in summaries)
        figures[name] = {"error": error, "step_s": steps_s, "disturbed_frac": disturbed_frac}
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
