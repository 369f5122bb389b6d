"""Compares the time of a sample in a minibatch step with its time in the baseline's per-sample kernel.

    python -m experiments.benchmarks.minibatches [override ...]

For each sparse problem, one real worker runs `algorithm=all_reduce` with the problem's default minibatch, and then
`algorithm=sgd` with batches of one sample. The time is that of whole steps: sampling, the pass, the all-reduce and the
update. The target is a ratio of at most 3. `predicted` is the same ratio on `hardware=sim_cpu`. Overrides, such as
`algorithm.batch_size=4096`, apply to the minibatch runs.

On a Xeon (2.0 GHz), the ratio is 2.1 to 3.9, but 38 for `least_squares`.
"""

import json
import statistics
import sys

import torch

from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.program.making import make_program
from harness.runner.setup import Setup
from harness.settings.composing import composed

PROBLEMS = {"logistic_regression": 10, "svm": 10, "least_squares": 100, "matrix_completion": 3}  # with their epochs
BASELINE = ["algorithm=sgd", "algorithm.batch_size=1"]
PAIRS = 5


def set_up_run(problem: str, hardware: str, overrides: list[str]) -> Setup:
    """Return the checked setup of a run on one worker."""
    common = [f"problem={problem}", f"hardware={hardware}", "hardware.num_workers=1", "tracking=none"]
    budget = [f"budget.epochs={PROBLEMS[problem]}", "budget.observations=1", "target.loss=null"]
    return check_setup(build_setup(composed([*common, *budget, *overrides], as_hydra=True)))[0]


def time_sample_s(setup: Setup) -> float:
    """Run a setup, and return the seconds of a sample on its own clock."""
    program = make_program(setup)
    execution = setup.machine.execute(program, lambda samples: None)
    if execution.failure is not None:
        raise execution.failure
    return execution.run_s / program.budget_samples


def compare_steps(problem: str, overrides: list[str]) -> dict[str, float]:
    """Return the nanoseconds of a sample in both kinds of step, and their measured and predicted ratios."""
    kinds = (["algorithm=all_reduce", *overrides], BASELINE)
    real = [set_up_run(problem, "cpu", kind) for kind in kinds]
    pairs = [[time_sample_s(setup) for setup in real] for _ in range(PAIRS)]
    predicted = [time_sample_s(set_up_run(problem, "sim_cpu", kind)) for kind in kinds]
    return {
        "batch_size": real[0].algorithm.batch_size,
        "minibatch_ns": round(1e9 * statistics.median(minibatch_s for minibatch_s, _ in pairs), 1),
        "baseline_ns": round(1e9 * statistics.median(baseline_s for _, baseline_s in pairs), 1),
        "ratio": round(statistics.median(minibatch_s / baseline_s for minibatch_s, baseline_s in pairs), 2),
        "predicted": round(predicted[0] / predicted[1], 2),
    }


def main() -> None:
    """Print one JSON line."""
    torch.set_num_threads(1)
    print(json.dumps({"benchmark": "minibatches", **{name: compare_steps(name, sys.argv[1:]) for name in PROBLEMS}}))


if __name__ == "__main__":
    main()
