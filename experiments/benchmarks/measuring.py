"""What measuring the speedup and the statistical efficiency costs, and how much they depend on the probes.

    python -m experiments.benchmarks.measuring commands [--commit 0a827e4a] [--repeats 3]
    python -m experiments.benchmarks.measuring resolution [--seeds 8]

`commands` times three whole commands with an empty `runs/`, in turns with those of an earlier commit. A run before
them compiles the kernels. The targets for the ratio are 0.4 for `word2vec` and 0.75 for the others, and `word2vec`
should write less than 1 GB. It needs Linux, a clone with its history, and idle cores.

`resolution` gives the mean epochs to the target of `mnist1d` with `target.resolution=0.1`, over those with 0.02. The
target is a difference of at most 6%. On a Xeon (2.0 GHz), the ratio was 0.98 in the mean of eight seeds.
"""

import argparse
import json
import statistics
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

import psutil

from experiments.benchmarks.commands import run_command
from experiments.sweeping import TO_TARGET, Case, mean, run, short
from harness.terminal.commands import ROOT

COMMANDS = {
    "word2vec": "algorithm=hogwild hardware=numa2 problem=word2vec",
    "mnist1d": "algorithm=all_reduce hardware=numa2 problem=mnist1d",
    "simulated_mnist1d": "algorithm=all_reduce hardware=sim_ethernet experiment=mnist1d",
}
WARM_UP = ("budget.steps=2", "budget.observations=1", "baseline=none", "tracking=none")
RESOLUTIONS = (0.1, 0.02)


def measure_command(arguments: list[str], root: Path) -> tuple[float, float]:
    """Return the seconds of a command in an empty folder, and the GB that it and its processes have written."""
    with tempfile.TemporaryDirectory() as folder:
        written_bytes = psutil.Process().io_counters().write_chars  # Linux adds those of a child that has ended
        begin_s = time.monotonic()
        run_command(arguments, Path(folder), {"PYTHONPATH": str(root)}, root)
        seconds = time.monotonic() - begin_s
        return seconds, (psutil.Process().io_counters().write_chars - written_bytes) / 1e9


def compare_commands(commit: str, repeats: int) -> dict[str, Any]:
    """Return the medians of each command's ratio of times, and of its seconds and written GB now and at a commit."""
    results = {}
    with tempfile.TemporaryDirectory() as folder:
        archive = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
        subprocess.run(["tar", "x", "-C", folder], input=archive, check=True)
        for name, command in COMMANDS.items():
            for root in (ROOT, Path(folder)):
                measure_command([*command.split(), *WARM_UP], root)
            pairs = []
            for _ in range(repeats):
                now_s, now_gb = measure_command(command.split(), ROOT)
                then_s, then_gb = measure_command(command.split(), Path(folder))
                pairs.append((now_s / then_s, now_s, then_s, now_gb, then_gb))
            medians = map(statistics.median, zip(*pairs, strict=True))
            results[name] = dict(zip(("ratio", "now_s", "then_s", "now_gb", "then_gb"), medians, strict=True))
    return results


def compare_resolutions(seeds: int) -> dict[str, Any]:
    """Return the epochs to the target of each seed at both resolutions, and the ratio of their means."""
    cases = []
    for resolution in RESOLUTIONS:
        for seed in range(seeds):
            settings = ("algorithm=all_reduce", "problem=mnist1d", "hardware.num_workers=2", *TO_TARGET)
            cases.append(
                Case({"resolution": resolution}, (*settings, f"target.resolution={resolution}", f"seed={seed}"))
            )
    rows = run(cases)
    key = "stat/epochs_to_target"
    epochs: dict[str, list[float]] = {}
    for row in rows:
        epochs.setdefault(str(row["resolution"]), []).append(row[key])
    usual, fine = RESOLUTIONS
    return {"ratio": mean(rows, key, resolution=usual) / mean(rows, key, resolution=fine), "epochs": epochs}


def main() -> None:
    """Print one line of JSON."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=["commands", "resolution"])
    parser.add_argument("--commit", default="0a827e4a")
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--seeds", type=int, default=8)
    given = parser.parse_args()
    if given.what == "commands":
        results = compare_commands(given.commit, given.repeats)
    else:
        results = compare_resolutions(given.seeds)
    print(json.dumps(short(results)))


if __name__ == "__main__":
    main()
