"""Simulated runs tell the error of the nearest case that was measured on this machine, or that there is none."""

import pytest

from harness.records import accuracy, stored_calibration
from harness.records.accuracy import TwinCase


@pytest.fixture
def measured(tmp_path, monkeypatch):
    monkeypatch.setenv(stored_calibration.VARIABLE, str(tmp_path / "here.yaml"))
    cases = [("ddp", "digits_mlp", 2, 0.1), ("ddp", "cnn", 2, -0.2), ("ddp", "cnn", 8, 0.3)]
    accuracy.keep([TwinCase(*case) for case in cases])


@pytest.mark.parametrize(
    ("run", "error", "case"),
    [
        (("ddp", "digits_mlp", 2), "+10%", "this case"),
        (("ddp", "digits_mlp", 4), "+10%", "digits_mlp, 2 workers"),
        (("ddp", "cnn", 6), "+30%", "cnn, 8 workers"),
        (("ddp", "transformer", 1), "+10%", "digits_mlp, 2 workers"),
    ],
)
def test_the_nearest_case_is_named_with_its_error(measured, run, error, case):
    said = accuracy.sentence("sim_here", *run)
    assert error in said and case in said


@pytest.mark.parametrize(("hardware", "algorithm"), [("sim_here", "gossip"), ("sim_ethernet", "ddp")])
def test_an_unmeasured_case_has_no_sentence(measured, hardware, algorithm):
    assert accuracy.sentence(hardware, algorithm, "cnn", 2) == ""


def test_a_machine_without_measurements_has_no_sentence(tmp_path, monkeypatch):
    monkeypatch.setenv(stored_calibration.VARIABLE, str(tmp_path / "here.yaml"))
    assert accuracy.sentence("sim_here", "ddp", "cnn", 2) == ""
