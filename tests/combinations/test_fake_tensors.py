"""For every algorithm that is predicted, a step takes the same virtual time with fake tensors as with values."""

import pytest
from composed import CONF, execution, unchecked

MODEL = ["problem=digits_mlp", "problem.hidden_sizes=[256,256,256]", "algorithm.batch_size=64", "target.loss=null"]
# Computing and communication take similar times, so that any difference in their overlap shows.
HARDWARE = ["hardware=sim_dgx", "hardware/compute=v100", "hardware.compute.flops_per_s.float32=1e9"]
HARDWARE += ["hardware.num_workers=2", "hardware.network.devices_per_host=1"]
HARDWARE += ["hardware.network.bandwidth_bytes_per_s=1.5e7", "+hardware.compute.flops_per_s.bfloat16=1e10"]
ALGORITHMS = sorted(path.stem for path in (CONF / "algorithm").glob("*.yaml"))
FAMILIES = ["all_reduce", "ddp", "gossip", "local_sgd", "parameter_server", "fsdp", "pipeline"]
# An algorithm that has such a setting gets several buckets, or periods and rounds that divide the measured steps.
SHORTER = {"bucket_bytes": 200000, "period": 4, "local_epochs": 1, "participation": 0.08}


@pytest.mark.slow(except_for=["gossip", "local_sgd"])
@pytest.mark.parametrize("name", ALGORITHMS)
def test_a_predicted_step_takes_as_long_as_a_step_with_values(name):
    algorithm = unchecked(f"algorithm={name}").algorithm
    if not algorithm.supports_fake_tensors:
        pytest.skip("needs an algorithm that is predicted")
    chosen = [f"algorithm={name}", *MODEL, *HARDWARE, "budget.observations=1"]
    chosen += [f"algorithm.{key}={value}" for key, value in SHORTER.items() if getattr(algorithm, key, None)]
    # Without a server or a collective, workers end up to a step apart, which must be little of the whole.
    counts = (8, 16) if algorithm.synchronous or algorithm.servers() else (8, 88)
    short, long = (execution(*chosen, f"budget.steps={steps}") for steps in counts)
    assert long.failure is None, long.failure
    predicted = execution(*chosen, "+problem.fake=true").metrics
    steps = (long.observations[-1].samples - short.observations[-1].samples) / predicted["predicted/step_samples"]
    assert predicted["predicted/step_s"] == pytest.approx((long.run_s - short.run_s) / steps, rel=0.03)
