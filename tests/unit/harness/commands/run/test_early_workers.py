"""The server of a run's workers starts before the main process imports torch, and only if they are processes."""

import re
import resource
import signal
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from hydra.utils import get_class

from harness.commands.run import early_workers, hydra_main
from harness.commands.run.early_workers import PROBLEMS_WITH_KERNELS, TIMER, may_time_step, start_workers_early
from harness.environment.interrupts import interrupt
from harness.problems.base import Problem
from harness.records import stored_calibration
from harness.settings.composing import composed
from harness.settings.folders import CONF
from harness.settings.invocation import Invocation

TWIN = ["hardware=sim_here", "problem=digits_mlp", "algorithm=all_reduce"]


@pytest.fixture
def events(monkeypatch):
    """Return the list of the calls to the server, for a new run on two cores with the stored calibration."""
    calls = []
    monkeypatch.delenv(stored_calibration.VARIABLE)
    monkeypatch.setattr(early_workers, "count_usable_cores", lambda: 2)
    monkeypatch.setattr(Invocation, "current", lambda: SimpleNamespace(has_own_directory=True, is_job=False))
    monkeypatch.setattr(early_workers, "start_job_server", calls.append)
    monkeypatch.setattr(early_workers, "wait_for_job_server", lambda: calls.append("wait"))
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
    ("hardware", "algorithm"), [("cpu", "all_reduce"), ("numa2", "hogwild"), ("gpus", "ddp"), ("netns4", "gossip")]
)
def test_the_server_of_a_real_run_imports_its_algorithm_and_problem_meanwhile(hardware, algorithm, events):
    with start_workers_early(composed([f"hardware={hardware}", f"algorithm={algorithm}", "problem=mnist1d"])):
        events.append("import")
    assert events == [[f"algorithms.{algorithm}", "harness.problems.built_in.mnist1d"], "import", "wait"]


@pytest.mark.parametrize(
    "other",
    [
        "hardware=sim_cpu",
        "hardware=torchrun",
        "algorithm=hogwild problem=svm",
        "algorithm=hogwild problem=word2vec hardware=cpu",
        "problem=resnet50",
        "measured.step_s=1",
    ],
)
def test_runs_without_worker_processes_start_no_server(other, request):
    config = composed([*TWIN, *other.split()])
    events = request.getfixturevalue("events")
    with start_workers_early(config):
        assert events == []


def test_the_problems_that_are_listed_with_kernels_are_those_that_have_one():
    targets = re.findall(r"^_target_: (\S+)", "".join(map(Path.read_text, CONF.glob("problem/*.yaml"))), re.M)
    with_kernel = {problem.__name__ for problem in map(get_class, targets) if problem.kernel is not Problem.kernel}
    assert with_kernel == set(PROBLEMS_WITH_KERNELS)


def test_the_server_inherits_a_limit_on_open_files_that_fits_its_workers(events, monkeypatch):
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (256, 4096))
    monkeypatch.setattr(resource, "setrlimit", lambda kind, limits: events.append(limits[0]))
    with start_workers_early(composed([*TWIN, "hardware=cpu", "hardware.num_workers=128"])):
        assert events[0] > 1024


def test_a_twin_with_a_named_calibration_starts_no_server(twin, tmp_path):
    with stored_calibration.at(tmp_path / "named.yaml"):
        assert not may_time_step(twin)


def test_an_interrupt_that_an_import_swallows_still_ends_the_run(twin, events, monkeypatch):
    def swallow_interrupt(module):
        with suppress(KeyboardInterrupt):
            interrupt(signal.SIGINT, None)

    monkeypatch.setattr(hydra_main, "import_without_collecting", swallow_interrupt)
    monkeypatch.setattr(hydra_main, "delete_run_folder", lambda: events.append("delete"))
    with pytest.raises(KeyboardInterrupt), hydra_main.beginning(twin):
        events.append("run")
    assert events[1:] == ["delete"]
