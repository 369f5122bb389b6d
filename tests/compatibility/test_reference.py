"""Every algorithm keeps its stored float64 weights, bytes and virtual time."""

import json

import pytest
from reference_runs import RUNS, STORED, compose_run, measure_run


@pytest.mark.slow(
    except_for=[
        "ad_psgd",
        "all_reduce",
        "async_diloco",
        "choco_sgd",
        "coordinate_descent",
        "ddp",
        "diloco",
        "dual_coordinate_descent",
        "elastic_averaging",
        "ensemble",
        "fedbuff",
        "federated",
        "fsdp",
        "fsdp_plain",
        "gossip",
        "hogwild",
        "hyperparameter_search",
        "local_sgd",
        "model_parallel",
        "parallel_3d",
        "parameter_server",
        "pipedream",
        "pipeline",
        "sgd",
        "sgld",
        "stochastic_gradient_push",
        "streaming_diloco",
        "svrg",
        "tensor_parallel",
        "zero1",
        "zero1_plain",
    ]
)
@pytest.mark.parametrize("name", RUNS)
def test_run_keeps_its_weights_bytes_and_virtual_time(name):
    stored = json.loads(STORED.read_text())[name]
    found = measure_run(compose_run(name))
    assert found["weights"] == pytest.approx(stored["weights"], abs=1e-9)  # processors round float64 differently
    assert found["sent_bytes"] == stored["sent_bytes"]
    assert found["virtual_s"] == pytest.approx(stored["virtual_s"], rel=0.03)  # an operator more or less is allowed
