"""The script for torchrun with which `overhead.py` compares the harness. Its arguments are the steps of each size."""

import json
import os
import sys
import time
from itertools import pairwise

import torch
import torch.distributed as dist
from sklearn.datasets import load_digits
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.parallel import DistributedDataParallel

WORKERS = 2
BATCH = 32
LEARNING_RATE = 0.05
PARTS = 4  # the steps are divided into this many parts, and the first part is not timed
SIZES = {"5k parameters": [64], "86k parameters": [256, 256], "1.1M parameters": [1024, 1024]}  # hidden widths
CASES = [(algorithm, size) for algorithm in ("all_reduce", "ddp") for size in SIZES]


def train(rank: int, algorithm: str, size: str, steps: int) -> float:
    """Return the seconds of a step."""
    pixels, digits = load_digits(return_X_y=True)
    x = torch.tensor(pixels / 16.0, dtype=torch.float32)
    y = torch.tensor(digits)
    count = len(y) * 4 // 5  # the training samples
    torch.manual_seed(0)
    sizes = [64, *SIZES[size]]
    hidden = [layer for i, o in pairwise(sizes) for layer in (nn.Linear(i, o), nn.ReLU())]
    model: nn.Module = nn.Sequential(*hidden, nn.Linear(sizes[-1], 10))
    parameters = list(model.parameters())
    optimizer = torch.optim.SGD(parameters, LEARNING_RATE)
    if algorithm == "ddp":
        model = DistributedDataParallel(model)
    order = torch.cat([torch.randperm(count) for _ in range(steps * BATCH * WORKERS // count + 2)])
    untimed = steps // PARTS
    for step in range(steps):
        if step == untimed:
            begin_s = time.perf_counter()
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
    return (time.perf_counter() - begin_s) / (steps - untimed)


def main() -> None:
    """Train every case in turn. Rank 0 prints their seconds."""
    steps = dict(zip(SIZES, map(int, sys.argv[1:]), strict=True))
    dist.init_process_group("gloo")
    steps_s = [train(dist.get_rank(), algorithm, size, steps[size]) for algorithm, size in CASES]
    if dist.get_rank() == 0:
        print(json.dumps(steps_s), flush=True)
    dist.barrier()
    os._exit(0)  # torch's own end of DistributedDataParallel and gloo aborts now and then


if __name__ == "__main__":
    main()
