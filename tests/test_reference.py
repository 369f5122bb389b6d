"""Every algorithm keeps its stored float64 weights, bytes and virtual time."""

import json

import pytest
from cases import only
from reference_runs import RUNS, STORED, USUAL, compose_run, measure_run


@pytest.mark.ci
@pytest.mark.parametrize("name", only(USUAL, among=RUNS))
def test_run_keeps_its_weights_bytes_and_virtual_time(name):
    stored = json.loads(STORED.read_text())[name]
    found = measure_run(compose_run(name))
    assert found["weights"] == pytest.approx(stored["weights"], abs=1e-9)  # processors round float64 differently
    assert found["sent_bytes"] == stored["sent_bytes"]
    assert found["virtual_s"] == pytest.approx(stored["virtual_s"], rel=0.03)  # an operator more or less is allowed
