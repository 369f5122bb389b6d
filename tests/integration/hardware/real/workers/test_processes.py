"""Workers as processes: what they compute, how they end, and that nothing stays."""

import multiprocessing.util
import os
import signal
import subprocess
import sys
import tempfile
from contextlib import suppress
from functools import cache
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest
import torch
from commands import Python, python
from leftovers import SHARED, shared_by
from naming import lacks
from patience import PATIENCE_S, wait_for

from hardware.base import Execution
from hardware.real.workers.fork_server import FOLDER_VARIABLE
from harness.commands.run import following
from harness.environment.processes import has_ended
from harness.environment.system import allowed_cpus
from harness.errors import Diverged, UserError, WorkerFailed
from tests.support.toys import (
    Averaging,
    Counts,
    Endless,
    Everything,
    HelperRaises,
    KillsRankOne,
    LateRankOne,
    Lost,
    RaisesInRankOne,
    ReportsCPUs,
    ReportsGPUs,
    Silent,
    SlowToCompile,
    Wild,
    WildHelped,
    WildLingering,
    WildOdd,
    Wrapped,
    machine,
    no_progress,
    program,
)


def run(algorithm=Averaging, num_workers=2, settings=None, **options):
    return machine(num_workers, **settings or {}).execute(program(algorithm, **options), no_progress)


@cache
def run_once(algorithm: type, num_workers: int) -> Execution:
    """Return an execution that several tests read."""
    return run(algorithm, num_workers)


