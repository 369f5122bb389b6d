"""Optimisers are torch's, per parameter or flat, and accumulated gradients are those of whole batches."""

import composed
import pytest
import torch
from composed import execution, setup

from algorithms.parts.optimizers.built_in import FlatOptimizer, Momentum
from harness.errors import UserError
from harness.runner.program.making import make_program
from harness.settings.build import build

MLP = ["problem=digits_mlp", "problem.dtype=float64", "budget.epochs=0.5", "budget.observations=2", "tracking=none"]
BATCH, STEP = 32, 0.01
SEQUENTIAL = ["algorithm=sgd", f"algorithm.batch_size={BATCH}", "hardware=sim_cpu"]
TORCH = {
    "sgd": lambda p: torch.optim.SGD(p, STEP),
    "momentum": lambda p: torch.optim.SGD(p, STEP, momentum=0.9),
    "nesterov": lambda p: torch.optim.SGD(p, STEP, momentum=0.9, nesterov=True),
    "adam": lambda p: torch.optim.Adam(p, STEP),
    "adamw": lambda p: torch.optim.AdamW(p, STEP, weight_decay=0.01),
    "torch": lambda p: torch.optim.RMSprop(p, STEP),
}


class NegativeMomentum:
    """v <- -0.5 v + g, and w <- w - STEP v, in plain arithmetic, since torch.optim.SGD refuses this."""

    def __init__(self, parameters):
        self.velocities = {parameter: torch.zeros_like(parameter) for parameter in parameters}

    def step(self):
        for parameter, velocity in self.velocities.items():
            parameter.data -= STEP * velocity.mul_(-0.5).add_(parameter.grad)

    def zero_grad(self):
        for parameter in self.velocities:
            parameter.grad = None


def last(*overrides):
    done = execution(*MLP, f"algorithm.learning_rate={STEP}", *overrides)
    assert done.failure is None
    return done.observations[-1].parameters


def by_torch(optimizer):
    """The same steps on the module's own parameters."""
    run = setup(*MLP, "algorithm=sgd")
    program = make_program(run)
    model = run.problem.build_model(torch.device("cpu"), 0)
    steps = optimizer(model.parameters())
    rows = run.data.sequence(run.data.share(run.problem.num_samples, program.budget_samples, 0, (0,)), 2000, 0)
    for start in range(0, program.budget_samples, BATCH):
        run.problem.loss(model, rows[start : min(start + BATCH, program.budget_samples)]).backward()
        steps.step()
        steps.zero_grad()
    return torch.nn.utils.parameters_to_vector(model.parameters()).detach()


@pytest.mark.slow(except_for=["adamw"])
@pytest.mark.parametrize("optimizer", TORCH)
def test_flat_optimizer_matches_torch_optim(optimizer):
    mine = last(
        "algorithm=sgd", f"algorithm.batch_size={BATCH}", "hardware=sim_cpu", f"algorithm/optimizer={optimizer}"
    )
    torch.testing.assert_close(mine, by_torch(TORCH[optimizer]), rtol=1e-12, atol=1e-14)


@pytest.mark.slow(except_for=["parameter_server"])
@pytest.mark.parametrize("algorithm", ["parameter_server", "ddp", "zero1", "fsdp", "hogwild"])
def test_negative_momentum_matches_plain_arithmetic(algorithm):
    chosen = [f"algorithm={algorithm}", f"algorithm.batch_size={BATCH}", "hardware=sim_cpu", "hardware.num_workers=1"]
    mine = last(*chosen, "algorithm/optimizer=momentum", "algorithm.optimizer.momentum=-0.5")
    torch.testing.assert_close(mine, by_torch(NegativeMomentum), rtol=1e-12, atol=1e-14)


@pytest.mark.parametrize("optimizer", ["momentum", "adamw"])
def test_all_reduce_takes_the_steps_of_one_worker_with_the_global_batch(optimizer):
    chosen = [f"algorithm/optimizer={optimizer}", "hardware=sim_ethernet", "budget.epochs=0.4452"]  # 640 samples
    alone = last("algorithm=sgd", *chosen, "algorithm.batch_size=32", "hardware.num_workers=1")
    both = last("algorithm=all_reduce", *chosen, "algorithm.batch_size=16", "hardware.num_workers=2")
    torch.testing.assert_close(both, alone, rtol=1e-10, atol=1e-13)  # Adam divides by small second moments


def test_a_step_uses_the_given_learning_rate():
    """Of momentum 0.5 and a gradient of 1, the first steps are of 1 and 1.5 times the rate."""
    weights = torch.zeros(1)
    descent = FlatOptimizer(Momentum(0.0, momentum=0.5, nesterov=False), weights, torch.ones(1), learning_rate=8.0)
    moved = []
    for rate in (1.0, 0.5, None):
        before = weights.clone()
        descent.step(rate)
        moved.append((before - weights).item())
    assert moved == [1.0, 0.75, 0.875]  # without a rate, that of the step before


def test_gradient_accumulation_matches_the_full_batch():
    torch.testing.assert_close(last(*SEQUENTIAL, "algorithm.accumulate=3"), last(*SEQUENTIAL), rtol=1e-12, atol=1e-14)


@pytest.mark.parametrize(
    "refused",
    ["optimizer.momentum=1", "optimizer.weight_decay=-1", "accumulate=0"],
)
def test_invalid_settings_are_refused_by_name(refused):
    node = composed.node("algorithm/sgd")
    key, value = refused.split("=")
    chosen = ["algorithm=sgd", "algorithm/optimizer=momentum", f"algorithm.{key}={value}"]
    with pytest.raises(UserError, match=key.replace(".", r"\.")):
        setup(*MLP, *chosen)
    assert build(node, "algorithm") is not None
