"""Pushes in buckets, and rare pulls. The judge of weights is plain PyTorch in float64."""

from dataclasses import dataclass

import pytest
from composed import execution, setup
from own_models import (
    ADAMW,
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

from hardware.simulated.prediction.known_error import Cluster, find_unchecked, known_error
from harness.errors import UserError
from harness.runner.program.making import make_program

SERVER = "algorithm=parameter_server"
ROUNDS = [SERVER, "algorithm.consistency=synchronous"]
SMALL = [SERVER, "problem=digits_mlp", "hardware=sim_ethernet", "tracking=none", "budget.observations=1"]


def run(*overrides):
    done = execution(*SMALL, *overrides)
    assert done.failure is None, done.failure
    return done


@pytest.mark.slow(
    except_for=[
        "adamw-algorithm.push_buckets=20 algorithm/inner=all_reduce algorithm.inner.num_workers=2",
        "muon-algorithm.push_buckets=3 algorithm.num_servers=2",
    ]
)
@pytest.mark.parametrize(
    ("optimizer", "words"),
    [
        ("adamw", "algorithm.push_buckets=3"),
        ("adamw", "algorithm.push_buckets=20 algorithm.num_servers=3 algorithm.accumulate=2"),
        ("adamw", "algorithm.push_buckets=20 algorithm/inner=all_reduce algorithm.inner.num_workers=2"),
        ("muon", "algorithm.push_buckets=3 algorithm.num_servers=2"),
        ("muon", "algorithm.push_buckets=20 algorithm/inner=all_reduce algorithm.inner.num_workers=2"),
        ("adamw", "algorithm.push_buckets=20 algorithm.num_servers=2 hardware=cpu"),
    ],
)
def test_pushes_in_buckets_train_as_pytorch_does(optimizer, words):
    """The model has tied, frozen and unused parameters, and fewer than 20, so that buckets are empty or cut them."""
    problem = problem_of(EVERYTHING)
    assert_equal(by_twinclock(problem, *ROUNDS, *OPTIMIZERS[optimizer], *words.split()), by_pytorch(problem, optimizer))


@pytest.mark.parametrize("norm", ["0.1", "null"])
def test_buckets_are_compressed_and_clipped_as_whole_pushes_are(norm):
    words = *ROUNDS, "algorithm/compression=half", f"algorithm.max_grad_norm={norm}", "algorithm.num_servers=2"
    problem = problem_of(Architecture())
    assert_equal(by_twinclock(problem, *words, "algorithm.push_buckets=8"), by_twinclock(problem, *words))


@pytest.mark.slow
@pytest.mark.parametrize("passes", [1, 4])
def test_a_prediction_hides_most_of_a_push_behind_the_last_backward_pass(passes):
    def predict(buckets, bytes_per_s):
        words = (
            "problem=transformer_8b problem.layers=4 problem.vocabulary=1024 hardware=sim_dgx hardware.num_workers=1 "
            f"algorithm.batch_size={passes} algorithm.accumulate={passes} algorithm.push_buckets={buckets} "
            f"hardware.protocol.host_bytes_per_s={bytes_per_s} hardware.compute.gpu.pageable_bytes_per_s=1e15 "
            "hardware.compute.gpu.pinned_bytes_per_s=1e15"
        )
        return execution(SERVER, "tracking=none", *words.split()).metrics["predicted/step_s"]

    whole_s = predict(1, 5e10)
    push_s = (whole_s - predict(1, 1e15)) / 2  # the other half is the pull
    assert 0.7 * push_s < whole_s - predict(8, 5e10) < 1.1 * push_s  # the last of 8 buckets is exposed


def test_synchronous_servers_answer_buckets_while_others_arrive():
    """On a slow link, 8 buckets go up and down in the time of 9, where a whole push and its answer take that of 16."""
    slow = *ROUNDS, "hardware.num_workers=1", "hardware.network.bandwidth_bytes_per_s=1e4", "budget.steps=2"
    done = run(*slow, "algorithm.push_buckets=8")
    push_s = done.workers[0].sent_bytes / 1e4
    assert push_s < done.run_s < 1.3 * push_s  # 9 / 8, and the protocol's own bytes


@pytest.mark.parametrize(("buckets", "basis"), [(8, "BytePS"), (1, "unknown")])
def test_only_servers_that_answer_buckets_state_the_error_against_byteps(buckets, basis):
    words = "problem=digits_mlp hardware=sim_gpu_ethernet algorithm.servers_on=own_hosts"
    chosen = setup(*ROUNDS, *words.split(), f"algorithm.push_buckets={buckets}")
    unchecked = find_unchecked(make_program(chosen), period=1, has_slow_links=True)
    found = known_error([chosen.hardware.compute], (), 0.0, unchecked, [], "convolutional", Cluster(2, uses_tcp=True))
    assert basis in found["predicted/error_basis"]


@dataclass(frozen=True)
class Reentrant(Own):
    def loss(self, model, samples):
        inputs, labels = self.gather(samples)
        for layer in (model[0], *model):
            inputs = checkpoint(layer, inputs.requires_grad_(), use_reentrant=True)
        return self.objective(inputs, labels)


def test_a_gradient_that_grows_after_its_bucket_has_left_is_refused():
    chosen, _ = checked(problem_of(Architecture(), kind=Reentrant), SERVER, "algorithm.push_buckets=2")
    failure = chosen.machine.execute(make_program(chosen), lambda samples: None).failure
    assert isinstance(failure, UserError) and "algorithm.push_buckets=1" in str(failure)


@pytest.mark.parametrize(
    "words",
    [
        "algorithm.pull_every=3 algorithm.staleness_aware=true",
        "algorithm.pull_every=5 algorithm.push_buckets=3 algorithm.num_servers=2",
        pytest.param("algorithm.pull_every=5 hardware=cpu", marks=pytest.mark.slow),
    ],
)
def test_one_worker_that_pulls_rarely_trains_as_pytorch_does(words):
    """Of five steps, the last ends with the worker's own weights at 3, and with the servers' at 5."""
    problem = problem_of(EVERYTHING)
    assert_equal(by_twinclock(problem, SERVER, *ADAMW, *words.split(), workers=1), by_pytorch(problem, "adamw"))


def test_rare_pulls_save_the_bytes_of_the_server():
    always, rarely = (run("hardware.num_workers=2", "budget.steps=16", f"algorithm.pull_every={n}") for n in (1, 4))
    assert rarely.workers[0].sent_bytes == always.workers[0].sent_bytes
    assert 4 * rarely.workers[2].sent_bytes == always.workers[2].sent_bytes


def test_rare_pulls_keep_the_bound_of_staleness():
    """While the straggler computes its first gradient, the other worker may push s + 1 = 5 times: once 3, not twice."""
    bounded = "algorithm.consistency=bounded_staleness", "algorithm.staleness=4", "algorithm.pull_every=3"
    done = run(*bounded, "hardware.num_workers=2", "hardware.stragglers={0: 1000.0}", "budget.steps=16")
    assert [*done.interleavings[2].sources[:4]] == [1, 1, 1, 0]


@pytest.mark.parametrize(
    ("setting", "other"),
    [
        ("pull_every", "algorithm.consistency=synchronous"),
        ("pull_every", "algorithm.consistency=bounded_staleness"),
        ("pull_every", "algorithm/inner=all_reduce"),
        ("push_buckets", "algorithm/inner=fsdp"),
        ("push_buckets", "algorithm.max_grad_norm=1"),
    ],
)
def test_exchanges_that_cannot_work_are_refused(setting, other):
    with pytest.raises(UserError, match=rf"algorithm\.{setting} must be .*got 6"):
        setup(*SMALL, f"algorithm.{setting}=6", other)
