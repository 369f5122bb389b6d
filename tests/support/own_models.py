"""Small models with what users' models have, and what Twinclock and plain PyTorch make of them."""

import random
from dataclasses import dataclass, replace
from functools import cached_property

import numpy as np
import plain_loop
import torch
from composed import unchecked
from hypothesis import strategies as st
from run_models import average_snapshots, restore_models
from torch import nn
from torch.nn.functional import cross_entropy

from hardware.base import Execution
from harness.problems.layered import Layered
from harness.runner.check import check_setup
from harness.runner.program.making import make_program
from harness.runner.setup import Setup

GLOBAL_BATCH, STEPS, LEARNING_RATE, CLASSES = 12, 5, 0.015, 4
ADAMW = ["algorithm/optimizer=adamw", "algorithm.optimizer.weight_decay=0.1"]
OPTIMIZERS = {  # the settings that stand for those of `plain_loop`
    "sgd": [],
    "adamw": ADAMW,
    "adafactor": ["algorithm/optimizer=torch", "algorithm.optimizer.name=torch.optim.Adafactor"],
    "groups": [*ADAMW, "algorithm.optimizer.groups=[{max_ndim:1,weight_decay:0}]"],
    "muon": ["algorithm/optimizer=muon"],
}
ROUTED = [0, 11, 24, 59]  # of two workers both use the expert in step 0, none in steps 1 and 3, and one in 2 and 4


class Expert(nn.Linear):
    """A layer that only samples with a large first feature go through, so that some batches leave it unused."""

    def forward(self, inputs):
        routed = inputs[:, :1] > 1
        return inputs + routed * super().forward(inputs) if inputs.is_meta or routed.any() else inputs


@dataclass(frozen=True)
class Architecture:
    width: int = 4
    depth: int = 2
    tied: bool = False  # the last hidden layer has the weight of the first
    frozen: int | None = None  # the number of a hidden layer
    unused: bool = False
    expert: bool = False
    norm: str = "Identity"  # a class of torch.nn
    dropout: float = 0.0
    augmented: bool = False

    def build(self, seed, dtype):
        torch.default_generator.manual_seed(seed)  # torch.manual_seed takes milliseconds to seed absent devices
        hidden, head = [nn.Linear(self.width, self.width) for _ in range(self.depth)], nn.Linear(self.width, CLASSES)
        if self.tied:
            hidden[-1].weight = hidden[0].weight
        if self.frozen is not None:
            hidden[self.frozen].requires_grad_(False)
        if self.unused:
            head.spare = nn.Parameter(torch.randn(3, 2))
        norm = getattr(nn, self.norm)
        blocks = [nn.Sequential(each, nn.Tanh(), norm(self.width), nn.Dropout(self.dropout)) for each in hidden]
        return nn.Sequential(*[Expert(self.width, self.width)] * self.expert, *blocks, head).to(dtype)


EVERYTHING = Architecture(depth=3, tied=True, frozen=1, unused=True, expert=True, norm="LayerNorm")
architectures = st.builds(
    Architecture,
    width=st.sampled_from([4, 6]),
    depth=st.integers(2, 3),
    tied=st.booleans(),
    frozen=st.sampled_from([None, 0, 1]),
    unused=st.booleans(),
    expert=st.booleans(),
    norm=st.sampled_from(["Identity", "LayerNorm"]),
)


@dataclass(frozen=True)
class Own(Layered):
    architecture: Architecture

    @cached_property
    def data(self):
        generator = torch.Generator().manual_seed(1)
        inputs = 2 * torch.rand(self.num_samples, self.architecture.width, generator=generator) - 1
        inputs[ROUTED, 0] = 2
        return inputs.to(getattr(torch, self.dtype)), torch.randint(CLASSES, (self.num_samples,), generator=generator)

    @property
    def num_samples(self):
        return GLOBAL_BATCH * STEPS

    def build_model(self, device, seed):
        return self.architecture.build(seed, getattr(torch, self.dtype)).to(device)

    def gather(self, samples):
        inputs, labels = (each[samples] for each in self.data)
        if self.architecture.augmented:
            inputs = inputs + 0.1 * (torch.randn_like(inputs) + np.random.randn() + random.gauss())
        return inputs, labels

    def objective(self, outputs, labels):
        return cross_entropy(outputs, labels)

    def evaluate(self, model):
        return {"train/loss": float(cross_entropy(model(self.data[0]), self.data[1]))}

    def evaluate_ensemble(self, models):
        return self.evaluate(lambda inputs: sum(model(inputs) for model in models) / len(models))


def problem_of(architecture, dtype="float64", kind=Own):
    return kind(dtype, LEARNING_RATE, GLOBAL_BATCH, LEARNING_RATE, 0.0, architecture)


def checked(problem, *overrides, workers=2, replicas=None):
    """The setup of one epoch in the order of storage, and its notes. `replicas` workers divide the global batch."""
    hardware = [] if any(each.startswith("hardware=") for each in overrides) else ["hardware=sim_ethernet"]
    sizes = [f"hardware.num_workers={workers}", f"algorithm.batch_size={GLOBAL_BATCH // (replicas or workers)}"]
    usual = ["data.order=storage", "budget.epochs=1", "budget.observations=1", "tracking=none"]
    setup = unchecked(*hardware, *sizes, *usual, f"algorithm.learning_rate={LEARNING_RATE}", *overrides)
    return check_setup(replace(setup, problem=problem))


def executed(problem, *overrides, **sizes):
    """The execution, and the models that are evaluated at its end: one, or the members of an ensemble."""
    return execute_checked(problem, checked(problem, *overrides, **sizes)[0])


def execute_checked(problem: Layered, setup: Setup) -> tuple[Execution, list[nn.Module]]:
    """Return the execution of a checked setup, and the models that are evaluated at its end."""
    execution = setup.machine.execute(make_program(setup), lambda samples: None)
    assert execution.failure is None, (execution.failure, getattr(execution.failure, "details", ""))
    return execution, next(
        restore_models(problem, 0, average_snapshots(execution.observations, setup.num_workers)[0][-1:])
    )


def by_twinclock(problem, *overrides, **sizes):
    """The final `state_dict` of a run."""
    return executed(problem, *overrides, **sizes)[1][0].state_dict()


def job(problem):
    """The initial model and the batches, for `plain_loop`."""
    model = problem.architecture.build(0, getattr(torch, problem.dtype))
    return model, [*zip(*(each.split(GLOBAL_BATCH) for each in problem.data), strict=True)]


def by_pytorch(problem, optimizer, **settings):
    """The final `state_dict` of the plain loop."""
    return plain_loop.train(*job(problem), optimizer, LEARNING_RATE, **settings)


def assert_equal(found, expected, atol=1e-10):
    """Float64 sums in another order differ by 1e-16, which Adam's division by small moments enlarges."""
    torch.testing.assert_close(found, expected, rtol=0, atol=atol)
