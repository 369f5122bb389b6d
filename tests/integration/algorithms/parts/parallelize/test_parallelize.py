"""Every algorithm that splits a model gets the techniques of `parallelize`, and trains as plain PyTorch does."""

from dataclasses import dataclass, replace

import pytest
from own_models import OPTIMIZERS, assert_equal, by_pytorch, by_twinclock, checked, executed
from split_models import CHECKPOINTING, PLAN, SHARD, SPLITS, Block, Split, hard_chain, made, mesh, with_dropout
from torch import nn
from torch.distributed.fsdp import FSDPModule

from algorithms.parallel_3d import Parallel3D
from algorithms.parts.parallelize.parallelize import parallelize
from harness.core.declarations.memory_use import MemoryUse
from harness.errors import UserError
from harness.rules import given_settings
from harness.runner.program.making import make_program

HSDP = (SHARD, "algorithm.shard_size=2")
PREFETCH = "algorithm.prefetch=1"
SELECTIVE = "algorithm.checkpointing=selective"
ZERO_BUBBLE = ("algorithm/pipeline_schedule=zero_bubble", "algorithm.pipeline_schedule.stages=1")
LAYOUTS = {
    "checkpointed_stages": (SPLITS["one_f_one_b"], CHECKPOINTING),
    "checkpointed_zero_bubble": (SPLITS["zero_bubble_v"], SELECTIVE),
    "checkpointed_tensors": (SPLITS["tensor_parallel"], CHECKPOINTING),
    "selective_tensors": (SPLITS["tensor_parallel"], SELECTIVE),
    "hsdp_tensors": (mesh(4, 2, 1), *HSDP, PREFETCH, CHECKPOINTING),
    "hsdp_stages": (mesh(4, 1, 2), *HSDP, PREFETCH, "algorithm.accumulate=2"),
    "hsdp_without_shards": (mesh(2, 1, 1), SHARD, "algorithm.shard_size=1"),
    "hsdp_real": (mesh(4, 1, 1), *HSDP, PREFETCH, "hardware=cpu"),
    "prefetched_zero_bubble": (mesh(2, 1, 2), SHARD, PREFETCH, *ZERO_BUBBLE),
}
INNER = Split(("algorithm=diloco", "algorithm/inner=parallel_3d", "algorithm.inner.num_workers=2"), 4, 4)


def short_chain():
    return nn.Sequential(Block(), nn.Linear(4, 4))


@pytest.mark.slow(except_for=["checkpointed_stages"])
@pytest.mark.parametrize("layout", LAYOUTS)
def test_combined_techniques_match_plain_pytorch(layout):
    split, *settings = LAYOUTS[layout]
    problem = made(hard_chain, PLAN)
    found = split(by_twinclock, problem, *settings, *OPTIMIZERS["groups"], "algorithm.max_grad_norm=0.3")
    assert_equal(found, by_pytorch(problem, "groups", max_grad_norm=0.3))


@pytest.mark.parametrize("name", ["one_f_one_b", "tensor_parallel"])
def test_checkpointing_computes_again_with_the_same_dropout_masks(name):
    problem = made(with_dropout, PLAN)
    plain, (expected,) = SPLITS[name](executed, problem)
    checkpointed, (found,) = SPLITS[name](executed, problem, CHECKPOINTING)
    assert checkpointed.run_s > plain.run_s  # these are virtual times
    assert_equal(found.state_dict(), expected.state_dict())


def test_a_mesh_with_hsdp_sends_and_prefetches_as_fsdp_does(monkeypatch):
    prefetched = []
    monkeypatch.setattr(FSDPModule, "set_modules_to_forward_prefetch", lambda _, blocks: prefetched.extend(blocks))
    problem = made(short_chain)
    found, _ = mesh(4, 1, 1)(executed, problem, *HSDP, PREFETCH, "algorithm.micro_batches=1")
    assert len(prefetched) >= 4  # the first block of each worker prefetches the second
    expected, _ = executed(problem, "algorithm=fsdp", "algorithm.shard_size=2", workers=4)
    assert [each.sent_bytes for each in found.workers] == [each.sent_bytes for each in expected.workers]


@pytest.mark.parametrize(
    ("setting", "message"),
    [("shard_size=3", "must divide algorithm.mesh.data=4"), ("mesh.expert=2", "must be 0 with algorithm.mesh.expert")],
)
def test_groups_of_hsdp_that_do_not_fit_the_mesh_are_refused(setting, message):
    with pytest.raises(UserError, match=f"algorithm.shard_size {message}"):
        mesh(4, 1, 1)(checked, made(short_chain), *HSDP, f"algorithm.{setting}")


def test_settings_of_fsdp_are_noted_in_a_mesh_without_it():
    _, notes = mesh(4, 1, 1)(checked, made(short_chain), "algorithm.shard_size=2", PREFETCH)
    assert sum("has no effect: algorithm.shard_data is false" in note for note in notes) == 2


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("mesh.tensor=3", "algorithm.inner.mesh must .*set algorithm.inner.num_workers=3"),
        ("mesh.context=2", "algorithm.inner.mesh.context needs .*set algorithm.inner.mesh.context=1"),
        pytest.param("mesh.expert=2", "set algorithm.inner.mesh.expert=1", marks=pytest.mark.slow),
        pytest.param(
            "mesh.tensor=2 sequence_parallel=true",
            "algorithm.inner.sequence_parallel=true needs",
            marks=pytest.mark.slow,
        ),
        ("micro_batches=9", "set algorithm.inner.micro_batches=3, or algorithm.batch_size=9"),
        ("float8=true float8_skip=[head]", "algorithm.inner.float8_skip must"),
        ("checkpointing=some", "algorithm.inner.checkpointing must"),
        ("balance=measured", "algorithm.inner.balance must"),
    ],
)
def test_an_inner_step_names_its_own_settings_in_refusals(settings, message):
    with pytest.raises(UserError, match=message):
        INNER(checked, made(short_chain, PLAN), *(f"algorithm.inner.{each}" for each in settings.split()))


def test_an_inner_step_names_its_own_settings_in_advice_on_memory():
    setup, _ = INNER(checked, made(short_chain, PLAN))
    savings = setup.algorithm.suggest_savings(setup.problem, 4, MemoryUse(peak_bytes=9, kept_bytes=5, limit_bytes=6))
    assert {"algorithm.inner.checkpointing=true", "algorithm.inner.shard_data=true"} <= {each.typed for each in savings}


def test_the_identity_of_an_inner_step_keeps_its_settings():
    identity = given_settings(INNER(checked, made(short_chain))[0].algorithm.inner)
    assert "shard_frozen" in identity
    assert "shard_size" not in identity


@dataclass(frozen=True)
class ChangesGradient(Parallel3D):
    def train(self, worker, problem):
        replica = parallelize(self, problem, worker, self.describe_split(worker.num_workers))
        for batch in replica.batches():
            replica.backward(batch)
            replica.gradient()[0].sign_()
            replica.step()


def test_a_step_that_would_ignore_a_changed_gradient_is_refused():
    setup, _ = mesh(2, 1, 1)(checked, made(short_chain))
    setup = replace(setup, algorithm=ChangesGradient(**vars(setup.algorithm)))
    failure = setup.machine.execute(make_program(setup), lambda samples: None).failure
    assert "replica.step() cannot follow replica.gradient()" in str(failure)
