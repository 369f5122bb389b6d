"""`algorithm.overlap_gradients` hides the all-reduce behind the backward pass, and changes no weight."""

import pytest
from composed import execution
from own_models import (
    EVERYTHING,
    OPTIMIZERS,
    Architecture,
    Own,
    assert_equal,
    by_pytorch,
    by_twinclock,
    checked,
    problem_of,
)
from torch.utils.checkpoint import checkpoint

from algorithms.parts.split_models import overlapped_sum

REPLICAS = "algorithm=parallel_3d", "algorithm.mesh={data: 2, tensor: 1, pipeline: 1}", "algorithm.shard_data=false"
OVERLAPPING = *REPLICAS, "algorithm.overlap_gradients=true", *OPTIMIZERS["adamw"]


class Reentrant(Own):
    def loss(self, model, samples):
        hidden, labels = self.rows_of(samples)
        for layer in model:
            hidden = checkpoint(layer, hidden.requires_grad_(), use_reentrant=True)
        return self.objective(hidden, labels)


@pytest.mark.slow(except_for=["late-1", "early-3"])
@pytest.mark.parametrize("micro_batches", [1, 3])
@pytest.mark.parametrize("architecture", [EVERYTHING, Architecture(tied=True, expert=True)], ids=["late", "early"])
def test_buckets_give_the_weights_of_a_plain_loop(monkeypatch, architecture, micro_batches):
    monkeypatch.setattr(overlapped_sum, "BUCKET_BYTES", 100)
    problem = problem_of(architecture)
    found = by_twinclock(problem, *OVERLAPPING, f"algorithm.micro_batches={micro_batches}")
    assert_equal(found, by_pytorch(problem, "adamw"))


def test_a_weight_that_gets_two_gradients_in_a_pass_is_summed_after_it():
    problem = problem_of(Architecture(tied=True), kind=Reentrant)
    assert any("overlap_gradients=true has no effect" in note for note in checked(problem, *OVERLAPPING)[1])
    assert_equal(by_twinclock(problem, *OVERLAPPING), by_pytorch(problem, "adamw"))


@pytest.mark.slow
def test_the_backward_pass_hides_a_part_of_the_all_reduce_with_and_without_replay():
    words = "algorithm=nanotron algorithm.distributed_optimizer=false problem=transformer_8b problem.layers=2"
    words += " problem.vocabulary=1024 hardware=sim_dgx hardware.num_workers=16 algorithm.mesh.tensor=2"
    words += " algorithm.mesh.pipeline=1 algorithm.batch_size=4 algorithm.micro_batches=4"
    changes = "algorithm.overlap_gradients=false", "hardware.replay_equal_work=true", "hardware.replay_equal_work=false"
    exposed_s, replayed_s, run_s = (execution(*words.split(), each).metrics["predicted/step_s"] for each in changes)
    assert replayed_s == pytest.approx(run_s, rel=1e-9)
    assert run_s < 0.99 * exposed_s
