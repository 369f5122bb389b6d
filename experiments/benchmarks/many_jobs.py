"""Measures how the report and the end of a sweep grow with the jobs, as ratios of CPU seconds without imports.

    python -m experiments.benchmarks.many_jobs

One small job with a warning is carried out, and copied 100 and 1,000 times. The copies are either two algorithms over
many bandwidths, or many learning rates under one condition. Ten times the jobs should take at most 12 times as long.
The ratios were 4.9 to 6.1, since the figures take about equally long for any number of jobs.
"""

import io
import json
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import redirect_stdout
from pathlib import Path

from harness.commands.compare import compare, parser
from harness.commands.sweeps import journal
from harness.commands.sweeps.ending import conclude
from harness.commands.sweeps.saved import SavedJob, save_sweep

ROOT = Path(__file__).parents[2]
JOB = ["algorithm=all_reduce", "problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=2"]
JOB += ["target.loss=1.8", "budget.epochs=2", "budget.observations=4", "tracking=files"]
BANDWIDTH = "hardware.network.bandwidth_bytes_per_s"
RATE = "algorithm.learning_rate"
FEW = 100


def run_job(runs: Path) -> Path:
    """Carry out a sweep of one job, and return the job's folder."""
    command = [sys.executable, "run.py", "-m", *JOB, f"runs_dir={runs}"]
    subprocess.run(command, cwd=ROOT, check=True, capture_output=True)
    (job,) = runs.glob("sweeps/*/0-*")
    return job


def copy_job(job: Path, setting: str, num_jobs: int) -> Path:
    """Write a sweep whose jobs are copies of one, with other values of a setting, and return its folder."""
    sweep = job.parents[1] / f"{setting}-{num_jobs}"
    jobs = []
    for number in range(num_jobs):
        folder = shutil.copytree(job, sweep / str(number))
        algorithm = "ddp" if number % 2 else "all_reduce"
        value = 1 + number // 2  # each value of the setting comes once with each algorithm
        manifest = json.loads((job / "manifest.json").read_text())
        manifest |= {"id": f"a{number:09d}", "varied": {"algorithm": algorithm, setting: value}, "suited": []}
        manifest["tags"][0] = algorithm  # a run's first tag is the name of its algorithm
        if setting == RATE:
            manifest["config"]["algorithm"]["learning_rate"] = value
        else:
            manifest["config"]["hardware"]["network"]["bandwidth_bytes_per_s"] = value
        overrides = [f"algorithm={algorithm}", f"{setting}={value}"]
        label = " ".join(overrides)
        # The job's warning quotes a command with its settings. Put the copy's settings there, so the warnings differ.
        summary = json.loads((job / "summary.json").read_text().replace("algorithm=all_reduce", label))
        assert summary["speedup/tune_command"] in summary["run/warning"]
        summary["run/id"] = manifest["id"]
        (folder / "manifest.json").write_text(json.dumps(manifest))
        (folder / "summary.json").write_text(json.dumps(summary))
        journal.add(sweep, journal.Ended(number, label, folder.name, status="finished", took_s=1.0, result=""))
        jobs.append(SavedJob(overrides, folder.name))
    save_sweep(sweep, ["-m", *JOB], jobs)
    return sweep


def write_report(sweep: Path) -> int:
    """Do what `twinclock compare --html` does."""
    return compare(parser().parse_args([str(sweep), "--html", str(sweep / "report.html")]))


def measure_cpu_s(action: Callable[[Path], int], sweep: Path) -> float:
    """Return the CPU seconds of an action on a sweep."""
    begin_s = time.process_time()
    with redirect_stdout(io.StringIO()):
        action(sweep)
    return time.process_time() - begin_s


def main() -> None:
    """Print one JSON line."""
    ratios = {}
    with tempfile.TemporaryDirectory() as folder:
        job = run_job(Path(folder))
        measure_cpu_s(conclude, job.parent)  # a warm-up: ending a sweep imports Plotly and pandas
        for shape, setting in (("conditions", BANDWIDTH), ("methods", RATE)):
            few = copy_job(job, setting, FEW)
            many = copy_job(job, setting, 10 * FEW)
            for name, action in (("report", write_report), ("ending", conclude)):
                ratios[f"{name}_of_{shape}"] = round(measure_cpu_s(action, many) / measure_cpu_s(action, few), 2)
    print(json.dumps({"benchmark": "many_jobs", **ratios}))


if __name__ == "__main__":
    main()
