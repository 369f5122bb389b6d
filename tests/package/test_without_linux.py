"""Twinclock under the imitation of macOS in tests/support/without_linux, and its refusal of Windows."""

import json
import os
import signal
import subprocess
import sys

import psutil
import pytest
from commands import ROOT, WITHOUT_LINUX
from composed import setup
from patience import PATIENCE_S, started, wait_for

from harness.commands.launch.command import main as launch
from harness.environment.processes import has_ended
from harness.environment.system import OFF_LINUX
from harness.errors import UserError

pytestmark = pytest.mark.linux("the imitation of macOS")
SHORT = ("budget.epochs=1", "budget.observations=2", "tracking=files")
SMALL = ("problem.synthetic_samples=2000", *SHORT)
SAMPLE = (  # of `make test`: each needs a fallback, or Linux
    "tests/unit/hardware/test_memory_file.py",
    "tests/unit/hardware/real/timing/test_breakdown.py",
    "tests/unit/hardware/real/backend/test_gloo_threads.py",
    "tests/integration/hardware/real/control/test_locks.py",
    "tests/unit/harness/environment/test_limits.py",
)


def imitating(**more):
    """Return the environment in which every Python process imitates macOS."""
    kept = {key: value for key, value in os.environ.items() if not key.startswith("PYTEST")}
    return kept | {"PYTHONPATH": str(WITHOUT_LINUX), "COLUMNS": "200"} | more


def run_as_on_macos(*arguments):
    """Return the output of `python *arguments`, which must succeed."""
    command = [sys.executable, *arguments]
    done = subprocess.run(command, cwd=ROOT, env=imitating(), capture_output=True, text=True, timeout=PATIENCE_S)
    assert done.returncode == 0 and "Traceback" not in done.stderr, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.mark.slow
def test_the_run_of_make_run_trains_unpinned_on_one_node_with_a_note(tmp_path):
    words = (ROOT / "Makefile").read_text().partition("ARGS ?= ")[2].splitlines()[0].split()
    words += ["problem.samples=500", *SHORT]
    said = run_as_on_macos("run.py", *words, f"runs_dir={tmp_path}", f"hydra.run.dir={tmp_path}/run")
    assert OFF_LINUX in said and "virtual sockets" not in said
    manifest = json.loads((tmp_path / "run/manifest.json").read_text())
    assert manifest["host"]["cpu"] == "Imitated Mac" and "numa_nodes" not in manifest["host"]
    assert '"pinning": null' in json.dumps(manifest)
    assert json.loads((tmp_path / "run/summary.json").read_text())["speedup/throughput"] > 0


@pytest.mark.slow
def test_all_tests_of_make_test_are_collected():
    said = run_as_on_macos("-m", "pytest", "--collect-only", "-q", "-pno:cacheprovider", "tests/unit", "tests/families")
    assert "tests/families/test_families.py::" in said


@pytest.mark.slow
def test_a_sample_of_make_test_passes_or_skips_with_a_reason(tmp_path):
    said = run_as_on_macos("-m", "pytest", "-qrs", "-pno:cacheprovider", f"--basetemp={tmp_path}", *SAMPLE)
    assert " passed" in said and "needs Linux for its scheduling policies" in said


@pytest.mark.slow
def test_a_simulated_sweep_runs_and_is_compared(tmp_path):
    sweep = ["algorithm=hogwild,local_sgd,parameter_server", "hardware=sim_numa2", "hardware.num_workers=2"]
    run = ["run.py", "-m", *sweep, *SMALL, f"runs_dir={tmp_path}"]
    for arguments in (run, ["-m", "harness.commands.compare", tmp_path]):
        assert "parameter_server" in run_as_on_macos(*arguments)


@pytest.mark.slow
def test_workers_and_their_loaders_train_and_end_with_a_killed_run(tmp_path_factory):
    runs, temporary = tmp_path_factory.mktemp("runs"), tmp_path_factory.mktemp("t")
    words = "algorithm=all_reduce hardware=cpu hardware.num_workers=2 problem=digits_mlp loader.num_workers=1"
    endless = "budget.epochs=100000 budget.observations=100000 baseline=none tracking=files"
    command = [
        sys.executable,
        "run.py",
        *words.split(),
        *endless.split(),
        f"hydra.run.dir={runs}/run",
        f"runs_dir={runs}",
    ]
    with started(command, cwd=ROOT, env=imitating(TMPDIR=str(temporary))) as run:
        history = runs / "run/history.jsonl"
        wait_for(lambda: run.poll() is not None or (history.exists() and history.read_text().count("\n") > 2))
        assert run.poll() is None
        family = psutil.Process(run.pid).children(recursive=True)
        assert len(family) >= 5  # the fork server, two workers and two loaders
        run.send_signal(signal.SIGKILL)
    wait_for(lambda: all(has_ended(each.pid) for each in family))
    assert not list(temporary.rglob("rendezvous-*"))


@pytest.mark.parametrize("words", ["hardware=netns4", "hardware=cpu hardware.simd=avx2"])
def test_hardware_that_needs_linux_says_so(monkeypatch, words):
    monkeypatch.delattr(os, "sched_getaffinity")
    with pytest.raises(UserError, match=rf"{words.split()[-1]} needs Linux: use .*hardware"):
        setup("algorithm=all_reduce", *words.split())


def test_the_launcher_says_that_it_needs_linux(monkeypatch, capsys):
    monkeypatch.delattr(os, "sched_getaffinity")
    assert launch(["--hardware", "sim_dgx", __file__]) == 1
    assert "the launcher needs Linux" in capsys.readouterr().err


ENTRIES = {
    "run.py": ["run.py", "algorithm=hogwild"],
    "command": ["-c", "from twinclock_imports.own_process import main; main()", "tune"],
    "module": ["-m", "harness.commands.compare"],
    "lecture": ["-m", "experiments.lectures"],
    "library": ["-c", "import twinclock; twinclock.run()"],
    "subclass": ["-c", "from algorithms.base import Algorithm"],
}


@pytest.mark.parametrize("entry", ENTRIES)
def test_windows_gets_one_sentence_that_names_wsl(entry, tmp_path):
    lacks = "import signal, sys; del signal.SIGUSR1, signal.SIGKILL; sys.modules.update(fcntl=None, resource=None)"
    (tmp_path / "sitecustomize.py").write_text(lacks)
    environment = os.environ | {"PYTHONPATH": str(tmp_path)}
    done = subprocess.run([sys.executable, *ENTRIES[entry]], cwd=ROOT, env=environment, capture_output=True, text=True)
    (sentence,) = done.stderr.splitlines()
    assert done.returncode == 1 and sentence.startswith("error: ") and "WSL" in sentence
