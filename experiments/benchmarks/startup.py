"""Measures how long `--help` and the smallest complete run take, in host seconds of whole commands (medians).

    python -m experiments.benchmarks.startup

`python_start_delay_s` is what the installation's `twinclock.pth` adds to every start of Python.
The first complete run is a warm-up: it fills the caches of compiled kernels and of the baseline.

On a Xeon (2.0 GHz), the installation adds 1.3 ms to Python's start.
"""

import json
import statistics
import subprocess
import sys
import sysconfig
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).parents[2]
REPEATS = 7


def seconds(arguments: list[str]) -> float:
    """Return the host seconds of `python run.py` with these arguments."""
    begin_s = time.perf_counter()
    subprocess.run([sys.executable, "run.py", *arguments], cwd=ROOT, check=True, capture_output=True)
    return time.perf_counter() - begin_s


def start_delay_s() -> float:
    """Return the host seconds that a new Python takes to execute `twinclock.pth`, as its module `site` does."""
    line = Path(sysconfig.get_path("purelib"), "twinclock.pth").read_text()
    time_line = f"import site, time; begin = time.perf_counter(); exec({line!r}); print(time.perf_counter() - begin)"
    path = f"import sys; sys.path.append({sysconfig.get_path('purelib')!r})"
    # With -S, Python has not executed the line already, and lacks the folder of packages, which `path` adds.
    return float(subprocess.check_output([sys.executable, "-ISc", f"{path}; {time_line}"]))


def main() -> None:
    """Print one JSON line."""
    with tempfile.TemporaryDirectory() as runs:
        smallest = ["experiment=smallest", "algorithm=sgd", f"runs_dir={runs}", "baseline=none"]
        cases = {"help_s": ["--help"], "real_s": [*smallest, "hardware=cpu"]}
        cases["simulated_s"] = [*smallest, "hardware=sim_cpu"]
        times: dict[str, list[float]] = {name: [] for name in cases}
        for _ in range(REPEATS + 1):  # the first round warms up
            for name, arguments in cases.items():
                times[name].append(seconds(arguments))
    medians = {name: round(statistics.median(times_s[1:]), 3) for name, times_s in times.items()}
    medians["python_start_delay_s"] = round(statistics.median(start_delay_s() for _ in range(5 * REPEATS)), 5)
    print(json.dumps({"benchmark": "startup", **medians}))


if __name__ == "__main__":
    main()
