"""Real runs with `algorithm.fused` that cannot compile, or did not so far, run eagerly and say so."""

import json
from dataclasses import fields

import torch
from commands import command
from composed import unchecked
from own_models import Architecture, Own, assert_equal, by_twinclock, checked, problem_of
from torch import nn

from harness.problems.built_in.llama import Llama

FUSED = "algorithm=parallel_3d", "algorithm.fused=true", "algorithm.micro_batches=1", "hardware=cpu"


class GradientPenalty(Own):
    def loss(self, model, samples):
        inputs, labels = self.rows_of(samples)
        outputs = model(inputs.requires_grad_())
        (slopes,) = torch.autograd.grad(outputs.sum(), inputs, create_graph=True)
        return self.objective(outputs, labels) + slopes.square().mean()


class Branching(nn.Sequential):
    def forward(self, tokens):
        return super().forward(tokens if tokens.is_meta or tokens.any() else tokens + 1)


class WithoutBlocks(Llama):
    def build_model(self, device, seed):
        return Branching(nn.Embedding(self.vocabulary, 4), nn.Linear(4, self.vocabulary)).to(device)


def find_note(problem):
    (note,) = [each for each in checked(problem, *FUSED, workers=1)[1] if "compile" in each]
    return note


def test_a_loss_with_a_gradient_penalty_trains_eagerly():
    problem = problem_of(Architecture(), kind=GradientPenalty)
    assert "computes derivatives" in find_note(problem)
    assert "computes derivatives" not in find_note(problem_of(Architecture()))
    assert_equal(by_twinclock(problem, *FUSED, workers=1), by_twinclock(problem, "algorithm=all_reduce", workers=1))


def test_a_model_without_blocks_and_with_a_chunked_loss_is_said_to_stay_eager():
    words = "fake=false dtype=float32 vocabulary=8 context=4 layers=1 width=64 hidden=8 loss_chunk_tokens=2"
    llama = unchecked("problem=transformer_8b", *(f"problem.{each}" for each in words.split())).problem
    problem = WithoutBlocks(**{each.name: getattr(llama, each.name) for each in fields(llama)})
    assert "chunked loss" in find_note(problem)
    assert "chunked loss" not in find_note(llama)


def test_a_run_of_a_version_that_compiled_nothing_resumes_as_it_ran(tmp_path):
    kept_off = "fused", "all_reduce_gradients", "overlap_gradients"
    words = "algorithm=nanotron problem=digits_mlp hardware=cpu hardware.num_workers=1 baseline=none tracking=files"
    done = command(*words.split(), "algorithm.fused=false", "budget.steps=2", "checkpoint.keep=1", runs_dir=tmp_path)
    assert done.returncode == 0, done.stderr
    (path,) = {each.resolve() for each in tmp_path.rglob("manifest.json")}
    old = json.loads(path.read_text())
    old["arguments"].remove("algorithm.fused=false")
    old["versions"]["twinclock"] = "0.4.0"
    del old["config"]["measured"]
    for key in kept_off:
        del old["config"]["algorithm"][key]
    old["config"]["algorithm"]["fused"] = "partial"
    path.write_text(json.dumps(old))
    for steps in (4, 6):
        done = command(f"resume={path.parent}", f"budget.steps={steps}")
        assert done.returncode == 0, done.stderr
        new = json.loads(path.read_text())
        assert [new["config"]["algorithm"][key] for key in kept_off] == [False] * 3
        assert (new["name"], new["pair_id"]) == (old["name"], old["pair_id"])
