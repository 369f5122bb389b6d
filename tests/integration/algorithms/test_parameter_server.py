"""These tests start processes or take seconds. The file of this name in tests/unit has the others."""

from dataclasses import replace

import pytest
import torch
from composed import setup

from harness.core.contract.interleaving import read, write
from harness.runner.program.making import make_program
from tests.unit.algorithms.test_parameter_server import MLP, SERVER, run


@pytest.mark.slow(except_for=["asynchronous"])
@pytest.mark.parametrize("consistency", ["asynchronous", "bounded_staleness", "backup_workers"])
def test_a_real_run_is_replayed_in_virtual_time(consistency, tmp_path):
    chosen = [f"algorithm.consistency={consistency}", "algorithm.num_servers=2", "hardware.num_workers=2"]
    real = run(*chosen, "hardware=cpu")
    write(tmp_path / "interleaving.json", real.interleavings)
    simulated = setup(*MLP, *SERVER, *chosen, "hardware=sim_ethernet")
    program = replace(make_program(simulated), replay=read(tmp_path / "interleaving.json"))
    repeated = simulated.machine.execute(program, lambda samples: None)
    assert repeated.failure is None
    for mine, theirs in zip(repeated.observations, real.observations, strict=True):
        assert (mine.samples, mine.updates) == (theirs.samples, theirs.updates)
        torch.testing.assert_close(mine.parameters, theirs.parameters, rtol=1e-12, atol=1e-13)
    assert [each.sources for each in repeated.interleavings] == [each.sources for each in real.interleavings]
