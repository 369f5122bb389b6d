"""The server of a twin's workers starts before the main process imports torch, and only for such a twin."""

from types import SimpleNamespace

import pytest

from harness.commands import job_server
from harness.commands.run import early_workers
from harness.commands.run.early_workers import TIMER, may_time_step, start_workers_early
from harness.records import stored_calibration
from harness.settings.composing import composed
from harness.settings.invocation import Invocation

TWIN = ["hardware=sim_here", "problem=digits_mlp", "algorithm=all_reduce"]


@pytest.fixture
def events(monkeypatch):
    """Return the list of the calls to the server, for a new run on two cores with the stored calibration."""
    calls = []
    monkeypatch.delenv(stored_calibration.VARIABLE)
    monkeypatch.setattr(early_workers, "count_usable_cores", lambda: 2)
    monkeypatch.setattr(Invocation, "current", lambda: SimpleNamespace(has_own_directory=True))
    monkeypatch.setattr(job_server, "start_job_server", calls.append)
    monkeypatch.setattr(job_server, "wait_for_job_server", lambda: calls.append("wait"))
    return calls


@pytest.fixture(scope="module")
def twin():
    return composed(TWIN)


def test_the_server_imports_meanwhile_and_is_quiet_before_anything_is_measured(twin, events):
    with start_workers_early(twin):
        events.append("import")
    assert events == [[TIMER, "harness.problems.built_in.mlp"], "import", "wait"]


def test_an_interrupt_does_not_wait_for_the_server(twin, events):
    with pytest.raises(KeyboardInterrupt), start_workers_early(twin):
        raise KeyboardInterrupt
    assert "wait" not in events


@pytest.mark.parametrize(
    "other", ["hardware=cpu", "hardware=sim_cpu", "algorithm=hogwild", "problem=resnet50", "measured.step_s=1"]
)
def test_runs_that_time_no_step_in_processes_start_no_server(other, monkeypatch):
    config = composed([*TWIN, other])
    monkeypatch.delenv(stored_calibration.VARIABLE)
    assert not may_time_step(config)


def test_a_twin_with_a_named_calibration_starts_no_server(twin, tmp_path):
    with stored_calibration.at(tmp_path / "named.yaml"):
        assert not may_time_step(twin)
