"""Measures what ten times the steps add to the peak memory of each process, and to the time after the last step.

    python -m experiments.benchmarks.long_runs [--repeats N] [--checkout FOLDER] [CASE ...]

Each run is a whole command on two workers, with checkpoints. The time after the last step lasts until the command has
ended. Figures are medians, and each pair is the short run and the long one. `--checkout` measures another version.
The default cases take 13 minutes on two slow cores.

On a Xeon (2.0 GHz), the peak memory grows by at most 2% on both clocks. The time after the last step is 2 to 5 s, and
does not grow.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from statistics import median

import psutil

from harness.settings.composing import composed

CASES = {  # the algorithm, the hardware, and the steps of each worker in the short run
    "real": ("all_reduce", "cpu", 40_000),
    "virtual": ("all_reduce", "sim_ethernet", 15_000),
    "real_server": ("parameter_server", "cpu", 20_000),
    "virtual_server": ("parameter_server", "sim_ethernet", 8_000),
}
SAMPLES = 2000
MARKED = """
from dataclasses import dataclass
from pathlib import Path

from {module} import {name}


@dataclass(frozen=True)
class Marked({name}):
    tracks_state = True

    def train(self, worker, problem):
        super().train(worker, problem)
        Path("trained").touch()
"""


def read_peaks(pid: int) -> dict[int, float]:
    """Return the peak resident memory of a process and of each descendant so far, in MB, by pid."""
    peaks = {}
    with suppress(psutil.Error, OSError, IndexError):  # a process has ended
        for each in [pid, *(child.pid for child in psutil.Process(pid).children(recursive=True))]:
            peaks[each] = int(Path(f"/proc/{each}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024e-6
    return peaks


def measure_run(checkout: Path, algorithm: str, hardware: str, steps: int) -> dict[str, float]:
    """Return the seconds after the last step, and the peaks of the command's process and of the others by size."""
    module, _, name = composed([f"algorithm={algorithm}"], as_hydra=True).algorithm._target_.rpartition(".")
    chosen = [f"algorithm={algorithm}", "algorithm._target_=marked.Marked", "algorithm.batch_size=1"]
    chosen += [f"hardware={hardware}", "hardware.num_workers=2", "checkpoint.every_s=600"]
    chosen += [f"problem.synthetic_samples={SAMPLES}", "problem.synthetic_features=100", "problem.test_fraction=0"]
    chosen += ["problem.synthetic_nonzeros_per_sample=4", f"budget.epochs={2 * steps / SAMPLES}"]
    chosen += ["algorithm.learning_rate=0.01", "budget.observations=4", "target.loss=null", "baseline=none"]
    command = [sys.executable, str(checkout / "run.py"), *chosen, "tracking=files"]
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "marked.py").write_text(MARKED.format(module=module, name=name))
        environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(checkout), folder])}
        peaks: dict[int, float] = {}
        with subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.DEVNULL) as process:
            while process.poll() is None:
                peaks |= read_peaks(process.pid)
                time.sleep(0.1)
        if process.returncode:
            raise subprocess.CalledProcessError(process.returncode, command)
        found = {"finish_s": time.time() - Path(folder, "trained").stat().st_mtime, "main_mb": peaks.pop(process.pid)}
    largest = sorted(peaks.values(), reverse=True)[: 3 if hardware == "cpu" else 0]
    return found | {f"other_{number}_mb": peak for number, peak in enumerate(largest)}


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", default=["real", "virtual"], help=", ".join(CASES))
    parser.add_argument("--repeats", type=int, default=1)
    parser.add_argument("--checkout", type=Path, default=Path(__file__).parents[2])
    given = parser.parse_args()
    found = {}
    for case in given.cases:
        algorithm, hardware, steps = CASES[case]
        runs = [measure_run(given.checkout.resolve(), algorithm, hardware, steps * n) for n in (1, 10) * given.repeats]
        pairs = {key: [round(median(run[key] for run in runs[n::2]), 2) for n in (0, 1)] for key in runs[0]}
        found[case] = {"steps": [steps, 10 * steps], **pairs}
    print(json.dumps({"benchmark": "long_runs", **found}))


if __name__ == "__main__":
    main()
