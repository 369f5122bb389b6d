"""Measures commands that leave all settings at their defaults, in units of `python -c "import torch"`.

    python -m experiments.benchmarks.two_words                  # the first run, and some algorithms on both clocks
    python -m experiments.benchmarks.two_words gossip:sim_wan   # other pairs of an algorithm and hardware

Every command has an empty `runs_dir`, so its time includes both baselines and the offline W&B run. The first round is a
warm-up, which compiles the kernels. The figures are medians of the other rounds.

On a Xeon (2.0 GHz), an algorithm takes 16 s (8 to 32) on `numa2`, without repeated timings. The default problem takes 2
minutes on `sim_dgx`, and 6 on `sim_nvl72`.
"""

import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

ROOT = Path(__file__).parents[2]
ROUNDS = 3
PAIRS = ("hogwild:numa2", "all_reduce:numa2", "fsdp:numa2", "gossip:sim_ethernet", "pipeline:sim_ethernet")


def time_python(*arguments: str) -> float:
    """Return the wall seconds of a new Python process with these arguments."""
    begin_s = time.perf_counter()
    subprocess.run([sys.executable, *arguments], cwd=ROOT, check=True, capture_output=True)
    return time.perf_counter() - begin_s


def time_pair(pair: str) -> tuple[float, float | None]:
    """Return the wall seconds of the command of an algorithm and hardware, and its speedup to the target."""
    algorithm, _, hardware = pair.partition(":")
    with tempfile.TemporaryDirectory() as runs:
        places = f"runs_dir={runs}", f"hydra.run.dir={runs}/run"
        elapsed_s = time_python("run.py", f"algorithm={algorithm}", f"hardware={hardware}", *places)
        return elapsed_s, json.loads(Path(runs, "run", "summary.json").read_text()).get("speedup/time_to_target")


def main(pairs: Sequence[str]) -> None:
    """Print one JSON line. A speedup is null if a run has missed its target."""
    imports_s: list[float] = []
    results: dict[str, list[tuple[float, float | None]]] = {pair: [] for pair in pairs}
    for _ in range(1 + ROUNDS):
        for pair in pairs:
            imports_s.append(time_python("-c", "import torch"))
            results[pair].append(time_pair(pair))
    unit_s = statistics.median(imports_s[len(pairs) :])
    found: dict[str, object] = {"benchmark": "two_words", "import_torch_s": round(unit_s, 2)}
    for pair, (_, *measured) in results.items():
        speedups = [speedup for _, speedup in measured if speedup is not None]
        found[pair] = {
            "imports": round(statistics.median(each for each, _ in measured) / unit_s, 1),
            "speedup": round(statistics.median(speedups), 2) if len(speedups) == ROUNDS else None,
        }
    print(json.dumps(found))


if __name__ == "__main__":
    main(sys.argv[1:] or PAIRS)
