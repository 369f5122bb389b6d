"""A step through the harness, compared with the same step of a script that a user would start by torchrun.

    python -m experiments.benchmarks.overhead [--busy]

Two processes train a perceptron on the digits, with the same sizes, batches and number of steps. Gradients are averaged
by one all-reduce or by DistributedDataParallel. The script's processes are as torchrun starts them: one thread each,
free to run on any core. Both take turns, and each pair gives a ratio of seconds per step; set-up is not timed.
With `--busy`, two other programs compute all the while, and it takes about ten minutes.
"""

import argparse
import json
import multiprocessing
import os
import statistics
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any, cast

import torch
import torch.distributed as dist
import torch.multiprocessing as mp
from sklearn.datasets import load_digits
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.parallel import DistributedDataParallel

from harness.cli import composed
from harness.contract.program import Program
from harness.runner.check import check
from harness.runner.setup import Setup, compose

WORKERS, BATCH, PAIRS = 2, 32, 5
SIZES = {"5k parameters": [64], "86k parameters": [256, 256], "1.1M parameters": [1024, 1024]}
STEPS = {"5k parameters": 800, "86k parameters": 500, "1.1M parameters": 80}
LEARNING_RATE = 0.05
Case = tuple[str, str]  # algorithm and size
CASES: list[Case] = [(algorithm, size) for algorithm in ("all_reduce", "ddp") for size in SIZES]


def by_hand(rank: int, store: str, seconds: Any) -> None:
    """Train every case in turn, as one process of the script. Rank 0 puts their seconds into the queue."""
    torch.set_num_threads(1)
    dist.init_process_group("gloo", init_method=f"file://{store}", rank=rank, world_size=WORKERS)
    found = {case: train(rank, *case) for case in CASES}
    if rank == 0:
        seconds.put(found)
    dist.barrier()
    os._exit(0)  # torch's own end of DistributedDataParallel and gloo aborts now and then


def train(rank: int, algorithm: str, size: str) -> float:
    """Return the seconds of the steps."""
    pixels, digits = load_digits(return_X_y=True)
    x, y = torch.tensor(pixels / 16.0, dtype=torch.float32), torch.tensor(digits)
    count = len(y) * 4 // 5
    torch.manual_seed(0)
    sizes = [64, *SIZES[size]]
    hidden = [layer for i, o in pairwise(sizes) for layer in (nn.Linear(i, o), nn.ReLU())]
    model: nn.Module = nn.Sequential(*hidden, nn.Linear(sizes[-1], 10))
    parameters = list(model.parameters())
    optimizer = torch.optim.SGD(parameters, LEARNING_RATE)
    if algorithm == "ddp":
        model = DistributedDataParallel(model)
    order = torch.cat([torch.randperm(count) for _ in range(STEPS[size] * BATCH * WORKERS // count + 2)])
    dist.barrier()
    begin_s = time.perf_counter()
    for step in range(STEPS[size]):
        start = (step * WORKERS + rank) * BATCH
        samples = order[start : start + BATCH]
        optimizer.zero_grad()
        cross_entropy(model(x[samples]), y[samples]).backward()
        if algorithm == "all_reduce":
            gradient = torch.cat([p.grad.reshape(-1) for p in parameters])  # type: ignore[union-attr]
            dist.all_reduce(gradient)
            gradient /= WORKERS
            for p, part in zip(parameters, gradient.split([p.numel() for p in parameters]), strict=True):
                p.grad = part.view_as(p)
        optimizer.step()
    return time.perf_counter() - begin_s


def script_s() -> dict[Case, float]:
    """Return the seconds of every case by the script."""
    seconds = mp.get_context("spawn").SimpleQueue()
    with tempfile.TemporaryDirectory() as folder:
        mp.spawn(by_hand, (str(Path(folder, "store")), seconds), nprocs=WORKERS)
    return cast(dict[Case, float], seconds.get())


def setup(algorithm: str, hidden_sizes: list[int], steps: int) -> Setup:
    """Return a run of the harness with the same steps."""
    options = [f"algorithm={algorithm}", "hardware=cpu", f"hardware.num_workers={WORKERS}", "problem=digits_mlp"]
    sizes = f"problem.hidden_sizes=[{','.join(map(str, hidden_sizes))}]"
    settings = [sizes, "problem.test_fraction=0.2", f"algorithm.batch_size={BATCH}", "budget.observations=2"]
    epochs = steps * BATCH * WORKERS / (len(load_digits().target) * 4 // 5)
    found = compose(composed([*options, *settings, f"budget.epochs={epochs!r}", "tracking=none"], as_hydra=True))
    return check(found)[0]


def program(algorithm: str, hidden_sizes: list[int], steps: int) -> Program:
    """Return what workers execute in such a run."""
    return setup(algorithm, hidden_sizes, steps).program()


def harness_s(algorithm: str, size: str) -> float:
    """Return the seconds of the same steps through the harness, as it reports them."""
    run = setup(algorithm, SIZES[size], STEPS[size])
    execution = run.machine.execute(run.program(), lambda samples: None)
    if execution.failure is not None:
        raise execution.failure
    return execution.run_s


def measure() -> dict[str, dict[str, float]]:
    """Return medians over `PAIRS` pairs of each case, after one to warm up."""
    pairs = [({case: harness_s(*case) for case in CASES}, script_s()) for _ in range(PAIRS + 1)][1:]
    return {", ".join(case): _figures([(ours[case], theirs[case]) for ours, theirs in pairs], case) for case in CASES}


def _figures(pairs: list[tuple[float, float]], case: Case) -> dict[str, float]:
    ratios = sorted(harness / script for harness, script in pairs)
    return {
        "ratio": round(statistics.median(ratios), 3),
        "ratio_min": round(ratios[0], 3),
        "ratio_max": round(ratios[-1], 3),
        "harness_us_per_step": round(1e6 * statistics.median(ours for ours, _ in pairs) / STEPS[case[1]]),
        "script_us_per_step": round(1e6 * statistics.median(script for _, script in pairs) / STEPS[case[1]]),
    }


@contextmanager
def other_programs(number: int) -> Iterator[None]:
    """Keep so many cores busy for a block."""
    others = [multiprocessing.Process(target=_compute, daemon=True) for _ in range(number)]
    for other in others:
        other.start()
    try:
        yield
    finally:
        for other in others:
            other.kill()


def _compute() -> None:
    os.setsid()  # as programs of another terminal, with which Linux shares cores by halves
    parent = os.getppid()
    while os.getppid() == parent:  # which may be killed
        sum(range(10_000))


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--busy", action="store_true", help="measure beside two programs that compute all the time")
    is_busy = parser.parse_args().busy
    with other_programs(2 if is_busy else 0):
        figures = measure()
    print(json.dumps({"benchmark": "overhead", "beside_others": is_busy, "pairs": PAIRS, **figures}))


if __name__ == "__main__":
    main()