def test_workers_on_cpus_see_no_gpu_and_the_main_process_keeps_its_own(monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0")
    assert run(ReportsGPUs, 1).metrics["toy/gpus"] == "none"
    assert os.environ["CUDA_VISIBLE_DEVICES"] == "0"


@pytest.mark.parametrize(("backend", "visible"), [("gloo", ""), ("nccl", "0")])
def test_further_ranks_of_torchrun_see_gpus_only_if_they_train_on_them(backend, visible, monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0")
    monkeypatch.setattr(following, "follow", lambda *_: os.environ["CUDA_VISIBLE_DEVICES"])
    assert following.following(SimpleNamespace(rank=1), ["hardware=torchrun", f"hardware.backend={backend}"]) == visible


def test_two_workers_take_the_steps_of_one_with_twice_the_batch():
    one = run(num_workers=1, batch_size=8).observations
    two = run(num_workers=2, batch_size=4).observations
    assert [seen.samples for seen in two] == [64, 128, 192, 256]
    for mine, reference in zip(two, one, strict=True):
        assert mine.updates == reference.updates
        # float64: two means of four are summed instead of one of eight
        torch.testing.assert_close(mine.parameters, reference.parameters, rtol=1e-12, atol=0)


def test_worker_reports_account_for_the_time_of_the_run():
    execution = run_once(Averaging, 2)
    assert execution.facts["workers"] == "processes"
    for worker in execution.workers:
        assert worker.sent_bytes == 32 * 8  # 32 steps, one float64
        assert worker.peak_bytes > 2**20
        assert min(worker.compute_s, worker.comm_s, worker.idle_s) >= 0
        assert worker.compute_s + worker.comm_s + worker.idle_s <= worker.finish_s * (1 + 1e-9)


def test_a_slow_start_does_not_trip_the_timeout():
    assert run(SlowToCompile, settings={"timeout_s": 2.0}).failure is None


def test_waiting_for_a_late_worker_counts_as_idle_time():
    early, late = run(LateRankOne, budget=64).workers
    assert early.idle_s > 8 * 0.02 / 2  # 8 steps of at least 20 ms each, of which it may come late to some
    assert late.idle_s < early.idle_s


@pytest.mark.parametrize("num_workers", [2, 3])
def test_every_collective_gives_the_right_values(num_workers):
    execution = run_once(Everything, num_workers)
    total = num_workers * (num_workers + 1) / 2  # of 1 .. P
    root = 2 * total + 2 + 2 * total  # all-reduce, broadcast of rank 0's, reduce
    expected = root + 2 * total + 2 * total + total + 2 * num_workers  # ring: rank 0 hears the last rank
    assert execution.failure is None
    assert execution.observations[-1].parameters.item() == expected


def test_the_bytes_of_every_collective_are_counted():
    bytes_of_two = 8  # float32
    root, other = (worker.sent_bytes for worker in run_once(Everything, 2).workers)
    common = bytes_of_two * (
        1 + 1 + 2 + 1 + 1
    )  # all-reduce, all-gather, reduce-scatter of 4, all-to-all of 2, a message
    assert (root, other) == (common + bytes_of_two, common + bytes_of_two)  # the root broadcasts, the other reduces


def test_unmodified_ddp_is_metered():
    execution = run(Wrapped)
    plain = run_once(Averaging, 2).observations[-1].parameters
    torch.testing.assert_close(execution.observations[-1].parameters, plain, rtol=1e-12, atol=0)
    assert all(worker.sent_bytes >= 32 * 8 and worker.comm_s > 0 for worker in execution.workers)


def test_every_worker_is_pinned(monkeypatch):
    monkeypatch.setattr("harness.environment.busy_cpus.cpu_quota", lambda: None)
    two = machine(2)
    execution = two.execute(program(ReportsCPUs), no_progress)
    cpus_of_worker = [seat.cpus for seat in two.topology.seats(2)]
    masks = [sum(1 << cpu for cpu in cpus) for cpus in cpus_of_worker]
    assert execution.observations[-1].parameters.tolist() == masks
    assert execution.facts["pinning"] == [list(cpus) for cpus in cpus_of_worker]


def test_a_run_with_more_workers_than_cores_is_tagged_as_oversubscribed():
    workers = len(allowed_cpus()) + 1
    execution = run(num_workers=workers)
    assert execution.failure is None and execution.tags == ["oversubscribed"]


def test_a_run_on_virtual_sockets_gets_a_tag():
    execution = run(settings={"num_nodes": len(allowed_cpus()) * 100})
    assert "virtual-sockets" in execution.tags and execution.facts["virtual_sockets"] is True


def test_worker_processes_train_one_model_in_shared_memory():
    execution = run(Wild, native=False, settings={"memory_policy": "interleave"})
    assert execution.observations[-1].updates == 256
    assert 20 < execution.observations[-1].parameters.item() < 45  # the mean is 31.5
    assert execution.facts["placement"]["model"] == {"policy": "interleave", "pages_by_node": {"0": 1}}


def test_workers_that_disagree_about_shared_tensors_get_an_error():
    failure = run(WildOdd, problem=Counts, native=False).failure
    assert isinstance(failure, UserError) and "worker 1 shares 'model 1'" in str(failure)


def test_background_activities_run():
    assert run(WildHelped, problem=Counts, native=False).observations[-1].parameters.tolist() == [1.0, 1.0]


def test_a_worker_finishes_before_its_background_activities():
    execution = run(WildLingering, num_workers=1, problem=Counts, native=False)
    assert execution.workers[0].finish_s < execution.metrics["toy/background_end_s_max"]


def test_an_error_of_a_background_activity_ends_the_run_even_while_all_workers_wait():
    failure = run(HelperRaises).failure  # told at the end only, a worker's timeout would come first
    assert str(failure) == "a background activity of worker 1 raised ZeroDivisionError: by design"
    assert "in fail" in failure.details


def test_a_killed_worker_ends_the_run_and_snapshots_are_kept():
    execution = run(KillsRankOne, milestones=[8, 16, 256])
    assert isinstance(execution.failure, WorkerFailed)
    assert lacks(execution.failure, "worker 1 (pid ", "SIGKILL") == []
    assert [seen.samples for seen in execution.observations] == [8, 16]


def test_an_exception_ends_the_run_and_carries_its_traceback():
    failure = run(RaisesInRankOne).failure
    assert isinstance(failure, WorkerFailed)
    assert lacks(failure, "worker 1", "ZeroDivisionError: by design") == []
    assert "in interfere" in failure.details


def test_a_problem_that_cannot_be_loaded_is_a_failure():
    failure = run(problem=Lost).failure
    assert isinstance(failure, WorkerFailed)
    assert lacks(failure, "worker ", "FileNotFoundError: no such numbers") == []


def test_divergence_is_reported_as_diverged():
    execution = run(learning_rate=1e30, budget=2560)
    assert isinstance(execution.failure, Diverged)
    assert not torch.isfinite(execution.observations[-1].parameters).all()


def test_a_collective_that_hangs_ends_after_the_timeout():
    failure = run(Silent, settings={"timeout_s": 1.0}).failure
    assert isinstance(failure, WorkerFailed)
    assert lacks(failure, "worker 0", "hardware.timeout_s=1 s", "toys.py:", "worker 1") == [] and failure.details == ""


def test_progress_is_reported():
    seen = []
    machine(2).execute(program(), seen.append)
    assert seen == sorted(seen) and seen[-1] == 256


def test_an_interrupt_ends_the_workers_and_is_returned_as_the_failure(tmp_path, monkeypatch):
    monkeypatch.setenv("TOY_PIDS", str(tmp_path / "pids"))

    def interrupt(samples):
        os.kill(os.getpid(), signal.SIGINT)

    execution = machine(2).execute(program(Endless), interrupt)
    assert isinstance(execution.failure, KeyboardInterrupt)


@pytest.mark.slow
def test_workers_inherit_their_parents_import_path(tmp_path):
    (tmp_path / "folder").mkdir()
    (tmp_path / "folder" / "sibling.py").write_text("from tests.support.toys import Mean\n")
    script = tmp_path / "folder" / "script.py"
    script.write_text(SCRIPT)
    command = [sys.executable, str(script)]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    done = subprocess.run(command, env=environment, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE_S)
    assert (done.stdout.split(), done.stderr) == (["256"], "")


@pytest.fixture
def temporary():
    """An empty folder with a short path: sockets in it have paths of 108 bytes at most."""
    with tempfile.TemporaryDirectory() as folder:
        yield Path(folder)


def test_a_path_too_long_for_a_socket_is_reported_in_one_sentence(tmp_path):
    folder = tmp_path / ("long" * 25)
    folder.mkdir()
    done = python("-c", UNGUARDED, TMPDIR=str(folder))
    if hasattr(multiprocessing.util, "_get_base_temp_dir"):  # a newer Python takes /tmp instead
        assert done.stdout == "None\n", done.stderr
    else:
        assert f"TMPDIR={folder} " in done.stderr and "shorter" in done.stderr.splitlines()[-1]


@pytest.mark.parametrize(
    ("sibling", "sentence"),
    [
        ("", "ended with exit code 1 in mid-run: see what it printed"),
        (f"import os\nassert {FOLDER_VARIABLE!r} not in os.environ", "the process that starts workers has ended"),
    ],
)
@pytest.mark.linux("a fork server that imports torch")
def test_a_script_that_cannot_be_imported_again_fails_with_a_hint(tmp_path, temporary, sibling, sentence):
    (tmp_path / "sibling.py").write_text(f"{sibling}\ndef nothing(): pass\n")
    as_library = "from hardware.real.workers import fork_server\nfork_server.LIBRARIES += ('sibling',)"
    (tmp_path / "script.py").write_text(f"{as_library}\nfrom sibling import nothing\n{UNGUARDED}")
    done = python(tmp_path / "script.py", TMPDIR=str(temporary))
    assert sentence in done.stdout
    assert "Error" in done.stderr
    wait_for(lambda: not list(temporary.iterdir()))


UNGUARDED = """
from tests.support.toys import machine, no_progress, program
print(machine(2).execute(program(), no_progress).failure)
"""

SCRIPT = """
from sibling import Mean
from tests.support.toys import machine, no_progress, program

class Own(Mean):
    pass

if __name__ == "__main__":
    print(machine(2).execute(program(problem=Own), no_progress).observations[-1].samples)
"""

PARENT = """
from tests.support.toys import Endless, machine, no_progress, program
raise machine(2).execute(program(Endless), no_progress).failure
"""


@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGTERM, signal.SIGINT])
def test_a_terminated_parent_leaves_no_workers(tmp_path, temporary, how):
    pids = tmp_path / "pids"
    environment = {**os.environ, "TOY_PIDS": str(pids), "TMPDIR": str(temporary)}
    with Python(["-c", PARENT], env=environment, leads="session") as parent:
        wait_for(lambda: pids.exists() and len(pids.read_text().split()) == 2)
        leaders = [parent.pid, *map(int, pids.read_text().split())]  # workers on crowded cores begin sessions
        shared = shared_by(
            [pid for leader in leaders for pid in session(leader)], {f"{SHARED}{name}" for name in os.listdir(SHARED)}
        )
        parent.send_signal(how)
        parent.wait(PATIENCE_S)
    assert parent.returncode == {signal.SIGKILL: -9, signal.SIGTERM: -2, signal.SIGINT: -2}[how]
    wait_for(lambda: not any(map(session, leaders)))
    assert shared == set()  # what has no name cannot stay
    assert list(temporary.iterdir()) == []


def session(leader):
    """Processes of a session, helpers of multiprocessing included."""
    members = []
    for pid in psutil.pids():
        with suppress(OSError):  # gone meanwhile
            if os.getsid(pid) == leader and not has_ended(pid):
                members.append(str(pid))
    return members
