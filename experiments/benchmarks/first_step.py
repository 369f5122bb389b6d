"""Measures the wait for a real run's first step: its host seconds in this checkout over those in another one.

    git worktree add ../earlier f3361551
    python -m experiments.benchmarks.first_step ../earlier [key=value ...]

The wait lasts from the start of the command until rank 0 begins to train. A subclass of `all_reduce` writes down that
moment. The checkouts take turns, the first pair of runs is a warm-up, and the ratio is the median of the other pairs.
"""

import argparse
import json
import statistics
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from experiments.benchmarks.commands import run_command
from harness.terminal.commands import ROOT

SETTINGS = ("algorithm=all_reduce", "experiment=mnist1d", "hardware=cpu", "baseline=none")
STAMPED = """
import time
from pathlib import Path

from algorithms.all_reduce import AllReduce


class Stamped(AllReduce):
    def train(self, worker, problem):
        if worker.rank == 0:
            Path(__file__).with_name("first_step").write_text(repr(time.time()))
        super().train(worker, problem)
"""


def measure_wait_s(checkout: Path, folder: Path, settings: Sequence[str]) -> float:
    """Run the command with the code of a checkout, and return the host seconds until its first step."""
    study = folder / "study"
    study.mkdir(parents=True, exist_ok=True)
    (study / "stamped.py").write_text(STAMPED, encoding="utf-8")
    arguments = ["--config-dir", str(study), *SETTINGS, "algorithm._target_=stamped.Stamped", *settings]
    begin_s = time.time()
    run_command(arguments, folder, root=checkout.resolve())
    return float((study / "first_step").read_text(encoding="utf-8")) - begin_s


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("checkout", type=Path, help="the folder of the other version")
    parser.add_argument("settings", nargs="*", help="further settings of the run")
    parser.add_argument("--pairs", type=int, default=5, help="pairs of runs after the warm-up")
    arguments = parser.parse_args()
    this_s = []
    other_s = []
    with tempfile.TemporaryDirectory() as folder:
        for _ in range(arguments.pairs + 1):
            this_s.append(measure_wait_s(ROOT, Path(folder, "this"), arguments.settings))
            other_s.append(measure_wait_s(arguments.checkout, Path(folder, "other"), arguments.settings))
    ratios = [this / other for this, other in zip(this_s, other_s, strict=True)]
    figures = {"this_s": round(statistics.median(this_s[1:]), 2), "other_s": round(statistics.median(other_s[1:]), 2)}
    figures["this_over_other"] = round(statistics.median(ratios[1:]), 3)
    print(json.dumps({"benchmark": "first_step", **figures}))


if __name__ == "__main__":
    main()
