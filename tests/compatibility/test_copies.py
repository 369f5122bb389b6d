"""An unchanged copy of an algorithm's file in a user's folder behaves like the original.

test_reference.py compares the weights, bytes and virtual times of copies.
"""

import sys

import composed
import pytest
from copies import provide_copy_file  # noqa: F401 - the fixture copy_file
from reference_runs import USUAL

from harness.errors import UserError

MODELS = """
import itertools
from collections import OrderedDict

import torch
from torch import nn


class Misbehaving(nn.Linear):
    def __init__(self, *sizes):
        super().__init__(*sizes)
        self.passes = itertools.count()  # a pipeline would refuse a plain counter before the run

    def forward(self, x):
        if self.training and next(self.passes) >= 2:  # after the dry run
            self.weight.data = self.weight.data.clamp(-0.05, 0.05)
        return super().forward(x)


def build_model():
    return nn.Sequential(OrderedDict(up=nn.Linear(4, 8), tanh=nn.Tanh(), down=nn.Linear(8, 8), head=Misbehaving(8, 2)))


def build_dataset():
    x = torch.randn(128, 4, generator=torch.Generator().manual_seed(0))
    return torch.utils.data.TensorDataset(x, (x.sum(1) > 0).long())
"""
MISBEHAVING = ["problem=custom", "problem.model=copied_models.build_model", "problem.loss=torch.nn.CrossEntropyLoss"]
MISBEHAVING += ["problem.dataset=copied_models.build_dataset", "algorithm.batch_size=8", "budget.epochs=2"]
MISBEHAVING += ["hardware.num_workers=2", "++problem.tensor_plan={up: column, down: row}"]
KERNELS_ONLY = ("coordinate_descent", "dual_coordinate_descent", "svrg")


@pytest.fixture
def misbehaving_model(tmp_path):
    """Write the model's file into the folder from which the copy is imported."""
    (tmp_path / "copied_models.py").write_text(MODELS)
    yield
    sys.modules.pop("copied_models", None)


def find_refusal(*overrides):
    try:
        return str(composed.execution(*overrides).failure)
    except UserError as error:
        return str(error)


@pytest.mark.slow(except_for=["gossip", "hyperparameter_search", "sgd", "sgld", "zero1_plain"])
@pytest.mark.parametrize("name", [each for each in USUAL if each not in KERNELS_ONLY])
@pytest.mark.usefixtures("misbehaving_model")
def test_copy_refuses_a_model_that_replaces_a_parameter_late(name, copy_file):
    kept = [each for each in USUAL[name] if each.startswith(("algorithm", "hardware="))]
    copy = copy_file(composed.unchecked(*USUAL[name]).algorithm)
    refusal = find_refusal(*kept, *MISBEHAVING)
    assert "head.weight" in refusal
    assert find_refusal(*kept, *MISBEHAVING, copy) == refusal


@pytest.mark.parametrize("name", ["all_reduce", "local_sgd", "pipeline"])
def test_copy_has_the_same_prediction(name, copy_file):
    chosen = f"algorithm={name}", "problem=transformer_8b", "problem.layers=2", "hardware=sim_dgx"
    chosen += "hardware.num_workers=2", "algorithm.batch_size=8", "problem.context=128"
    original = composed.execution(*chosen)
    copy = composed.execution(*chosen, copy_file(composed.unchecked(*chosen).algorithm))
    assert copy.metrics["predicted/step_s"] == original.metrics["predicted/step_s"]


def test_copy_of_federated_gets_a_worker_for_each_sampled_client(copy_file):
    chosen = "algorithm=federated", "problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=2"
    original = composed.setup(*chosen)
    copy = composed.setup(*chosen, copy_file(original.algorithm))
    assert copy.num_workers == original.num_workers > 2
