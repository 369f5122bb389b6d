"""The commands of a first day, as a user types them."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from commands import ROOT, command, python
from patience import PATIENCE_S

QUICK = ["experiment=smallest", "problem.samples=1000", "problem.features=10"]
BUGGY_YAML = """# Fails on rank 1.
_target_: buggy.Buggy
learning_rate: 0.1
batch_size: 4
"""
BUGGY = """
from dataclasses import dataclass
from algorithms.base import Algorithm

@dataclass(frozen=True)
class Buggy(Algorithm):
    synchronous = False

    def train(self, worker, problem):
        if worker.rank == 1:
            raise KeyError("oops")
"""


def records(runs, pattern="**/summary.json"):
    return [json.loads(path.read_text()) for path in sorted(runs.glob(pattern))]


@pytest.mark.slow
def test_a_run_prints_its_summary_and_leaves_its_record(tmp_path):
    outcome = command(*QUICK, "algorithm=hogwild", "hardware=cpu", runs_dir=tmp_path)
    assert outcome.returncode == 0, outcome.stderr
    for word in ("target", "hardware", "speedup", "details", "files"):
        assert word in outcome.stdout
    (summary,) = [
        s for s in records(tmp_path) if s["run/name"].startswith("real-hogwild") and "speedup/throughput" in s
    ]
    assert summary["run/status"] == "finished"


@pytest.mark.slow
def test_the_second_run_finds_its_baselines(tmp_path):
    arguments = [*QUICK, "algorithm=hogwild", "hardware=sim_numa2"]
    for _ in range(2):
        assert command(*arguments, runs_dir=tmp_path).returncode == 0
    baselines = records(tmp_path, "baselines/*/summary.json")
    assert sorted(b["run/name"] for b in baselines) == ["sim-hogwild-numa2-w1-s0", "sim-sgd-numa2-w1-s0"]
    runs = [s for s in records(tmp_path) if "speedup/baseline_id" in s]
    assert len(runs) == 2 and len({s["speedup/baseline_id"] for s in runs}) == 1


@pytest.fixture(scope="module")
def sequential_run(tmp_path_factory):
    """Return a `runs_dir` and the id of the simulated sequential run in it."""
    runs = tmp_path_factory.mktemp("sequential")
    assert command(*QUICK, "algorithm=sgd", "hardware=sim_numa2", runs_dir=runs).returncode == 0
    (summary,) = records(runs)
    return runs, summary["run/id"]


def test_a_run_compares_with_the_baseline_it_is_given(sequential_run):
    runs, run_id = sequential_run
    given = command(*QUICK, "algorithm=hogwild", "hardware=sim_numa2", f"baseline={run_id}", runs_dir=runs)
    assert given.returncode == 0, given.stderr
    (hogwild,) = [s for s in records(runs) if s["run/name"] == "sim-hogwild-numa2-w4-s0"]
    assert hogwild["speedup/baseline_id"] == run_id


def test_a_failing_job_of_a_multirun_is_recorded_and_the_others_go_on(tmp_path):
    swept = ["-m", "algorithm=hogwild,sgd,all_reduce", "hydra.sweeper.n_jobs=1"]
    small = ["hardware=sim_ethernet", "hardware.num_workers=2", "budget.steps=2", "baseline=none"]
    outcome = command(*QUICK, *swept, *small, runs_dir=tmp_path)
    assert outcome.returncode != 0
    assert "2 jobs finished, 1 failed" in outcome.stdout
    assert [s["run/status"] for s in records(tmp_path, "sweeps/*/*/summary.json")] == ["failed", "finished", "finished"]


def test_a_baseline_of_another_problem_is_refused(sequential_run):
    runs, run_id = sequential_run
    given = ["algorithm=hogwild", f"baseline={run_id}", "seed=1"]
    other_seed = command(*QUICK, *given, "hardware=sim_numa2", runs_dir=runs)
    assert "baseline" in other_seed.stderr and "data and seed" in other_seed.stderr
    other_clock = command(*QUICK, *given, "hardware=cpu", runs_dir=runs)
    assert "baseline=auto" in other_clock.stderr and "'simulated'" in other_clock.stderr


def test_exceeding_the_file_size_limit_fails_the_run_with_one_sentence(tmp_path):
    limit = "resource.setrlimit(resource.RLIMIT_FSIZE, (8192, 8192)); sys.argv = sys.argv[1:]"
    limit += "; sys.dont_write_bytecode = True"  # Python would leave cut .pyc files, which break later imports
    start = f"sys.path.insert(0, {str(ROOT)!r}); runpy.run_path(sys.argv[0], run_name='__main__')"
    many = [*QUICK, "budget.observations=100", "baseline=none", f"runs_dir={tmp_path}"]
    run = ["-c", f"import resource, runpy, sys; {limit}; {start}", str(ROOT / "run.py"), *many]
    done = python(*run, PYTHONDONTWRITEBYTECODE="1")
    (summary,) = records(tmp_path)
    (history,) = tmp_path.rglob("history.jsonl")
    said = summary["run/error"]
    assert all(part in said for part in (str(history), "File too large", "ulimit -f", "runs_dir"))
    assert (done.returncode, done.stderr, summary["run/status"]) == (1, f"error: {said}\n", "failed")
    assert len(history.read_text().splitlines()) > 1 and history.read_text().endswith("\n")


def test_a_file_size_limit_too_small_for_the_config_is_reported_in_one_sentence(tmp_path):
    limit = "resource.setrlimit(resource.RLIMIT_FSIZE, (1024, 1024)); sys.argv = sys.argv[1:]"
    start = f"import resource, runpy, sys; {limit}; sys.path.insert(0, {str(ROOT)!r})"
    code = f"{start}; runpy.run_path(sys.argv[0], run_name='__main__')"
    run = ["-c", code, str(ROOT / "run.py"), *QUICK, f"runs_dir={tmp_path}"]
    done = python(*run)
    (line,) = done.stderr.splitlines()
    assert done.returncode == 1 and all(part in line for part in ("error: ", "File too large", "ulimit -f", "runs_dir"))


def test_virtual_sockets_are_noted_tagged_and_refused_when_strict(tmp_path):
    if len(list(Path("/sys/devices/system/node").glob("node[0-9]*"))) > 1:
        pytest.skip("needs a machine with 1 NUMA node")
    arguments = [*QUICK, "algorithm=hogwild", "hardware=numa2", "baseline=none"]
    outcome = command(*arguments, runs_dir=tmp_path)
    assert "virtual sockets" in outcome.stdout
    (summary,) = records(tmp_path)
    (manifest,) = records(tmp_path, "**/manifest.json")
    assert "virtual-sockets" in summary["run/tags"] and "virtual-sockets" in manifest["tags"]
    strict = command(*arguments, "hardware.strict=true", runs_dir=tmp_path)
    assert strict.returncode != 0 and "virtual sockets: hardware.strict=true refuses this" in strict.stderr


@pytest.mark.slow(except_for=["cpu"])
@pytest.mark.parametrize("hardware", ["cpu", "sim_ethernet"])
def test_a_users_bug_is_shown_and_recorded(hardware, tmp_path):
    (tmp_path / "algorithm").mkdir()
    (tmp_path / "algorithm" / "buggy.yaml").write_text(BUGGY_YAML)
    (tmp_path / "buggy.py").write_text(BUGGY)
    own = ["--config-dir", str(tmp_path), "algorithm=buggy", "baseline=none"]
    runs = tmp_path / hardware
    outcome = command(*own, *QUICK, f"hardware={hardware}", runs_dir=runs)
    assert outcome.returncode == 1
    assert "KeyError: 'oops'" in outcome.stderr and "buggy.py" in outcome.stderr
    (summary,) = records(runs)
    assert summary["run/status"] == "failed" and "oops" in summary["run/error"]


def test_a_run_with_sixty_four_simulated_ranks_finishes(tmp_path):
    outcome = command(
        *QUICK,
        "algorithm=all_reduce",
        "hardware=sim_ethernet",
        "hardware.num_workers=64",
        "budget.steps=1",
        "baseline=none",
        runs_dir=tmp_path,
    )
    assert outcome.returncode == 0, outcome.stderr
    (summary,) = records(tmp_path)
    assert summary["run/num_workers"] == 64 and summary["perf/comm_frac"] > 0


def test_a_dead_rank_is_reported_in_one_sentence(tmp_path):
    cluster = ["algorithm=all_reduce", "hardware=sim_ethernet", "hardware.num_workers=3", "hardware.deaths={1: 0.001}"]
    outcome = command(*QUICK, *cluster, "baseline=none", runs_dir=tmp_path)
    assert outcome.returncode == 1
    (line,) = outcome.stderr.splitlines()
    assert line.startswith("error: rank ") and " failed: rank 1 died at 0.001 s; it lost the connection at 0.00" in line
    (summary,) = records(tmp_path)
    assert summary["run/status"] == "failed" and summary["run/error"] in line
    assert list(tmp_path.rglob("timeline.pt.trace.json.gz"))


def test_tracking_none_leaves_no_record(tmp_path):
    outcome = command(*QUICK, "algorithm=hogwild", "hardware=sim_numa2", "tracking=none", runs_dir=tmp_path)
    assert outcome.returncode == 0 and "speedup" in outcome.stdout
    assert not records(tmp_path) and not (tmp_path / "index.jsonl").exists()


def test_the_output_labels_simulated_time_as_virtual(tmp_path):
    outcome = command(*QUICK, "algorithm=sgd", "hardware=sim_numa2", "tracking=none", runs_dir=tmp_path)
    (target,) = [line for line in outcome.stdout.splitlines() if line.strip().startswith("hardware")]
    assert "virtual" in target


def test_help_into_a_closed_pipe_is_no_error():
    piped = f"{sys.executable} run.py --help | head -1"
    done = subprocess.run(piped, shell=True, cwd=ROOT, capture_output=True, text=True, check=True, timeout=PATIENCE_S)
    assert done.stdout.startswith("twinclock: ") and done.stderr == ""
