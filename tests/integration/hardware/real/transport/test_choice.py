"""`hardware.transport` chooses shared memory only where that is safe, and records say what a run has used."""

import json
import time

import composed
import pytest
from commands import command, module

from hardware.real.timing.cpu_time import read_cpu_time
from hardware.real.transport import doorbells, progress
from hardware.real.transport.choice import find_default_transport
from hardware.real.transport.operation import Operation
from harness.errors import UserError

RUN = ("algorithm=all_reduce", "hardware=cpu", "hardware.num_workers=2", "problem=digits_mlp")


def test_arm_keeps_gloo_and_refuses_shared_memory(monkeypatch):
    by_default = composed.unchecked(*RUN).hardware
    by_name = composed.unchecked(*RUN, "hardware.transport=shared_memory").hardware
    monkeypatch.setattr("platform.machine", lambda: "aarch64")
    assert by_default.transport_in_effect == "gloo"
    with pytest.raises(UserError, match=r"hardware.transport must be auto or gloo.*shared_memory"):
        by_name.check_there()


@pytest.mark.linux("the launcher")
def test_a_script_cannot_ask_for_shared_memory(tmp_path):
    (tmp_path / "script.py").touch()
    arguments = ["--hardware", "cpu", "hardware.transport=shared_memory", "script.py"]
    done = module("harness.commands.launch", *arguments, cwd=tmp_path)
    assert done.returncode and "hardware.transport must be" in done.stderr and "gloo" in done.stderr


@pytest.mark.linux("futexes")
@pytest.mark.skipif(find_default_transport() == "gloo", reason="needs Linux on x86-64")
def test_spinning_is_not_counted_as_work(monkeypatch):
    def compute():
        end_s = time.thread_time() + 0.05
        while time.thread_time() < end_s:
            pass
        operation.finish()

    operation = Operation()
    monkeypatch.setattr(progress.ProgressEngine, "_start_thread", lambda self: None)
    monkeypatch.setattr(progress, "yield_core", compute)
    monkeypatch.setattr(progress, "SPIN_S", 100.0)
    monkeypatch.setattr("hardware.real.timing.cpu_time._spun.seconds", 0.0)
    progress.ProgressEngine(progress.create_segment(1), 0, 1, has_own_core=lambda: True).wait(operation, 100.0)
    assert read_cpu_time() <= time.thread_time() - 0.05


@pytest.mark.linux("futexes")
@pytest.mark.skipif(find_default_transport() == "gloo", reason="needs Linux on x86-64")
def test_a_ring_reaches_the_progress_thread_after_a_wait_has_given_up(monkeypatch):
    monkeypatch.setattr(progress.ProgressEngine, "_start_thread", lambda self: None)
    rank = progress.ProgressEngine(progress.create_segment(1), 0, 1, has_own_core=lambda: False)
    endless = progress.CollectiveOperation(0, iter([lambda: [0]]), 100.0)
    with rank.lock:
        rank.start_locked(endless)
    rank.wait(endless, 0.005)
    rank.bells.ring(0)
    assert rank.bells.own[doorbells.CALLED]


def test_a_record_names_its_transport_and_an_older_run_resumes_over_gloo(tmp_path):
    short = ("budget.steps=4", "checkpoint.keep=1", "baseline=none", "tracking=files")
    done = command(*RUN, *short, runs_dir=tmp_path)
    assert done.returncode == 0, done.stderr
    (path,) = {each.resolve() for each in tmp_path.rglob("manifest.json")}
    manifest = json.loads(path.read_text())
    assert manifest["facts"]["transport"] == find_default_transport()
    del manifest["config"]["hardware"]["transport"]
    path.write_text(json.dumps(manifest))
    done = command(f"resume={path.parent}", "budget.steps=8")
    assert done.returncode == 0, done.stderr
    assert json.loads(path.read_text())["facts"]["transport"] == "gloo"
