"""A step through shared memory, compared with the same step over gloo, for two and for eight workers on two cores.

    python -m experiments.benchmarks.transport

The workers train a perceptron on the digits. The transports take turns, and each pair gives a ratio of seconds per
step. The set-up and the first quarter of the steps are not timed.
"""

import json
import statistics

from harness.environment.system import allowed_cpus, pin
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.program.making import make_program
from harness.settings.composing import composed

PAIRS = 3
SMALL = ("problem.hidden_sizes=[64]", "budget.epochs=12")
LARGE = ("problem.hidden_sizes=[1024,1024]", "budget.epochs=2")
CASES = {
    "all_reduce": ("algorithm=all_reduce", *SMALL),
    "gossip": ("algorithm=gossip", *SMALL),
    "parameter_server": ("algorithm=parameter_server", *SMALL),
    "ddp, 1.1 million parameters": ("algorithm=ddp", *LARGE),
}
COMMON = ("hardware=cpu", "problem=digits_mlp", "algorithm.batch_size=32", "budget.observations=4", "tracking=none")


def measure_sample_s(settings: tuple[str, ...], num_workers: int, transport: str) -> float:
    """Return the seconds per sample of one run."""
    hardware = [f"hardware.num_workers={num_workers}", f"hardware.transport={transport}"]
    run = check_setup(build_setup(composed([*COMMON, *settings, *hardware], as_hydra=True)))[0]
    execution = run.machine.execute(make_program(run), lambda samples: None)
    if execution.failure is not None:
        raise execution.failure
    first, *_, last = execution.observations
    return (last.time_s - first.time_s) / (last.samples - first.samples)


def measure_ratio(settings: tuple[str, ...], num_workers: int) -> float:
    """Return the median of shared memory's time over gloo's."""
    ratios = [
        measure_sample_s(settings, num_workers, "shared_memory") / measure_sample_s(settings, num_workers, "gloo")
        for _ in range(PAIRS)
    ]
    return round(statistics.median(ratios), 3)


def main() -> None:
    """Print one JSON line."""
    pin(sorted(allowed_cpus())[:2])
    figures = {
        f"{num_workers} workers": {name: measure_ratio(settings, num_workers) for name, settings in CASES.items()}
        for num_workers in (2, 8)
    }
    print(json.dumps({"benchmark": "transport", "pairs": PAIRS, **figures}))


if __name__ == "__main__":
    main()
