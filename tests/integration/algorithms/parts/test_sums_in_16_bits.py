"""Sums over many clients or workers of a bfloat16 model are made in float32, and rounded once."""

from dataclasses import dataclass
from typing import ClassVar

import pytest
import torch
from own_models import Architecture, Own, executed, problem_of
from torch import nn

from algorithms.parts.replica.buffers import SentBuffers
from harness.state.stateful import load_

MANY = 300  # in bfloat16, a sum stops growing at 256 equal terms


@dataclass(frozen=True)
class Slope(Own):
    """Every sample has the gradient -1, so one step of size 1 from 0 leads to 1."""

    dtypes: ClassVar[tuple[str, ...]] = ("bfloat16", "float32")
    num_samples: ClassVar[int] = MANY

    def build_model(self, device, seed):
        model = nn.Linear(1, 1, bias=False, dtype=torch.bfloat16, device=device)
        nn.init.zeros_(model.weight)
        return nn.Sequential(model)

    def gather(self, samples):
        return torch.ones(len(samples), 1, dtype=torch.bfloat16), torch.zeros(len(samples))

    def objective(self, outputs, labels):
        return -outputs.mean()


CLIENTS = f"algorithm.num_clients={MANY} algorithm.local_epochs=1"
RUNS = [
    (f"algorithm=federated algorithm.participation=1 algorithm.control_variates=true {CLIENTS}", 2),
    pytest.param(f"algorithm=fedbuff algorithm.buffer_size={MANY} {CLIENTS}", 2, marks=pytest.mark.slow),
    pytest.param("algorithm=parameter_server algorithm.consistency=synchronous", MANY, marks=pytest.mark.slow),
    pytest.param("algorithm=gossip algorithm/mixing=complete budget.epochs=0.1", 30, marks=pytest.mark.slow),
]


@pytest.mark.parametrize(("settings", "workers"), RUNS)
def test_the_mean_of_equal_16_bit_updates_equals_that_update(settings, workers):
    chosen = [*settings.split(), "algorithm.learning_rate=1", "algorithm.batch_size=1"]
    (model,) = executed(problem_of(Architecture(), "bfloat16", Slope), *chosen, workers=workers)[1]
    assert model[0].weight.item() == 1


def test_buffers_of_many_clients_are_averaged():
    client, server = (nn.BatchNorm1d(1, dtype=torch.bfloat16) for _ in range(2))
    mean = SentBuffers(server)
    for count in range(1, 1001):
        client.running_mean.fill_(1 if count <= 500 else 2)
        mean.blend(SentBuffers(client).attach(torch.zeros(1)), 1 / count)
    mean.commit()
    assert server.running_mean.item() == 1.5 and server.running_mean.dtype == torch.bfloat16


def test_a_sum_that_an_earlier_version_saved_in_16_bits_is_restored():
    load_(total := torch.zeros(1), torch.ones(1, dtype=torch.bfloat16))
    assert total.item() == 1
