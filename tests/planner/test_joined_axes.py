"""One rank stands for all if FSDP's rings span the data and the context axis, while the ring of attention runs."""

import pytest
from predicting import executed

SHARDED = "algorithm=torchtitan", "algorithm.mesh.context=2", "problem.width=4096", "problem.context=8192"


@pytest.mark.slow
@pytest.mark.parametrize("more", [(), ("algorithm.mesh.tensor=2", "hardware.network.devices_per_host=4")])
def test_collapsing_ranks_on_joined_axes_does_not_change_the_prediction(more):
    one, all_ranks = (executed(*SHARDED, *more, f"hardware.collapse={each}")[1] for each in ("auto", "none"))
    assert one.failure is None and one.metrics["predicted/simulated_ranks"] == 1
    assert one.metrics["predicted/step_s"] == pytest.approx(all_ranks.metrics["predicted/step_s"], rel=1e-9)
