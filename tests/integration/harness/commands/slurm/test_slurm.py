"""Sweeps and tunings on a private Slurm of two nodes, and the ranks of `submitit_local`."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import pytest
import torch
from commands import ROOT, Python, command, module
from extras import needs
from omegaconf import OmegaConf
from safetensors.torch import load_file
from small_study import CHOICES, write_study

import twinclock
from harness.commands.sweeps import journal
from harness.records.record import Record
from harness.runner.advice.remedies import format_command

pytestmark = [needs("submitit"), pytest.mark.linux("hardware=torchrun")]

SCRIPT = ROOT / "tests/support/slurm-here"
GUIDE = ROOT / "docs/guides/slurm.md"
WAIT_S = 360
SMALL = ["problem=digits_mlp", "problem.hidden_sizes=[8]", "target.loss=2", "budget.epochs=4", "budget.observations=4"]
RUN = [*SMALL, "algorithm=all_reduce", "tracking=files"]
ON_TWO_NODES = ["-m", "hardware=torchrun", "hydra/launcher=submitit_slurm", "hydra.launcher.nodes=2"]
SLOW_AND_SAVING = ["checkpoint.every_epochs=2", "+hardware.stragglers={1:10}"]
HELD = "+hydra.launcher.additional_parameters.hold=true"
SWEEP = Path("runs/sweep")
IN_SWEEP = f"hydra.sweep.dir={SWEEP}"


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(ROOT), prepend=os.pathsep)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with TemporaryDirectory(prefix="slurm-") as folder:  # pytest's own paths are too long for sockets
        started = subprocess.run([SCRIPT, "up", folder], capture_output=True, text=True, check=False)
        if started.returncode:
            pytest.skip(f"needs a Slurm that can start: {started.stderr.strip()}")
        monkeypatch.setenv("PATH", f"{folder}/bin", prepend=os.pathsep)
        yield
        subprocess.run([SCRIPT, "down", folder], check=True)


def on_slurm(test: Callable) -> Callable:
    return pytest.mark.slow(pytest.mark.slurm(pytest.mark.usefixtures("cluster")(test)))


def call(*words: str) -> list[str]:
    return subprocess.check_output(words, text=True).split()


def list_queue() -> list[str]:
    return sorted(call("squeue", "--noheader", "--array", "--format=%i"))


def wait_until(holds: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + WAIT_S
    while not holds():
        assert time.monotonic() < deadline_s
        time.sleep(0.2)


def submit_and_signal(number: int, *arguments: str) -> str:
    """Send a signal to a sweep once it waits, and return what it has printed to stderr."""
    with Python([ROOT / "run.py", *arguments]) as submitter:
        assert any("you may log out" in line for line in submitter.stdout), submitter.stderr.read()
        submitter.send_signal(number)
        return submitter.communicate(timeout=WAIT_S)[1]


def read_job(number: int) -> Record:
    return Record(SWEEP / journal.read(SWEEP)[number].folder)


def assert_weights_of_simulation(record: Record, *settings: str) -> None:
    done = command(*settings, "hardware=sim_ethernet", "hardware.num_workers=2", "baseline=none", "hydra.run.dir=twin")
    assert done.returncode == 0, done.stderr
    # The default tolerance allows for the rounding of float32.
    torch.testing.assert_close(load_file(record.directory / "model.safetensors"), load_file("twin/model.safetensors"))


def test_the_tasks_of_a_local_job_are_the_ranks_of_one_run() -> None:
    launcher = ["hydra/launcher=submitit_local", "hydra.launcher.tasks_per_node=2"]
    run = [*RUN, "budget.epochs=0.25", "target.loss=null"]
    done = command("-m", *run, "hardware=torchrun", "baseline=none", *launcher, IN_SWEEP)
    assert done.returncode == 0, done
    assert len((SWEEP / journal.FILE).read_text().splitlines()) == 1
    assert_weights_of_simulation(read_job(0), *run)


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize(
    ("launcher", "hardware"), [("joblib", "sim_ethernet"), ("joblib", "cpu"), ("submitit_local", "cpu")]
)
def test_a_launchers_jobs_train_and_time_their_baseline_once(launcher: str, hardware: str) -> None:
    swept = ["algorithm=all_reduce,local_sgd", f"hardware={hardware}", "hardware.num_workers=2", IN_SWEEP]
    done = command("-m", *SMALL, *swept, "tracking=files", f"hydra/launcher={launcher}")
    assert done.returncode == 0 and Path("runs/index.jsonl").read_text().count("-sgd(") == 1
    first, second = (read_job(number).summary().get("time/baseline_timings_s") for number in (0, 1))
    assert first == second


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("launcher", ["joblib", "submitit_local"])
def test_a_killed_job_of_a_local_launcher_ends_the_sweep_with_a_sentence(launcher: str) -> None:
    dying = "def dataset():\n    import os\n    os.kill(os.getpid(), 9)\nNet = criterion = dataset"
    write_study(Path(), dying)
    sweep = ["-m", *CHOICES, "algorithm=all_reduce", "hardware=sim_ethernet", "seed=0,1", f"hydra/launcher={launcher}"]
    done = command(*sweep, IN_SWEEP)
    assert done.returncode == 1 and "Traceback" not in done.stderr and f"resume={SWEEP}" in done.stderr, done


@pytest.mark.parametrize(("settings", "nodes"), [([], 2), (["algorithm=sgd", "hardware.num_workers=1"], 1)])
def test_a_suggested_command_asks_for_the_nodes_that_it_needs(settings: list[str], nodes: int) -> None:
    hydra = OmegaConf.create({"launcher": {"tasks_per_node": 1}})
    invocation = SimpleNamespace(config_dirs=[], overrides=RUN, slurm_overrides=ON_TWO_NODES[2:], hydra=hydra)
    setup = SimpleNamespace(invocation=invocation, hardware=SimpleNamespace(joins_world=True), num_servers=0)
    words = format_command(setup, settings).split()
    assert "-m" in words and [word for word in words if ".nodes=" in word] == [f"hydra.launcher.nodes={nodes}"]


@on_slurm
def test_the_guides_study_outlives_its_submitter_and_a_cancelled_job() -> None:
    typed = next(line for line in GUIDE.read_text().splitlines() if line.startswith("twinclock run"))
    submit_and_signal(signal.SIGKILL, *shlex.split(typed.replace("0,1,2", "0,1"))[2:], *SMALL, IN_SWEEP)
    assert len(list_queue()) == 6
    assert "PENDING (Dependency)" in module("harness.commands.show", SWEEP).stdout
    lost = journal.read(SWEEP)[1].job_id
    wait_until(lambda: lost in call("squeue", "--states=running", "--format=%i"))
    call("scancel", lost)
    wait_until(lambda: not list_queue())

    shown = module("harness.commands.show", SWEEP).stdout
    assert "3 of 4 jobs finished, 1 failed" in shown and f"{lost} is lost: CANCELLED" in shown
    assert f"dashboard {SWEEP}" in shown
    first, second = (read_job(number).summary() for number in (0, 2))
    assert first["speedup/baseline_id"] == second["speedup/baseline_id"] and "stat/efficiency_ratio" in first
    baseline = Record(Path("runs/baselines", first["speedup/baseline_id"])).summary()
    assert first["speedup/time_to_target"] == pytest.approx(baseline["target/time_s"] / first["target/time_s"])
    assert [Record(folder).manifest()["tags"][0] for folder in Path("runs/baselines").iterdir()].count("sgd") == 2
    ended = module("harness.commands.dashboard", SWEEP)
    assert ended.returncode == 0 and "ranking of" in ended.stdout and "workspace of 3 runs" in ended.stdout, ended
    assert (SWEEP / "report.html").is_file() and not list_queue()
    table = twinclock.compare(SWEEP, target=2.2).to_dataframe()
    shutil.rmtree("runs/baselines")
    assert table["real_time_to_target_speedup"].notna().all()
    assert twinclock.compare(SWEEP, target=2.2).to_dataframe().equals(table)


@on_slurm
def test_a_resume_queues_nothing_twice_and_ctrl_c_cancels() -> None:
    submit_and_signal(signal.SIGHUP, *ON_TWO_NODES, *RUN, "seed=0,1", HELD, IN_SWEEP)
    queued = list_queue()
    assert len(queued) == 4
    assert "the jobs go on" in submit_and_signal(signal.SIGTERM, "-m", f"resume={SWEEP}", "hydra.launcher.nodes=1")
    assert "hydra.launcher.nodes=1" in (SWEEP / "sweep.json").read_text()
    refused = command("-m", f"resume={SWEEP}", "hydra/launcher=submitit_local", "hydra.launcher.tasks_per_node=2")
    assert refused.returncode == 1 and "still has jobs on Slurm" in refused.stderr
    assert list_queue() == queued
    assert "cancelled 4 jobs" in submit_and_signal(signal.SIGINT, "-m", f"resume={SWEEP}")
    assert not list_queue()


@on_slurm
def test_an_extension_makes_up_for_a_lost_baseline() -> None:
    with Python([ROOT / "run.py", *ON_TWO_NODES, *RUN, IN_SWEEP]) as submitter:
        wait_until(lambda: journal.read(SWEEP / "support"))
        call("scancel", journal.read(SWEEP / "support")[-1].job_id)
        printed, _ = submitter.communicate(timeout=WAIT_S)
    before = read_job(0).summary()
    assert submitter.returncode == 0 and "lack their own baseline" in printed and "speedup/throughput" not in before

    done = command("-m", *RUN, "hardware=torchrun", "seed=0,1", f"resume={SWEEP}", timeout_s=WAIT_S)
    assert done.returncode == 0 and read_job(0).summary()["run/id"] == before["run/id"], done
    for record in map(read_job, (0, 1)):
        assert "speedup/time_to_target" in record.summary() and "speedup/baseline_limit" not in record.summary()
        assert record.manifest()["num_hosts"] == 2


@on_slurm
def test_an_extension_keeps_the_recorded_time_and_printed_commands_keep_the_launcher() -> None:
    sweep = ["-m", *SMALL, "hardware=cpu", "tracking=files", "hydra/launcher=submitit_slurm"]
    sweep.append("hydra.launcher.cpus_per_task=2")
    for more in (["algorithm=all_reduce", IN_SWEEP], ["algorithm=all_reduce,local_sgd", f"resume={SWEEP}"]):
        done = command(*sweep, *more, timeout_s=WAIT_S)
        assert done.returncode == 0, done
    for number in (0, 1):
        summary = read_job(number).summary()
        baseline = Record(Path("runs/baselines", summary["speedup/baseline_id"])).summary()
        assert summary["speedup/time_to_target"] == pytest.approx(baseline["target/time_s"] / summary["target/time_s"])
        assert "hydra/launcher=submitit_slurm hydra.launcher.cpus_per_task=2" in summary["speedup/tune_command"]
        assert re.search("-m .*hardware=sim_here .*hydra/launcher=submitit_slurm", summary["run/twin_command"])


@on_slurm
def test_a_requeued_job_of_two_nodes_ends_with_the_weights_of_its_simulation() -> None:
    run = [*RUN, "budget.epochs=16"]
    with Python([ROOT / "run.py", *ON_TWO_NODES, *run, *SLOW_AND_SAVING, IN_SWEEP]) as submitter:
        wait_until(lambda: [*SWEEP.glob("0-*/checkpoints/*")])
        call("scontrol", "requeue", journal.read(SWEEP)[0].job_id)
        printed = submitter.communicate(timeout=WAIT_S)
    assert submitter.returncode == 0, printed
    assert "resuming from epoch" in (read_job(0).directory / "log.txt").read_text()
    assert "speedup/time_to_target" in read_job(0).summary()
    assert_weights_of_simulation(read_job(0), *run)


@on_slurm
def test_the_printed_resume_keeps_the_hosts_and_another_number_is_a_change() -> None:
    program = [sys.executable, str(ROOT / "run.py")]
    run = [*RUN, "hardware=torchrun", "baseline=none", "budget.epochs=12", *SLOW_AND_SAVING, "hydra.run.dir=one"]
    with subprocess.Popen(["srun", "-N2", "-n2", *program, *run], stderr=subprocess.PIPE, text=True) as first:
        wait_until(lambda: [*Path().glob("one/checkpoints/*")])
        call("scancel", "--signal=USR1", *list_queue())
        assert "srun -n 2 -N 2 " in first.communicate(timeout=WAIT_S)[1]
    assert "the number of hosts was 2, and is 1" in " ".join(call("srun", "-N1", "-n2", *program, "resume=one"))
    assert "hosts" in Record(Path("one")).summary()["run/changes"]


@on_slurm
def test_optuna_goes_on_after_a_lost_job() -> None:
    search = ["hydra/sweeper=optuna", "hydra.sweeper.n_trials=2", "hydra.sweeper.n_jobs=1", "objective=train/loss"]
    search += ["algorithm.learning_rate=interval(0.01,0.1)", "baseline=none"]
    with Python([ROOT / "run.py", *ON_TWO_NODES, *RUN, *search, IN_SWEEP]) as submitter:
        wait_until(lambda: submitter.poll() is not None or journal.read(SWEEP))
        call("scancel", *list_queue())
        printed, errors = submitter.communicate(timeout=WAIT_S)
    assert "1 job finished, 1 failed" in printed and "is lost: CANCELLED" in printed, errors
    assert f"best_value: {read_job(1).summary()['train/loss']}" in (SWEEP / "optimization_results.yaml").read_text()


@on_slurm
def test_twins_wait_for_a_calibration_on_a_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("TWINCLOCK_CALIBRATION", raising=False)
    monkeypatch.setenv("XDG_CACHE_HOME", os.path.abspath("cache"))
    submit_and_signal(signal.SIGKILL, "-m", *RUN, "hardware=sim_here", "hydra/launcher=submitit_slurm", HELD, IN_SWEEP)
    calibration = journal.read(SWEEP / "support")[-1].job_id
    assert f"afterok:{calibration}(unfulfilled)" in call("squeue", "--format=%E")
    assert not (SWEEP / "calibration.yaml").exists()


@on_slurm
def test_a_tuning_keeps_each_real_trial_as_its_job_ends() -> None:
    settings = ["algorithm=hogwild", "problem=logistic_regression", "hardware=cpu", "tracking=files"]
    settings.append("hydra/launcher=submitit_slurm")
    with Python(["-m", "harness.commands.tune", *settings, "hydra.launcher.array_parallelism=1"]) as tuning:
        wait_until(lambda: tuning.poll() is not None or [*Path().glob("runs/tunings/*/trials.jsonl")])
        assert list_queue(), tuning.communicate()
        tuning.send_signal(signal.SIGINT)
        printed, _ = tuning.communicate(timeout=WAIT_S)
    assert tuning.returncode == 130 and "cpus_per_task" in printed
    assert not call("squeue", "--noheader", "--states=pending,running")
    (trials,) = Path().glob("runs/tunings/*/trials.jsonl")
    assert json.loads(trials.read_text().splitlines()[0])["case"]["is_real"]
