"""Workers on simulated GPUs share a model in the memory of their host."""

import pytest
import torch
from composed import checked, execution, setup

from harness.errors import UserError

SMALL = "problem=least_squares problem.samples=8 problem.features=4 problem.dtype=float64 budget.epochs=2 tracking=none"


def run(words):
    done = execution(*f"{SMALL} hardware=sim_dgx hardware.num_workers=1 algorithm.batch_size=4 {words}".split())
    assert done.failure is None
    return done


def weights(words):
    return run(words).observations[-1].parameters


@pytest.mark.parametrize(
    "words", ["svrg", "sgld", "hogwild algorithm.sharing=replica_per_worker algorithm.merge_every=4"]
)
def test_one_gpu_computes_what_one_cpu_does(words):
    torch.testing.assert_close(weights(f"algorithm={words}"), weights(f"algorithm={words} hardware=sim_cpu"))


@pytest.mark.parametrize("sharing", ["shared", "replica_per_node"])
def test_two_gpu_updates_from_the_same_weights_equal_one_step_over_both_batches(sharing):
    """Two such updates are one step over both batches with twice the learning rate."""
    two = f"algorithm=hogwild algorithm.sharing={sharing} hardware.num_workers=2"
    hogwild = weights(f"{two} algorithm.learning_rate=0.01 budget.epochs=1")
    torch.testing.assert_close(
        hogwild, weights("algorithm=sgd algorithm.batch_size=8 algorithm.learning_rate=0.02 budget.epochs=1")
    )


def test_a_gpu_step_is_charged_two_copies_and_the_update_of_the_shared_model():
    """The model has 32 bytes, and there are 4 steps."""
    slow = "hardware.compute.gpu.pageable_bytes_per_s=32 hardware.compute.gpu.host_memory_bytes_per_s=3.2"
    assert run(f"algorithm=hogwild {slow}").workers[0].comm_s == pytest.approx(4 * (2 * 1 + 3 * 10))


def test_batch_size_one_on_gpus_uses_autograd_with_a_note():
    single_samples = ["algorithm=hogwild", "algorithm.batch_size=1"]
    chosen, notes = checked(*SMALL.split(), *single_samples, "hardware=sim_dgx", "hardware.num_workers=8")
    assert chosen.problem.kernel is None and any("slow on GPUs" in note for note in notes)


@pytest.mark.parametrize(
    ("words", "sentence"),
    [
        ("algorithm=hogwild hardware.num_workers=24", "across hosts: set hardware.num_workers=8"),
        ("algorithm=hogwild hardware.num_workers=2 algorithm.sharing=hot_replica", "needs a native kernel.*on CPUs"),
        ("algorithm=coordinate_descent", "only for CPUs.*algorithm=svrg.*hardware=sim_cpu"),
        ("algorithm=dual_coordinate_descent hardware=gpus", "only for CPUs.*algorithm=svrg.*hardware=cpu"),
    ],
)
def test_settings_that_gpus_do_not_support_are_refused(words, sentence):
    with pytest.raises(UserError, match=sentence):
        setup(*f"{SMALL} hardware=sim_dgx {words}".split())
