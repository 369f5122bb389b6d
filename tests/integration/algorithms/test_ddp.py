"""These tests start processes or take seconds. The file of this name in tests/unit has the others."""

import pytest

from tests.unit.algorithms.test_ddp import BUCKETS, FACTORS, PARAMETERS, SMALL, STEPS, order, run


@pytest.fixture(scope="module")
def sequential():
    return run("sim_ethernet", 1, "algorithm=sgd")[0]


@pytest.mark.parametrize("hardware", ["sim_ethernet", "cpu"])
def test_the_float16_hook_reduces_the_bytes_sent(sequential, hardware):
    weights, sent, _ = run(hardware, 2, "algorithm=ddp", SMALL, "algorithm/compression=half")
    assert sent == [STEPS * PARAMETERS * 2 + order(BUCKETS), STEPS * PARAMETERS * 2]
    assert 0 < (weights - sequential).abs().max() < 1e-3  # steps of up to 0.1, rounded to 11 bits


@pytest.mark.parametrize("hardware", ["sim_ethernet", "cpu"])
def test_power_sgd_matches_torchs_hook(sequential, hardware):
    weights, sent, _ = run(hardware, 2, "algorithm=ddp", "algorithm/compression=power_sgd")
    expected = 2 * PARAMETERS * 8 + (STEPS - 2) * FACTORS  # it begins with the third step
    assert sent == [expected + order(1), expected]
    assert 0 < (weights - sequential).norm() < 0.1 * sequential.norm()
