"""Hogwild's workers share the state of their optimizer, and measure the staleness of torch's gradients."""

import pytest
import torch
from composed import execution, setup

from algorithms.flat import flat_parameters
from harness.errors import UserError

RUN = ["algorithm=hogwild", "problem=digits_mlp", "problem.dtype=float64", "problem.hidden_sizes=[4]", "tracking=none"]
RUN += ["algorithm.batch_size=32", "algorithm.learning_rate=0.01", "budget.steps=8", "budget.observations=1"]
RUN += ["data.order=storage", "hardware=sim_numa2", "target.loss=null"]
TORCHS = {
    "algorithm/optimizer=adagrad algorithm.optimizer.initial_accumulator_value=0.1": lambda parameters: (
        torch.optim.Adagrad(parameters, 0.01, initial_accumulator_value=0.1)
    ),
    "algorithm/optimizer=adamw": lambda parameters: torch.optim.AdamW(parameters, 0.01),
    "algorithm/optimizer=momentum": lambda parameters: torch.optim.SGD(parameters, 0.01, 0.9),
    "algorithm/optimizer=torch": lambda parameters: torch.optim.RMSprop(parameters, 0.01),
}


@pytest.mark.slow(except_for=["sim_numa2-adagrad", "sim_numa2-momentum", "cpu-adamw"])
@pytest.mark.parametrize("optimizer", TORCHS, ids=["adagrad", "adamw", "momentum", "rmsprop"])
@pytest.mark.parametrize("hardware", ["sim_numa2", "cpu"])
def test_workers_that_take_turns_equal_plain_pytorch(hardware, optimizer):
    """Each step sees the state that the other worker has left. All batches are equal, so their order is free."""
    chosen = [
        *RUN,
        *optimizer.split(),
        f"hardware={hardware}",
        "hardware.num_workers=2",
        "problem.test_fraction=0.9822",
    ]
    result = execution(*chosen, "algorithm.locking=global_mutex")
    problem = setup(*chosen).problem
    model = problem.build_model(torch.device("cpu"), 0)
    plain = TORCHS[optimizer](model.parameters())
    for _ in range(8):
        plain.zero_grad()
        problem.loss(model, torch.arange(32)).backward()
        plain.step()
    assert problem.num_samples == 32 and result.metrics["async/staleness_max"] == 0
    torch.testing.assert_close(result.observations[-1].parameters, flat_parameters(model), rtol=1e-10, atol=1e-12)


def test_a_gradient_misses_the_updates_since_its_weights_were_read():
    """The first gradients miss 0, 1, 2 and 3 updates. Once the workers have drifted apart, each misses up to 3."""
    first = execution(*RUN, "hardware.num_workers=4", "budget.steps=4").metrics
    assert (first["async/staleness_mean"], first["async/staleness_max"]) == (1.5, 3)
    assert 2.5 < execution(*RUN, "hardware.num_workers=4", "budget.steps=240").metrics["async/staleness_mean"] <= 3


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        ("algorithm/optimizer=muon", "Muon, whose state workers cannot share"),
        ("algorithm/optimizer=torch algorithm.optimizer.name=torch.optim.NAdam", "NAdam, whose state"),
        ("algorithm/optimizer=adam hardware=sim_dgx", "cannot share an optimizer's state"),
    ],
)
def test_state_that_cannot_be_shared_is_refused(settings, words):
    with pytest.raises(UserError, match=words):
        setup(*RUN, *settings.split())
