"""The loops of the papers, written by hand with torch.distributed, for comparison in `algorithms.py`.

They run in plain processes with gloo, each pinned to a core, with the same model, data, batches and number of steps as
the harness.
"""

import os
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
import torch.multiprocessing as mp
from sklearn.datasets import load_digits
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.parallel import DistributedDataParallel
from torch.nn.utils import parameters_to_vector, vector_to_parameters

BATCH = 32
LEARNING_RATE = 0.1
PERIOD = 8


@dataclass
class Process:
    """One process of a hand-written loop, with its model and its batches. Each loop below gets its process as `own`.

    Args:
        workers: how many processes train, which are the first ranks.
        steps: the number of steps of every worker.
    """

    rank: int
    workers: int
    steps: int

    def __post_init__(self) -> None:
        pixels, digits = load_digits(return_X_y=True)
        self._x = torch.tensor(pixels / 16.0, dtype=torch.float32)
        self._y = torch.tensor(digits)
        count = len(self._y) * 4 // 5  # the training samples
        epochs = self.steps * BATCH * self.workers // count + 2
        self._order = torch.cat([torch.randperm(count) for _ in range(epochs)])
        torch.manual_seed(0)
        self.model: nn.Module = nn.Sequential(nn.Linear(64, 64), nn.ReLU(), nn.Linear(64, 10))

    def backward_passes(self) -> Iterator[None]:
        """Yield after each backward pass, which adds the gradient of one more batch to the model's."""
        for step in range(self.steps):
            start = (step * self.workers + self.rank) * BATCH
            samples = self._order[start : start + BATCH]
            cross_entropy(self.model(self._x[samples]), self._y[samples]).backward()
            yield

    def descend(self) -> None:
        """Take a plain step along the model's gradient."""
        with torch.no_grad():
            for parameter in self.model.parameters():
                assert parameter.grad is not None
                parameter.sub_(parameter.grad, alpha=LEARNING_RATE)
                parameter.grad = None

    def flat(self) -> torch.Tensor:
        """Return a copy of the parameters."""
        return parameters_to_vector(self.model.parameters()).detach()

    def set(self, weights: torch.Tensor) -> None:
        """Overwrite the parameters."""
        with torch.no_grad():
            vector_to_parameters(weights, self.model.parameters())


def all_reduce(own: Process) -> None:
    """Train with torch's DistributedDataParallel."""
    own.model = DistributedDataParallel(own.model)
    for _ in own.backward_passes():
        own.descend()


def local_sgd(own: Process) -> None:
    """Average the models every `PERIOD` steps."""
    for step, _ in enumerate(own.backward_passes(), start=1):
        own.descend()
        if step % PERIOD == 0:
            weights = own.flat()
            dist.all_reduce(weights)
            own.set(weights / own.workers)


def parameter_server(own: Process) -> None:
    """Send gradients to the last rank, which answers each with weights."""
    weights = own.flat()
    if own.rank == own.workers:  # this process is the server
        gradient = torch.empty_like(weights)
        for _ in range(own.steps * own.workers):
            source = dist.recv(gradient)
            weights.sub_(gradient, alpha=LEARNING_RATE)
            dist.send(weights, source)
        return
    for _ in own.backward_passes():
        pull = dist.irecv(weights, own.workers)  # posted first, as in the harness: otherwise gloo takes twice as long
        assert pull is not None  # it is None only for ranks outside the group
        dist.send(torch.cat([p.grad.view(-1) for p in own.model.parameters()]), own.workers)  # type: ignore[union-attr]
        pull.wait()
        own.set(weights)
        own.model.zero_grad()


def gossip(own: Process) -> None:
    """Average the model with those of both neighbours while the gradient is computed, then take a step."""
    peers = sorted({(own.rank - 1) % own.workers, (own.rank + 1) % own.workers})
    weights = own.flat()
    boxes = [torch.empty_like(weights) for _ in peers]  # these receive the neighbours' weights
    passes = own.backward_passes()
    for _ in range(own.steps):
        works = [dist.isend(weights, peer) for peer in peers]
        works += [dist.irecv(box, peer) for box, peer in zip(boxes, peers, strict=True)]
        next(passes)  # computes the gradient while the messages travel
        for work in works:
            assert work is not None  # it is None only for ranks outside the group
            work.wait()
        own.set(torch.stack([weights, *boxes]).mean(dim=0))
        own.descend()
        weights = own.flat()


_ALL_LOOPS = (all_reduce, local_sgd, parameter_server, gossip)
LOOPS: dict[str, Callable[[Process], None]] = {loop.__name__: loop for loop in _ALL_LOOPS}


def seconds(name: str, workers: int, servers: int, steps: int) -> float:
    """Return the seconds that the loop `name` takes for this many steps of every worker, without set-up."""
    context = mp.get_context("spawn")
    queue = context.SimpleQueue()
    with tempfile.TemporaryDirectory() as folder:
        arguments = (name, workers, workers + servers, steps, str(Path(folder, "store")), queue)
        mp.spawn(_run_rank, arguments, nprocs=workers + servers)
    return float(queue.get())


def _run_rank(rank: int, name: str, workers: int, ranks: int, steps: int, store: str, queue: Any) -> None:
    cores = sorted(os.sched_getaffinity(0))
    os.sched_setaffinity(0, {cores[rank % len(cores)]})
    torch.set_num_threads(1)
    dist.init_process_group("gloo", init_method=f"file://{store}", rank=rank, world_size=ranks)
    process = Process(rank, workers, steps)
    dist.barrier()
    begin_s = time.perf_counter()
    LOOPS[name](process)
    if rank == 0:
        queue.put(time.perf_counter() - begin_s)
    dist.barrier()  # DistributedDataParallel aborts a process whose peer is gone
    del process
    dist.destroy_process_group()
