"""A user's algorithm whose values depend on time in one of several ways, or in none."""

import os
import signal
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

import torch
import torch.distributed as dist

from twinclock import Algorithm, flatten_


@dataclass(frozen=True)
class Timed(Algorithm):
    """Averages gradients, and scales them by a factor that `way` decides."""

    synchronous = True
    way: str = "none"

    def train(self, worker, problem):
        model = problem.build_model(worker.device, worker.seed)
        weights, gradient = flatten_(model)
        for batch in worker.batches(problem, self.batch_size):
            gradient.zero_()
            problem.loss(model, batch).backward()
            dist.all_reduce(gradient.mul_(self.find_factor(worker)))
            weights.sub_(gradient, alpha=self.learning_rate)
            worker.measure("gradient_norm", gradient.norm())
            worker.observe(weights, samples=len(batch))

    def find_factor(self, worker):
        if self.way == "clock":
            return 1 / (1 + worker.clock.now())
        if self.way == "poll":
            work = dist.barrier(async_op=True)
            worker.timing.idle(1e-3)
            has_ended = work.is_completed()
            work.wait()
            return 1.0 if has_ended else 0.5
        if self.way == "sender" and worker.rank == 0:
            senders = [dist.recv(torch.zeros(1)) for _ in range(1, worker.num_workers)]
            return 1 / senders[0]
        if self.way == "sender":
            dist.send(torch.zeros(1), 0)
        if self.way == "memory":
            worker.memory.put("last", worker.rank)
            worker.barrier()
            return 1 / (1 + worker.memory.get("last"))
        if self.way == "timeout":
            try:
                dist.barrier(async_op=True).wait(timedelta(milliseconds=5))
            except dist.DistBackendError:
                return 0.5
        if self.way == "interrupt" and worker.seed == 1 and not Path("interrupted").exists():
            Path("interrupted").touch()
            os.kill(os.getpid(), signal.SIGINT)
            while True:
                worker.clock.now()
        return 1.0


def write_option(directory: Path) -> list[str]:
    """Write the algorithm's YAML file, and return the overrides that choose it."""
    (directory / "study/algorithm").mkdir(parents=True)
    settings = "{_target_: timed_algorithms.Timed, learning_rate: 0.05, batch_size: 8, way: none}"
    (directory / "study/algorithm/timed.yaml").write_text(settings)
    return [f"hydra.searchpath=['file://{directory}/study']", "algorithm=timed"]
