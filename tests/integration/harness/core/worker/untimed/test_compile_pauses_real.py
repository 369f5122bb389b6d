"""The times of a real run leave out the compilations of a user's model."""

import time

import pytest
import torch
from composed import execution
from torch import nn

pytestmark = pytest.mark.slow(all_cases=True)

SAMPLES = 84  # ten batches of 8, and a short one that needs a graph of its own
HOUR_S = 3600.0


def build_dataset():
    return torch.utils.data.TensorDataset(torch.randn(SAMPLES, 4), torch.randn(SAMPLES, 1))


def compile_for_an_hour(graph, inputs):
    """Put the clock of this process forward, which no load on the machine can be mistaken for."""
    read_clock = time.perf_counter
    time.perf_counter = lambda: read_clock() + HOUR_S
    return graph.forward


class Net(nn.Linear):
    def forward(self, inputs):
        return super().forward(inputs).relu()


def build_model():
    return torch.compile(Net(4, 1), backend=compile_for_an_hour)


def test_a_users_compilations_are_off_the_clock():
    problem = ["problem=custom", f"problem.model={__name__}.build_model", f"problem.dataset={__name__}.build_dataset"]
    steps = ["algorithm=all_reduce", "algorithm.batch_size=8", "algorithm.learning_rate=0.1", "budget.epochs=1"]
    done = execution(*problem, "problem.loss=torch.nn.MSELoss", *steps, "hardware=cpu", "hardware.num_workers=1")
    assert done.failure is None
    assert done.metrics["time/compile_s"] >= 2 * HOUR_S
    assert done.observations[-1].time_s < HOUR_S
