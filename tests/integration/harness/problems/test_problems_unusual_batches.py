"""Losses that differentiate, and batches that are objects, train and are evaluated as in a plain loop."""

import re
from dataclasses import dataclass, replace

import pytest
import torch
from own_losses import SPLITS
from own_models import assert_equal, checked, executed
from torch.nn.utils.rnn import PackedSequence
from unusual_batches import CASES, SAMPLES, Critic, join_moving, pairs, sequences

from harness.errors import UserError
from harness.problems.base import Problem
from harness.problems.batch import move_to_device
from harness.problems.streams.samples import Fingerprint
from harness.problems.without_values import without_values
from harness.runner.evaluation.snapshots import Evaluator
from harness.runner.program.making import make_program

META = torch.device("meta")


@pytest.mark.slow(except_for=["penalty-ddp", "counted-accumulate", "nodes-ddp", "packed-ddp", "own_loss-accumulate"])
@pytest.mark.parametrize("split", ["accumulate", "ddp", "fsdp", "fsdp_plain", "servers"])
@pytest.mark.parametrize("name", CASES)
def test_the_weights_and_the_evaluated_loss_are_those_of_a_plain_loop(name, split):
    weights, loss = CASES[name].train_plainly()
    problem = CASES[name].make_problem()
    _, (model,) = SPLITS[split](executed, problem)
    assert_equal(model.state_dict(), weights)
    assert problem.evaluate(model)["train/loss"] == pytest.approx(loss, rel=1e-10)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["dataclass", "forces", "packed"])
def test_real_workers_with_loaders_train_and_evaluate_by_themselves(name):
    settings = "algorithm=ddp", "hardware=cpu", "loader.num_workers=1", "evaluate_on=workers"
    setup, _ = checked(CASES[name].make_problem(), *settings)
    execution = setup.machine.execute(make_program(setup), lambda samples: None)
    assert execution.failure is None
    assert execution.observations[-1].metrics["train/loss"] == pytest.approx(CASES[name].train_plainly()[1], rel=1e-10)


@dataclass(frozen=True)
class Penalized(Problem):
    num_samples = SAMPLES

    def build_model(self, device, seed):
        return Critic().to(device)

    def loss(self, model, samples):
        return model(*pairs()[samples])

    def evaluate(self, model):
        assert not torch.is_grad_enabled()
        return {"train/loss": self.loss(model, torch.arange(SAMPLES)).numpy().item()}


def test_a_subclass_of_problem_can_call_its_differentiating_loss_in_evaluate():
    problem = checked(Penalized("float32", 0.1, 4, 0.1, None), "algorithm=ddp")[0].problem
    expected = problem.build_model(torch.device("cpu"), 0)(*pairs().tensors).item()
    assert Evaluator(problem, 0).initial_metrics([0]) == {"train/loss": pytest.approx(expected)}


def test_an_object_moves_by_its_own_method_or_else_tensor_by_tensor():
    packed, moving, graphs = (
        move_to_device(CASES[name].make_problem().gather(torch.arange(3))[0], META).value
        for name in ("packed", "moving", "dataclass")
    )
    assert isinstance(packed, PackedSequence) and packed.data.is_meta and packed.batch_sizes.is_cpu
    assert moving.parts["graphs"].x.is_meta and moving.parts["graphs"].owner.is_cpu
    assert graphs.x.is_meta and graphs.owner.is_meta and graphs.names == ["graph"] * 3
    assert (graphs.x.dtype, join_moving(sequences())[0].parts["graphs"].x.dtype) == (torch.float64, torch.float32)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"target": "z"}, "problem.target must name an attribute of the Graphs.*z"),
        ({"inputs": ["x", "edges"]}, "problem.inputs must name an attribute of the Graphs.*edges"),
    ],
)
def test_a_missing_attribute_is_refused_before_the_run(changes, message):
    with pytest.raises(UserError, match=message):
        checked(replace(CASES["dataclass"].make_problem(), **changes), "algorithm=ddp")


def test_the_samples_of_a_stream_are_told_apart_by_the_tensors_in_their_objects():
    first, again, other = (Fingerprint.of(join_moving([sequences()[number]])[0]) for number in (0, 0, 15))
    assert first.matches(again) and not first.matches(other)


def test_predictions_and_data_servers_refuse_objects():
    problem = CASES["dataclass"].make_problem()
    message = "class Graphs, whose shapes are not known in advance.*padded tensors"
    with pytest.raises(UserError, match=message):
        checked(without_values(problem), "algorithm=ddp")
    setup, _ = checked(problem, "algorithm=ddp", "data=streamed")
    assert re.search(message, str(setup.machine.execute(make_program(setup), lambda samples: None).failure))
