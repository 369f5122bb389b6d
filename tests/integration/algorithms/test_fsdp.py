"""These tests start processes or take seconds. The file of this name in tests/unit has the others."""

import pytest
import torch

from tests.unit.algorithms.test_fsdp import GLOBAL_BATCH, PADDED, PARAMETERS, run, taken


@pytest.fixture(scope="module")
def minibatch_sgd():
    return run("sgd", "sim_ethernet", 1)[0]


@pytest.mark.slow(except_for=["cpu"])
@pytest.mark.parametrize("hardware", ["sim_dgx", "cpu"])
def test_mixed_precision_keeps_full_precision_weights(hardware, minibatch_sgd):
    weights, _ = run("fsdp", hardware, 2, "algorithm.param_dtype=bfloat16")
    assert weights.dtype == torch.float64
    # 4 steps along gradients of 8 significant bits
    assert 0 < (weights - minibatch_sgd).abs().max() < 4 * 2**-8 * (minibatch_sgd[-1] - minibatch_sgd[0]).abs().max()


@pytest.mark.parametrize("hardware", ["sim_dgx", "cpu"])
def test_a_worker_keeps_only_its_shard(hardware):
    workers = 2 if hardware == "cpu" else 4
    own = (PARAMETERS if workers == 2 else PADDED) / workers
    samples = GLOBAL_BATCH // workers
    # of each image its pixels, hidden units, class and the logarithms of probabilities; of all the loss and a weight
    activations = samples * (64 + 48 + 1 + 10) + 2
    found = taken("fsdp", workers, hardware=hardware)
    assert found == {"parameter": own, "gradient": own, "optimizer": 2 * own, "activation": activations}
