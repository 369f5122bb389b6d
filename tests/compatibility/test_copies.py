"""An unchanged copy of an algorithm's file in a user's folder behaves like the original."""

import inspect
import shutil
import sys

import composed
import pytest
from reference_runs import RUNS, USUAL, compose_run, measure_run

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
def copy_file(tmp_path, monkeypatch):
    """A function that copies the file of an algorithm, and returns the override that chooses the copy."""

    def copy(algorithm):
        shutil.copy(inspect.getfile(type(algorithm)), tmp_path / "copied.py")
        monkeypatch.syspath_prepend(tmp_path)
        return f"algorithm._target_=copied.{type(algorithm).__name__}"

    (tmp_path / "copied_models.py").write_text(MODELS)
    yield copy
    sys.modules.pop("copied", None)
    sys.modules.pop("copied_models", None)


@pytest.mark.slow(
    except_for=[
        "ad_psgd",
        "all_reduce",
        "async_diloco",
        "choco_sgd",
        "coordinate_descent",
        "ddp",
        "diloco",
        "dual_coordinate_descent",
        "elastic_averaging",
        "ensemble",
        "fedbuff",
        "federated",
        "fsdp",
        "fsdp_plain",
        "gossip",
        "hogwild",
        "hyperparameter_search",
        "local_sgd",
        "model_parallel",
        "parallel_3d",
        "parameter_server",
        "pipedream",
        "pipeline",
        "sgd",
        "sgld",
        "stochastic_gradient_push",
        "streaming_diloco",
        "svrg",
        "tensor_parallel",
        "zero1",
        "zero1_plain",
    ]
)
@pytest.mark.parametrize("name", RUNS)
def test_copy_has_the_same_weights_bytes_and_virtual_time(name, copy_file):
    original = compose_run(name)
    copy = compose_run(name, copy_file(original.algorithm))
    assert not copy.algorithm.is_built_in
    assert copy.preflight == original.preflight
    assert copy.algorithm.observes_together == original.algorithm.observes_together
    assert measure_run(copy) == measure_run(original)


def find_refusal(*overrides):
    try:
        return str(composed.execution(*overrides).failure)
    except UserError as error:
        return str(error)


@pytest.mark.slow(except_for=["gossip", "hyperparameter_search", "sgd", "sgld", "zero1_plain"])
@pytest.mark.parametrize("name", [each for each in USUAL if each not in KERNELS_ONLY])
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
