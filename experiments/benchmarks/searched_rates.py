"""Measures how good and how costly the learning rates are that a sweep searches by default, on users' models.

    python -m experiments.benchmarks.searched_rates [MODEL ...]

Each model is trained by three algorithms on 4 and 16 simulated workers. Prints one JSON line, which has for each model:

    time_over_tuned   each row's virtual time to the target over that at its tuned rate, with the same batch, as the
                      geometric means of three seeds; null if a seed misses the target
    sweep_cost        the CPU time of the sweep with its search, over that of the same runs with known rates
    tuning_cost       the CPU time of a tuning of the same rows, over that of these runs
    leaders           the fastest row of the sweep, and that of the tuning

All commands run one job at a time. A model takes 10 to 30 minutes on one core.
"""

import json
import math
import os
import shutil
import subprocess
import sys
from pathlib import Path
from statistics import geometric_mean
from tempfile import TemporaryDirectory
from typing import Any

STUDY = Path(__file__).with_name("own_models")
RUN = Path(__file__).parents[2] / "run.py"
ROWS = "algorithm=all_reduce,local_sgd,parameter_server hardware=sim_ethernet hardware.num_workers=4,16 tracking=files"
SEEDS = 3
MODELS = {
    "perceptron": "problem=classes +problem.dataset.noise=1",
    "perceptron_with_adamw": "problem=classes +problem.dataset.noise=1 algorithm/optimizer=adamw",
    "large_inputs": "problem=classes +problem.dataset.noise=1 +problem.dataset.scale=30",
    "convolutions": "problem=scans",
    "embeddings": "problem=topics",
}


def read_cpu_s() -> float:
    """Return the CPU seconds of all commands that have ended."""
    times = os.times()
    return times.children_user + times.children_system


def time_command(folder: Path, *arguments: str) -> float:
    """Run Python in a folder, and return its CPU seconds. A row that misses its target is no failure."""
    begin_s = read_cpu_s()
    done = subprocess.run([sys.executable, *arguments], cwd=folder, capture_output=True, text=True, check=False)
    if done.returncode not in (0, 1) or "Traceback" in done.stderr:
        sys.exit(f"{' '.join(arguments)} has failed:\n{done.stdout}{done.stderr}")
    return read_cpu_s() - begin_s


def run_sweep(folder: Path, settings: list[str], name: str) -> float:
    """Run a sweep into the folder `name`, and return its CPU seconds."""
    place = [f"hydra.sweep.dir={name}", "hydra.sweeper.n_jobs=1"]
    return time_command(folder, str(RUN), "-m", f"--config-dir={STUDY}", *settings, *place)


def run_tuning(folder: Path, settings: list[str], seeds: int) -> tuple[dict[str, float], float]:
    """Return the times to the target of a tuning's rows, and its CPU seconds."""
    flags = [f"--config-dir={STUDY}", "--json=entries.json", "--jobs=1", f"--seeds={seeds}"]
    cpu_s = time_command(folder, "-m", "harness.commands.tune", *flags, *settings)
    times_s = {}
    for entry in json.loads((folder / "entries.json").read_text(encoding="utf-8")):
        times_s[f"{entry['algorithm']}:{entry['num_workers']}"] = entry["time_to_target_s"] or math.inf
    return times_s, cpu_s


def read_sweep(folder: Path) -> tuple[dict[str, float], float, int]:
    """Return the mean time to the target of each row, the target, and the batch size of a worker."""
    by_row: dict[str, list[float]] = {}
    for file in folder.glob("*/summary.json"):
        summary = json.loads(file.read_text(encoding="utf-8"))
        manifest = json.loads(file.with_name("manifest.json").read_text(encoding="utf-8"))
        row = f"{manifest['tags'][0]}:{manifest['num_workers']}"
        by_row.setdefault(row, []).append(summary.get("target/time_s", math.inf))
        target = summary.get("target/value")
        if target is not None:
            level = target
    times_s = {row: geometric_mean(seeds_s) if max(seeds_s) < math.inf else math.inf for row, seeds_s in by_row.items()}
    return times_s, level, manifest["config"]["algorithm"]["batch_size"]


def measure_model(name: str, folder: Path) -> dict[str, Any]:
    """Return the figures of one model."""
    settings = f"{ROWS} {MODELS[name]}".split()
    searching_s = run_sweep(folder, settings, "searching")
    shutil.rmtree(folder / "runs/baselines")  # so the second sweep trains the same, and reuses only the searches
    known_s = run_sweep(folder, settings, "known")
    run_sweep(folder, [*settings, f"seed=range({SEEDS})"], "seeds")
    default_s, level, batch_size = read_sweep(folder / "seeds")
    same_task = [*settings, f"target.loss={level}", f"algorithm.batch_size={batch_size}"]
    tuned_s, _ = run_tuning(folder, same_task, SEEDS)
    fully_tuned_s, tuning_s = run_tuning(folder, settings, seeds=5)
    ratios = {row: default_s[row] / tuned_s[row] for row in sorted(default_s)}
    return {
        "time_over_tuned": {row: round(ratio, 2) if math.isfinite(ratio) else None for row, ratio in ratios.items()},
        "sweep_cost": round(searching_s / known_s, 1),
        "tuning_cost": round(tuning_s / known_s, 1),
        "leaders": [min(times_s, key=times_s.__getitem__) for times_s in (default_s, fully_tuned_s)],
    }


def main() -> None:
    """Print the figures of the models that are named, or of all."""
    figures = {}
    for name in sys.argv[1:] or MODELS:
        with TemporaryDirectory(prefix="twinclock-") as folder:
            figures[name] = measure_model(name, Path(folder))
        print(name, figures[name], file=sys.stderr)
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
