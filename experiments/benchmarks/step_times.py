"""Lists the steps of real runs that take over five times the median step of their worker.

    python -m experiments.benchmarks.step_times [OVERRIDE ...]

The runs are those of the README's sweep and of sequential SGD, and each is a command of its own with all defaults. The
times come from their timelines, so they are on the run's clock. `lost_frac` is the time by which the long steps exceed
the median, as a fraction of the time of all steps. It takes about two minutes.
"""

import argparse
import gzip
import json
import statistics
from collections import defaultdict
from pathlib import Path
from tempfile import TemporaryDirectory

from experiments.benchmarks.commands import run_command
from hardware.timeline import FILE, STEP

ALGORITHMS = ("sgd", "all_reduce", "hogwild", "parameter_server", "gossip", "federated", "pipeline", "fsdp")
LONG = 5  # a step is long if it takes this many times the median


def read_steps_ms(run: Path) -> dict[int, list[float]]:
    """Return the milliseconds of each step in a run's timeline, by rank."""
    steps_ms = defaultdict(list)
    for event in json.loads(gzip.decompress((run / FILE).read_bytes()))["traceEvents"]:
        if event.get("cat") == STEP:
            steps_ms[event["pid"]].append(event["dur"] / 1000)
    return steps_ms


def summarize_steps(steps_ms: dict[int, list[float]]) -> dict:
    """Return the median step of each rank, the long steps, and the fraction of the time that these have lost."""
    medians_ms = {rank: statistics.median(times_ms) for rank, times_ms in steps_ms.items()}
    long_steps = []
    lost_ms = 0.0
    for rank, times_ms in steps_ms.items():
        for step, step_ms in enumerate(times_ms):
            if step_ms > LONG * medians_ms[rank]:
                long_steps.append({"rank": rank, "step": step, "ms": round(step_ms, 1)})
                lost_ms += step_ms - medians_ms[rank]
    return {
        "steps": sum(map(len, steps_ms.values())),
        "median_ms": [round(medians_ms[rank], 2) for rank in sorted(medians_ms)],
        "lost_frac": round(lost_ms / sum(map(sum, steps_ms.values())), 3),
        "long_steps": long_steps,
    }


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("overrides", nargs="*", metavar="OVERRIDE", help="a setting of every run")
    overrides = parser.parse_args().overrides
    results = {}
    with TemporaryDirectory() as folder:
        for algorithm in ALGORITHMS:
            workers = 1 if algorithm == "sgd" else 2
            settings = ["experiment=mnist1d", f"algorithm={algorithm}", f"hardware.num_workers={workers}"]
            run_command([*settings, "baseline=none", *overrides, f"hydra.run.dir={algorithm}"], Path(folder))
            results[algorithm] = summarize_steps(read_steps_ms(Path(folder, algorithm)))
    print(json.dumps({"benchmark": "step_times", **results}))


if __name__ == "__main__":
    main()
