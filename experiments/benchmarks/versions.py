"""Measures whether training has become slower: the time of a step in this checkout over that in another one.

    git worktree add ../earlier COMMIT
    python -m experiments.benchmarks.versions ../earlier

Each checkout has a process that waits for cases, so that the two take turns run by run. The first pair of a case is a
warm-up. A time is that between the first and the last of four evaluation points: run time for real workers, and host
time for simulated ones. Each ratio is the median of its pairs.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
from pathlib import Path

DIGITS = "problem=digits_mlp"
ADAMW = "algorithm/optimizer=adamw algorithm.learning_rate=0.001"
CASES = {  # the settings, and the epochs of a real and of a simulated run
    "sgd": (f"algorithm=sgd algorithm.batch_size=16 {DIGITS}", 8, 1),
    "all_reduce": (f"algorithm=all_reduce {DIGITS}", 8, 1),
    "ddp_adamw": (f"algorithm=ddp {ADAMW} {DIGITS}", 4, 1),
    "local_sgd": (f"algorithm=local_sgd {DIGITS}", 12, 1),
    "parameter_server": (f"algorithm=parameter_server {DIGITS}", 4, 1),
    "fsdp": (f"algorithm=fsdp {DIGITS}", 1, 0.3),
    "pipeline": (f"algorithm=pipeline {DIGITS}", 0.6, 0.2),
    "tensor_parallel": (f"algorithm=tensor_parallel {DIGITS}", 3, 0.5),
}


def serve() -> None:
    """Run each line of the standard input with the code of the working directory, and print its seconds."""
    from hydra import compose, initialize_config_dir  # noqa: PLC0415 - only the two children import a checkout
    from hydra.core.hydra_config import HydraConfig  # noqa: PLC0415

    from harness.runner.build import build_setup  # noqa: PLC0415
    from harness.runner.check import check_setup  # noqa: PLC0415
    from harness.runner.program.making import make_program  # noqa: PLC0415

    setups = {}
    for line in sys.stdin:
        if line not in setups:
            with initialize_config_dir(str(Path("conf").resolve()), version_base="1.3"):
                config = compose("config", line.split(), return_hydra_config=True)
            HydraConfig.instance().set_config(config)
            setups[line] = check_setup(build_setup(config))[0]
        run = setups[line]
        execution = run.machine.execute(make_program(run), lambda samples: None)
        if execution.failure is not None:
            raise execution.failure
        times_s = [point.time_s if run.hardware.kind == "real" else point.host_s for point in execution.observations]
        print(max(times_s) - min(times_s), flush=True)


def started(checkout: Path) -> subprocess.Popen[str]:
    """Return a process that serves cases with the code of a checkout."""
    # -P keeps this file's folder out of the path. The "." only fills the argument `checkout`, which a server ignores.
    command = [sys.executable, "-P", __file__, "--serve", "."]
    pipe = subprocess.PIPE
    environment = os.environ | {"PYTHONPATH": str(checkout.resolve())}
    return subprocess.Popen(command, cwd=checkout, env=environment, stdin=pipe, stdout=pipe, text=True)


def ratio(this: subprocess.Popen[str], other: subprocess.Popen[str], settings: str, pairs: int) -> float:
    """Return the median of this checkout's time over the other's. They take turns in going first."""
    ratios = []
    for pair in range(pairs + 1):
        times_s = {}
        order = (this, other) if pair % 2 else (other, this)
        for process in order:
            assert process.stdout is not None
            print(settings, "hardware.num_workers=2 budget.observations=4", file=process.stdin, flush=True)
            times_s[process] = float(process.stdout.readline())
        ratios.append(times_s[this] / times_s[other])
    return round(statistics.median(ratios[1:]), 3)  # the first pair warms up


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("checkout", type=Path, help="the folder of the other version")
    parser.add_argument("--pairs", type=int, default=15, help="pairs of runs for each ratio")
    parser.add_argument("--cases", nargs="+", choices=CASES, default=CASES)
    parser.add_argument("--serve", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.serve:
        return serve()
    ratios = {}
    with started(Path(__file__).parents[2]) as this, started(arguments.checkout) as other:
        for name in arguments.cases:
            settings, *budgets = CASES[name]
            for hardware, epochs in zip(("cpu", "sim_ethernet"), budgets, strict=True):
                case = f"{settings} hardware={hardware} budget.epochs={epochs}"
                ratios[f"{name}/{hardware}"] = ratio(this, other, case, arguments.pairs)
    print(json.dumps({"benchmark": "versions", "pairs": arguments.pairs, "this_over_other": ratios}))


if __name__ == "__main__":
    main()
