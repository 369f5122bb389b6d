"""Every algorithm keeps its stored float64 weights, bytes and virtual time, and a copy of its file has the same."""

import json
from functools import cache

import pytest
from copies import provide_copy_file  # noqa: F401 - the fixture copy_file
from reference_runs import RUNS, STORED, USUAL, compose_run, measure_run


@cache
def train_original(name):
    """Return the setup of a reference run and its figures."""
    original = compose_run(name)
    return original, measure_run(original)


@pytest.mark.slow(except_for=[*USUAL])
@pytest.mark.parametrize("name", RUNS)
def test_run_keeps_its_weights_bytes_and_virtual_time(name):
    stored = json.loads(STORED.read_text())[name]
    _, found = train_original(name)
    assert found["weights"] == pytest.approx(stored["weights"], abs=1e-9)  # processors round float64 differently
    assert found["sent_bytes"] == stored["sent_bytes"]
    assert found["virtual_s"] == pytest.approx(stored["virtual_s"], rel=0.03)  # an operator more or less is allowed


@pytest.mark.slow(except_for=[*USUAL])
@pytest.mark.parametrize("name", RUNS)
def test_copy_has_the_same_weights_bytes_and_virtual_time(name, copy_file):
    original, figures = train_original(name)
    copy = compose_run(name, copy_file(original.algorithm))
    assert not copy.algorithm.is_built_in
    assert copy.preflight == original.preflight
    assert copy.algorithm.observes_together == original.algorithm.observes_together
    assert measure_run(copy) == figures
