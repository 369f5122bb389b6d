"""These tests start processes or take seconds. The file of this name in tests/unit has the others."""

import pytest
import torch
from composed import setup

from harness.errors import UserError
from tests.unit.algorithms.test_gossip import COMPRESSED, SMALL, models


@pytest.mark.slow(except_for=["gossip-true"])
@pytest.mark.parametrize(("algorithm", "overlap"), [("gossip", "true"), ("stochastic_gradient_push", "false")])
def test_ring_models_differ_and_real_and_simulated_runs_agree(algorithm, overlap):
    chosen = [f"algorithm={algorithm}", "algorithm/mixing=ring", f"algorithm.overlap={overlap}", "budget.epochs=1"]
    real, spreads = models(*chosen, "hardware=cpu", "hardware.num_workers=4")
    simulated, same = models(*chosen, "hardware=sim_ethernet", "hardware.num_workers=4")
    torch.testing.assert_close(real, simulated, rtol=1e-12, atol=1e-13)
    spread = spreads[-1]["stat/consensus_distance"]
    assert spread == pytest.approx(same[-1]["stat/consensus_distance"], rel=1e-9) and spread > 1e-6


def test_push_sum_converges_with_a_column_stochastic_matrix():
    star = ["algorithm/mixing=star", "hardware=sim_ethernet", "hardware.num_workers=4", "budget.epochs=20"]
    mean, _ = models("algorithm=stochastic_gradient_push", *star)
    optimum = setup(*SMALL).problem.optimum
    assert (mean[-1] - optimum).norm() < 0.1 * optimum.norm()  # a constant step leaves noise
    with pytest.raises(UserError, match=r"metropolis.*algorithm="):
        setup("algorithm=gossip", *star, "algorithm.mixing.weighting=uniform", *SMALL)


@pytest.mark.slow(except_for=["false"])
@pytest.mark.parametrize("overlap", ["true", "false"])
def test_compressed_push_sum_is_equal_in_real_and_simulated_runs_and_near_uncompressed(overlap):
    there = [*COMPRESSED, f"algorithm.overlap={overlap}", "hardware.num_workers=3"]
    real, spreads = models(*there, "hardware=cpu")
    simulated, _ = models(*there, "hardware=sim_ethernet")
    torch.testing.assert_close(real, simulated, rtol=1e-12, atol=1e-13)
    whole, _ = models(*there, "algorithm/compression=none", "hardware=sim_ethernet")
    optimum = setup(*SMALL).problem.optimum
    assert (real[-1] - whole[-1]).norm() < 0.01 * optimum.norm()  # the mean's gradients are at other models
    assert 0 < spreads[-1]["stat/consensus_distance"] < 0.01 * optimum.norm() ** 2
