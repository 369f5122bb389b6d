"""A step through the harness, compared with the same step of a script that a user would start by torchrun.

    python -m experiments.benchmarks.overhead [--busy | --split]

Two processes train a perceptron on the digits, with the same sizes, batches and number of steps. Gradients are averaged
by one all-reduce or by DistributedDataParallel. The harness and `overhead_script.py` take turns, and each pair gives a
ratio of seconds per step. It takes about three minutes, and six with `--busy`, with which two other programs compute
all the while.

With `--split`, they train `mnist1d` with FSDP and with a pipeline instead, in about five minutes. The harness runs the
commands of the README's sweep, and `overhead_split_script.py` uses `fully_shard` and `Schedule1F1B`.

The harness is timed from its first step on, as users see it. The first steps of the scripts are not timed.
"""

import argparse
import json
import multiprocessing
import os
import statistics
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from types import ModuleType
from typing import Any

import torch
from sklearn.datasets import load_digits

from experiments.benchmarks import overhead_script, overhead_split_script
from experiments.benchmarks.commands import run_command
from experiments.benchmarks.overhead_script import BATCH, CASES, SIZES, WORKERS
from harness.core.program.program import Program
from harness.environment.parent import die_with_parent
from harness.problems.built_in.mnist1d import MNIST1D
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.program.making import make_program
from harness.runner.setup import Setup
from harness.settings.composing import composed

PAIRS = 7
STEPS = dict(zip(SIZES, (800, 500, 80), strict=True))  # by the size of the model
BUSY_STEPS = dict(zip(SIZES, (400, 300, 60), strict=True))


def run_under_torchrun(script: ModuleType, *arguments: object) -> Any:
    """Run a script, and return the JSON value of its last line."""
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--standalone", f"--nproc-per-node={WORKERS}"]
    command = [*torchrun, "--local-addr=127.0.0.1", "-m", script.__name__, *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(done.stderr)
    return json.loads(done.stdout.splitlines()[-1])


def script_s(steps: Mapping[str, int]) -> list[float]:
    """Return the seconds of a step of each case under torchrun."""
    return run_under_torchrun(overhead_script, *steps.values())


def setup(algorithm: str, hidden_sizes: list[int], steps: int) -> Setup:
    """Return a run of the harness with the same steps."""
    options = [f"algorithm={algorithm}", "hardware=cpu", f"hardware.num_workers={WORKERS}", "problem=digits_mlp"]
    sizes = f"problem.hidden_sizes=[{','.join(map(str, hidden_sizes))}]"
    settings = [sizes, "problem.test_fraction=0.2", f"algorithm.batch_size={BATCH}"]
    epochs = steps * BATCH * WORKERS / (len(load_digits().target) * 4 // 5)  # 4/5 of the digits are for training
    config = composed([*options, *settings, f"budget.epochs={epochs!r}", "tracking=none"], as_hydra=True)
    return check_setup(build_setup(config))[0]


def program(algorithm: str, hidden_sizes: list[int], steps: int) -> Program:
    """Return what workers execute in such a run."""
    return make_program(setup(algorithm, hidden_sizes, steps))


def harness_s(algorithm: str, size: str, steps: int) -> float:
    """Return the seconds of a step through the harness, as it reports them."""
    run = setup(algorithm, SIZES[size], steps)
    execution = run.machine.execute(make_program(run), lambda samples: None)
    if execution.failure is not None:
        raise execution.failure
    last = execution.observations[-1]
    return last.time_s / last.samples * BATCH * WORKERS


def measure(steps: Mapping[str, int]) -> dict[str, dict[str, float]]:
    """Return medians over `PAIRS` pairs of each case, with the given steps for each size."""
    pairs: dict[str, list[tuple[float, float]]] = defaultdict(list)
    for _ in range(PAIRS):
        for (algorithm, size), script_step_s in zip(CASES, script_s(steps), strict=True):
            pairs[f"{algorithm}, {size}"].append((harness_s(algorithm, size, steps[size]), script_step_s))
    return {case: _summarize_pairs(case_pairs) for case, case_pairs in pairs.items()}


def time_split_pair(algorithm: str, data_file: Path, folder: Path) -> tuple[float, float]:
    """Return the seconds of a step of a command, and of the script with the same batches and number of steps."""
    with TemporaryDirectory(dir=folder) as run:
        settings = ["experiment=mnist1d", f"algorithm={algorithm}", f"hardware.num_workers={WORKERS}", "baseline=none"]
        run_command([*settings, f"hydra.run.dir={run}"], folder)
        summary = json.loads(Path(run, "summary.json").read_text())
        chosen = json.loads(Path(run, "manifest.json").read_text())["config"]["algorithm"]
    steps = summary["progress/update"]
    sizes = chosen["batch_size"], chosen.get("micro_batches", 1), steps
    return summary["time/run_s"] / steps, run_under_torchrun(overhead_split_script, data_file, algorithm, *sizes)


def measure_split() -> dict[str, dict[str, float]]:
    """Return medians over `PAIRS` pairs of FSDP and of a pipeline."""
    problem = build_setup(composed(["problem=mnist1d", "tracking=none"], as_hydra=True)).problem
    assert isinstance(problem, MNIST1D)
    pairs: dict[str, list[tuple[float, float]]] = defaultdict(list)
    with TemporaryDirectory() as folder:
        data_file = Path(folder, "data.pt")
        torch.save(problem.train, data_file)
        for _ in range(PAIRS):
            for algorithm in ("fsdp", "pipeline"):
                pairs[f"{algorithm}, mnist1d"].append(time_split_pair(algorithm, data_file, Path(folder)))
    return {case: _summarize_pairs(case_pairs) for case, case_pairs in pairs.items()}


def _summarize_pairs(pairs: list[tuple[float, float]]) -> dict[str, float]:
    ratios = sorted(harness / script for harness, script in pairs)
    harness_us = round(1e6 * statistics.median(harness for harness, _ in pairs))
    script_us = round(1e6 * statistics.median(script for _, script in pairs))
    spread = {"ratio_min": round(ratios[0], 3), "ratio_max": round(ratios[-1], 3)}
    times_us = {"harness_us_per_step": harness_us, "script_us_per_step": script_us}
    return {"ratio": round(statistics.median(ratios), 3), **spread, **times_us}


@contextmanager
def other_programs(number: int) -> Iterator[None]:
    """Keep `number` cores busy during a block."""
    others = [multiprocessing.Process(target=_compute_forever, daemon=True) for _ in range(number)]
    for other in others:
        other.start()
    try:
        yield
    finally:
        for other in others:
            other.kill()


def _compute_forever() -> None:
    os.setsid()  # a session of its own, as in another terminal: Linux then shares a core with it by halves
    die_with_parent()
    while True:
        sum(range(10_000))


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--busy", action="store_true", help="measure beside two programs that compute all the time")
    choice.add_argument("--split", action="store_true", help="measure FSDP and a pipeline")
    arguments = parser.parse_args()
    if arguments.split:
        figures = measure_split()
    elif arguments.busy:
        with other_programs(2):
            figures = measure(BUSY_STEPS)
    else:
        figures = measure(STEPS)
    print(json.dumps({"benchmark": "overhead", "beside_others": arguments.busy, "pairs": PAIRS, **figures}))


if __name__ == "__main__":
    main()
