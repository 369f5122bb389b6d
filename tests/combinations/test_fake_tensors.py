"""In each family, a step takes the same virtual time with fake tensors as with values."""

import pytest
from composed import execution

MODEL = ["problem=digits_mlp", "problem.hidden_sizes=[256,256,256]", "algorithm.batch_size=64", "target.loss=null"]
# Computing and communication take similar times, so that any difference in their overlap shows.
HARDWARE = ["hardware=sim_dgx", "hardware/compute=v100", "hardware.compute.flops_per_s.float32=1e9"]
HARDWARE += ["hardware.num_workers=2", "hardware.network.devices_per_host=1"]
HARDWARE += ["hardware.network.bandwidth_bytes_per_s=1.5e7"]
FAMILIES = ["all_reduce", "ddp algorithm.bucket_bytes=200000", "gossip", "local_sgd algorithm.period=4"]
FAMILIES += ["parameter_server algorithm.consistency=synchronous", "fsdp", "pipeline"]


@pytest.mark.ci
@pytest.mark.parametrize("algorithm", FAMILIES, ids=lambda words: words.split()[0])
def test_a_predicted_step_takes_as_long_as_a_step_with_values(algorithm):
    chosen = [*f"algorithm={algorithm}".split(), *MODEL, *HARDWARE, "budget.observations=1"]
    short_s, long_s = (execution(*chosen, f"budget.steps={steps}").run_s for steps in (4, 8))
    predicted_s = execution(*chosen, "+problem.fake=true").metrics["predicted/step_s"]
    assert predicted_s == pytest.approx((long_s - short_s) / 4, rel=0.03)
