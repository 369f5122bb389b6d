"""The file with the earlier times of steps stays small, and never ends a run."""

import pytest

from harness.records import step_history, stored_calibration
from harness.records.step_history import add_step_times, read_step_times


@pytest.fixture(autouse=True)
def _calibration(tmp_path):
    with stored_calibration.at(tmp_path / "machine.yaml"):
        yield


def test_only_the_latest_times_of_the_latest_steps_are_kept(monkeypatch):
    monkeypatch.setattr(step_history, "KEPT_STEPS", 2)
    add_step_times({"used": 1.0, "unused": 9.0})
    for step_s in (2.0, 3.0, 4.0):
        add_step_times({"used": step_s})
    add_step_times({"new": 5.0})
    assert read_step_times() == {"used": [2.0, 3.0, 4.0], "new": [5.0]}


@pytest.mark.parametrize("text", ['{"step": [0.', "[]", '{"step": 1}', '{"step": ["fast"]}'])
def test_a_damaged_file_is_replaced(text, tmp_path):
    (tmp_path / "machine.steps.json").write_text(text)
    add_step_times({"step": 1.0})
    assert read_step_times() == {"step": [1.0]}
