"""Models that write to their parameters, problems that build a teacher, and datasets with their own generators."""

import random
from dataclasses import dataclass

import numpy as np
import pytest
import torch
from composed import unchecked
from own_models import Architecture, Own, assert_equal, by_pytorch, by_twinclock, checked, problem_of
from torch import nn

from algorithms.parts.optimizers.embeddings import name_embeddings
from harness.errors import UserError
from harness.problems.users.custom.batches import Batches
from harness.state.random_streams import RandomStream

CPU, OF_MODULE = torch.device("cpu"), np.random.RandomState(0)


class Layer(nn.Linear):
    def forward(self, inputs):
        if self.habit == "assigns":
            self.weight.data = self.weight.data.renorm(2, 0, 0.3)
        elif self.habit == "copies":
            self.weight.data.copy_(self.weight.data.renorm(2, 0, 0.3))
        elif self.habit == "clamps":
            self.weight.data.clamp_(-1, 1)  # changes no initial value
        elif self.habit == "clears":
            self.zero_grad()
        return super().forward(inputs)


def keep_upper_triangle(parameter):
    parameter.grad.triu_()


@dataclass(frozen=True)
class Unusual(Architecture):
    habit: str = ""

    def build(self, seed, dtype):
        torch.manual_seed(seed)
        layer = Layer(4, 4, dtype=dtype)
        layer.habit = self.habit
        if self.habit == "hooks":
            layer.weight.register_hook(torch.triu)
        elif self.habit == "hooks_afterwards":
            layer.weight.register_post_accumulate_grad_hook(keep_upper_triangle)
        elif self.habit == "channels_last":
            layer.conv = nn.Conv2d(2, 2, 2, dtype=dtype).to(memory_format=torch.channels_last)
        elif self.habit == "recurs":
            layer.lstm = nn.LSTM(2, 2, dtype=dtype)
        elif self.habit == "compiles":
            layer.compile(backend="aot_eager")
        return nn.Sequential(layer, nn.Linear(4, 4, dtype=dtype))


@pytest.mark.parametrize(
    ("habit", "algorithm", "message"),
    [
        ("assigns", "ddp", "replaces the parameter 0.weight"),
        ("clears", "local_sgd", "replaces the gradient of 0.weight"),
        ("clamps", "zero1_plain", "changes the parameter 0.weight"),
        ("clamps", "parameter_server", "changes the parameter 0.weight"),
        ("clamps", "ad_psgd", "changes the parameter 0.weight"),
        ("clamps", "fsdp", "changes the parameter 0.weight"),
        *(("hooks", each, "0.weight has a hook") for each in ("fsdp", "pipedream")),
        ("hooks_afterwards", "fsdp", "0.weight has a hook"),
    ],
)
def test_parameter_writes_that_the_optimizer_would_miss_are_refused(habit, algorithm, message):
    with pytest.raises(UserError, match=message):
        checked(problem_of(Unusual(habit=habit)), f"algorithm={algorithm}")


def test_an_in_place_weight_constraint_trains_like_an_assignment_in_the_plain_loop():
    found = by_twinclock(problem_of(Unusual(habit="copies")), "algorithm=ddp")
    assert_equal(found, by_pytorch(problem_of(Unusual(habit="assigns")), "sgd"))


@pytest.mark.parametrize(("algorithm", "replicas"), [("ddp", 2), ("fsdp_plain", 2), ("pipeline", 1)])
def test_the_algorithms_that_a_refusal_recommends_keep_post_accumulate_grad_hooks(algorithm, replicas):
    problem = problem_of(Unusual(habit="hooks_afterwards"))
    assert_equal(by_twinclock(problem, f"algorithm={algorithm}", replicas=replicas), by_pytorch(problem, "sgd"))


@pytest.mark.slow
def test_a_compiled_model_is_simulated():
    found = by_twinclock(problem_of(Unusual(habit="compiles")), "algorithm=fsdp")
    assert_equal(found, by_pytorch(problem_of(Unusual()), "sgd"))


def test_a_lost_memory_format_is_reported():
    _, notes = checked(problem_of(Unusual(habit="channels_last")), "algorithm=ddp")
    assert any("0.conv.weight loses its memory format" in note for note in notes)


def test_a_recurrent_layer_cannot_move_its_weights_out_of_the_flat_vector(monkeypatch):
    layer, calls = problem_of(Unusual(habit="recurs")).build_model(CPU, 0)[0].lstm, []
    monkeypatch.setattr(nn.RNNBase, "flatten_parameters", lambda self: calls.append(self))
    layer.flatten_parameters()
    assert not calls


def test_sync_batch_norm_is_refused_without_gpus():
    with pytest.raises(UserError, match=r"SyncBatchNorm layer 0\.2 needs real GPUs"):
        checked(problem_of(Architecture(norm="SyncBatchNorm")), "algorithm=ddp")


class WithGenerator(Own):
    def loss(self, model, samples):
        return super().loss(model, samples) * vars(self).setdefault("noise", np.random.default_rng(0)).random()


@pytest.mark.parametrize("kind", [WithGenerator, Own])
def test_a_problem_class_with_its_own_random_generator_gets_a_note(kind):
    _, notes = checked(problem_of(Architecture(augmented=True), kind=kind), "algorithm=ddp")
    assert any("a generator of its own" in note for note in notes) == (kind is WithGenerator)


class WithTeacher(Own):
    def loss(self, model, samples):
        self.build_model(CPU, 99)(self.gather(samples)[0])
        return super().loss(model, samples)


def test_the_buffers_of_a_teacher_are_not_evaluated():
    problems = (problem_of(Architecture(norm="BatchNorm1d"), kind=kind) for kind in (WithTeacher, Own))
    assert_equal(*(by_twinclock(problem, "algorithm=local_sgd") for problem in problems))


def test_muon_leaves_the_embedding_and_the_output_layer_of_the_transformer_to_adamw():
    setup = unchecked("problem=transformer", "algorithm=ddp", "algorithm/optimizer=muon")
    model = setup.problem.build_model(CPU, 0)
    muon = name_embeddings(setup.algorithm, setup.problem).optimizer
    adamw = muon.bind(dict(model.named_parameters()), 0.1).optimizers[1]
    assert {p for p in adamw.param_groups[0]["params"] if p.ndim == 2} == {model[0].weight, model[-1].output.weight}


class Noise:
    def __init__(self):
        self.numpy, self.python, generator = np.random.default_rng(), random.Random(0), torch.Generator()
        self.transforms = [lambda: torch.rand((), generator=generator).item()]

    def __len__(self):
        return 4

    def __getitem__(self, index):
        return [self.numpy.random(), self.python.random(), self.transforms[0](), OF_MODULE.rand()], 0


def test_random_generators_of_a_dataset_follow_the_ranks_random_stream():
    def drawn(batches, rank):
        with RandomStream.of_rank(0, rank).active():
            return torch.cat([batches.read([0])[0][0] for _ in range(2)])

    shared, own = (
        Batches(torch.utils.data.Subset(Noise(), [0]), "dataset", None, [], None, torch.float64) for _ in range(2)
    )
    simulated = torch.stack([drawn(shared, rank) for rank in range(2)])
    assert torch.equal(simulated[1], drawn(own, 1)) and len(simulated.unique()) == simulated.numel()
