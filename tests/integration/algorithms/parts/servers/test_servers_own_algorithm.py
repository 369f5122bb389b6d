"""A user's algorithm with a server stops at its target, although it supports no checkpoints."""

import json

import pytest
from commands import command
from small_runs import EASY

SERVERS = """
from dataclasses import dataclass

import torch
import torch.distributed as dist

from algorithms.parameter_server import ParameterServer
from twinclock import Algorithm, flatten_


@dataclass(frozen=True)
class Downpour(Algorithm):
    synchronous = False

    def servers(self):
        return 1

    def train(self, worker, problem):
        model = problem.build_model(worker.device, worker.seed)
        weights, gradient = flatten_(model)
        for batch in worker.batches(problem, self.batch_size):
            problem.loss(model, batch).backward()
            dist.send(torch.cat([gradient, gradient.new_tensor([len(batch)])]), worker.num_workers)
            dist.recv(weights, worker.num_workers)
            gradient.zero_()
        dist.send(weights.new_zeros(len(weights) + 1), worker.num_workers)

    def serve(self, worker, problem):
        weights, _ = flatten_(problem.build_model(worker.device, worker.seed))
        message = weights.new_zeros(len(weights) + 1)
        working = worker.num_workers
        while working:
            source = worker.asynchronous.receive(message)
            if message[-1]:
                weights -= self.learning_rate * message[:-1]
                worker.observe(weights, samples=int(message[-1]))
                dist.send(weights, source)
            else:
                working -= 1


@dataclass(frozen=True)
class Derived(ParameterServer):
    pass
"""
CHOSEN = {
    "own": ["algorithm=downpour"],
    "derived": ["algorithm=parameter_server", "algorithm._target_=my_servers.Derived"],
}
CASES = [(kind, hardware) for kind in CHOSEN for hardware in ("sim_ethernet", "cpu")]


@pytest.mark.slow(except_for=["own-sim_ethernet", "own-cpu"])
@pytest.mark.parametrize(("kind", "hardware"), CASES)
def test_algorithm_with_a_server_stops_at_its_target(kind, hardware, tmp_path):
    (tmp_path / "algorithm").mkdir()
    (tmp_path / "algorithm/downpour.yaml").write_text(
        "{_target_: my_servers.Downpour, learning_rate: 1, batch_size: 1}"
    )
    (tmp_path / "my_servers.py").write_text(SERVERS)
    steps = "algorithm.batch_size=5", "algorithm.learning_rate=0.1", "budget.epochs=null", "budget.until_target=true"
    machine = f"hardware={hardware}", "hardware.num_workers=2", "baseline=none", "tracking=files"
    done = command(f"--config-dir={tmp_path}", *CHOSEN[kind], *EASY, *steps, *machine, runs_dir=tmp_path / "runs")
    assert done.returncode == 0, done.stderr
    (file,) = tmp_path.glob("runs/**/summary.json")
    summary = json.loads(file.read_text())
    assert summary["target/reached"] and summary["stat/epochs_to_target"] <= summary["progress/epoch"]
