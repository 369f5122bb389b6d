"""Sweeps: their jobs, how these are checked and logged, and how an interrupted sweep resumes."""

import json
import math
import os
import re
import shlex
import subprocess

import pytest
from commands import command
from omegaconf import OmegaConf
from pages import page

from harness.commands.run import hydra_main
from harness.commands.run.resume import continued
from harness.commands.sweeps import journal, resume
from harness.commands.sweeps.fitting import fit_settings
from harness.commands.sweeps.journal import EndedJob
from harness.commands.sweeps.log import redirect_output
from harness.commands.sweeps.objective import read_objective
from harness.commands.sweeps.plan import combinations
from harness.commands.tune.cases import rows_of
from harness.errors import UserError
from harness.runner.build import build_setup
from harness.settings.arguments import without_settings_of_swept
from harness.settings.composing import composed, quoted
from harness.settings.invocation import restored
from harness.settings.varied import folder_name, for_name, parsed, varying

QUICK = ["experiment=smallest", "problem.samples=200", "problem.features=5", "baseline=none"]
SIMULATED = [*QUICK, "hardware=sim_ethernet"]
ONCE = """
import os
import signal
from dataclasses import dataclass
from pathlib import Path

from algorithms.base import Algorithm


@dataclass(frozen=True)
class Once(Algorithm):
    synchronous = False
    marker: str

    def train(self, worker, problem):
        model = problem.build_model(worker.device, worker.seed)
        print("hello from", worker.rank)
        for batch in worker.batches(problem, self.batch_size):
            worker.observe(model, samples=len(batch))
            if worker.rank == 0 and worker.seed == 1 and not Path(self.marker).exists():
                Path(self.marker).touch()
                os.kill(os.getpid(), signal.SIGINT)
                while True:
                    worker.clock.now()
"""


@pytest.fixture
def once(tmp_path):
    """Arguments that choose an algorithm that interrupts the run with seed 1, once."""
    (tmp_path / "once.py").write_text(ONCE)
    (tmp_path / "algorithm").mkdir()
    settings = f"_target_: once.Once\nlearning_rate: 0.1\nbatch_size: 10\nmarker: {tmp_path}/marker\n"
    (tmp_path / "algorithm/once.yaml").write_text(settings)
    return ["--config-dir", str(tmp_path), "algorithm=once"]


def sweep(runs):
    (found,) = (runs / "sweeps").iterdir()
    return found


def records(runs, name="summary"):
    """The summary, or manifest, of each job of the one sweep there is, by the number of the job."""
    found = sorted(sweep(runs).glob(f"*/{name}.json"))
    return {int(path.parent.name.partition("-")[0]): json.loads(path.read_text()) for path in found}


def test_a_setting_applies_to_the_algorithms_that_have_it(tmp_path):
    swept = ["algorithm=all_reduce,parameter_server,gossip", "algorithm.consistency=synchronous,asynchronous"]
    fixed = ["algorithm/mixing=complete", "hardware/compute=fixed", "hardware.num_workers=2", "budget.steps=2"]
    done = command("-m", *SIMULATED, *swept, *fixed, "hydra.sweeper.n_jobs=1", runs_dir=tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    manifests = records(tmp_path, "manifest")
    assert {number: [*each["varied"].values()] for number, each in manifests.items()} == {
        0: ["all_reduce"],
        1: ["parameter_server", "synchronous"],
        2: ["parameter_server", "asynchronous"],
        3: ["gossip"],
    }
    assert "mixing=complete" in manifests[3]["name"]
    assert done.stdout.count("algorithm.consistency applies only to algorithm=parameter_server") == 1
    before = records(tmp_path)
    again = command("-m", "resume=last", runs_dir=tmp_path)
    assert again.returncode == 0 and records(tmp_path) == before


def fit(*settings):
    """Return the swept values of each combination that a command line leaves, or its refusal."""

    def build(overrides, _):
        with restored():
            build_setup(composed(overrides, as_hydra=True))

    found = fit_settings(combinations([*map(quoted, settings)]), build)
    return [each.refusal or " ".join(word.partition("=")[2] for word in each.overrides) for each in found]


@pytest.mark.parametrize(
    ("settings", "left"),
    [
        (["algorithm=sgd,pipeline", "algorithm/pipeline_schedule=gpipe"], ["sgd", "pipeline gpipe"]),
        (["algorithm=ddp,parallel_3d", "algorithm.mesh={tensor:2}"], ["ddp", "parallel_3d {tensor:2}"]),
        (["algorithm=ddp,diloco", "algorithm/optimizer@algorithm.outer=adam"], ["ddp", "diloco adam"]),
        (
            ["algorithm=ddp", "algorithm/optimizer=sgd,momentum", "algorithm.optimizer.momentum=0.5,0.7"],
            ["ddp sgd", "ddp momentum 0.5", "ddp momentum 0.7"],
        ),
        (["hardware=cpu,sim_ethernet", "hardware.network.latency_s=0.1"], ["cpu", "sim_ethernet 0.1"]),
        (["problem=least_squares,svm", "problem.condition=2,3"], ["least_squares 2", "least_squares 3", "svm"]),
    ],
)
def test_options_run_once_without_the_settings_that_they_lack(settings, left):
    assert fit(*settings) == left


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        (["algorithm=ddp,local_sgd", "algorithm.period=0"], "algorithm.period must"),
        (["algorithm=ddp,local_sdg", "algorithm.period=2"], "did you mean local_sgd?"),
        (["algorithm=ddp,fsdp", "algorithm.period=2"], "algorithm.period is not a setting"),
        (["algorithm=ddp,fsdp", "algorithm.batch_sise=2", "seed=x"], "did you mean batch_size?"),
    ],
)
def test_nothing_runs_if_no_job_can_use_a_setting(settings, said):
    refusals = fit(*settings)
    assert refusals and all(said in each for each in refusals), refusals


def test_a_tuning_applies_a_setting_to_the_algorithms_that_have_it():
    swept = ["algorithm=all_reduce,local_sgd", "algorithm.period=2,4", "problem=digits_mlp", "hardware=sim_ethernet"]
    with restored():
        rows, (note,) = rows_of(swept, [], None)
    assert [row.varied for row in rows] == [(), ("algorithm.period=2",), ("algorithm.period=4",)]
    assert "only to algorithm=local_sgd" in note


@pytest.mark.slow
def test_a_sweep_of_an_earlier_version_keeps_the_numbers_of_its_jobs(tmp_path):
    swept = ["algorithm=all_reduce,local_sgd", "algorithm.period=2,4", "budget.steps=2", f"runs_dir={tmp_path}"]
    resume.begin(tmp_path / "sweeps/old", ["-m", *SIMULATED, *swept], continues=False)
    file = tmp_path / "sweeps/old" / resume.FILE
    file.write_text(file.read_text().replace('"format"', '"unknown"'))
    command("-m", "resume=last", runs_dir=tmp_path)
    statuses = {number: ended.status for number, ended in journal.read(sweep(tmp_path)).items()}
    assert statuses == {0: "finished", 1: "refused", 2: "finished", 3: "finished"}


@pytest.mark.slow
def test_a_setting_of_the_swept_algorithms_default_problem_is_accepted(tmp_path):
    swept = ["algorithm=pipeline,model_parallel", "problem.hidden_sizes=[4,4]", "hardware.num_workers=2"]
    done = command(
        "-m", *swept, "hardware=sim_ethernet", "budget.steps=1", "baseline=none", "tracking=files", runs_dir=tmp_path
    )
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_a_preset_may_choose_an_optimizer_for_the_swept_algorithms(tmp_path):
    (tmp_path / "experiment").mkdir()
    preset = "# @package _global_\ndefaults: [smallest, {override /algorithm/optimizer: adamw}]\n"
    (tmp_path / "experiment/mine.yaml").write_text(preset)
    own = ["--config-dir", str(tmp_path), *SIMULATED[1:], "experiment=mine", "algorithm=all_reduce,svrg"]
    done = command("-m", *own, runs_dir=tmp_path)
    finished, refused = records(tmp_path).values()
    assert finished["run/status"] == "finished" and "optimizer=adamw" in finished["run/name"], done.stderr
    assert refused["run/error"].startswith("algorithm=svrg has no algorithm/optimizer")


def test_a_setting_that_no_job_has_is_refused_before_the_first_one_starts(tmp_path):
    swept = ["algorithm=gossip,all_reduce", "algorithm.learning_rat=1"]
    done = command("-m", *SIMULATED, *swept, runs_dir=tmp_path)
    assert (done.returncode, done.stdout, [*tmp_path.iterdir()]) == (1, "", [])
    assert done.stderr.count("error: ") == 1 and "did you mean learning_rate?" in done.stderr


@pytest.mark.slow
def test_job_names_and_folders_show_the_varied_settings(tmp_path):
    swept = ["algorithm=gossip,choco_sgd", "algorithm/mixing=torus", "hardware.network.latency_s=0.001,0.01"]
    done = command("-m", *SIMULATED, *swept, runs_dir=tmp_path)
    assert done.returncode == 0, done.stderr
    manifests = records(tmp_path, "manifest")
    assert manifests[1]["name"] == "sim-gossip(mixing=torus)-ethernet(network.latency_s=0.01)-w8-s0"
    assert manifests[1]["varied"] == {"algorithm": "gossip", "hardware.network.latency_s": 0.01}
    assert len({each["name"] for each in manifests.values()}) == 4
    assert (sweep(tmp_path) / "3-choco_sgd-sim_ethernet-latency_s_0.01-s0").is_dir()
    logs = [path.read_text() for path in sorted(sweep(tmp_path).glob("*/log.txt"))]
    assert [manifests[number]["name"] in log for number, log in enumerate(logs)] == [True] * 4
    assert not any(each["name"] in done.stdout for each in manifests.values())


def test_an_interrupted_sweep_resumes_where_it_stopped(tmp_path, once):
    swept = ["-m", *SIMULATED, "seed=0,1,2", "hardware.num_workers=2", "hydra.sweeper.max_batch_size=1"]
    stopped = command(*once, *swept, runs_dir=tmp_path / "runs")
    assert stopped.returncode == 130 and f"resume={sweep(tmp_path / 'runs')}" in stopped.stderr
    first = records(tmp_path / "runs")
    assert [each["run/status"] for each in first.values()] == ["finished", "interrupted"]
    resumed = command("-m", f"resume={sweep(tmp_path / 'runs')}")
    assert resumed.returncode == 0, resumed.stderr
    then = records(tmp_path / "runs")
    assert [each["run/status"] for each in then.values()] == ["finished"] * 3
    assert then[0] == first[0] and then[1]["run/id"] != first[1]["run/id"]
    assert [ended.status for ended in journal.read(sweep(tmp_path / "runs")).values()] == ["finished"] * 3


def test_the_hint_to_resume_a_sweep_names_the_installed_command(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # not a clone, so there is no run.py
    assert resume.how_to_continue(tmp_path / "a sweep") == "to continue: twinclock run -m 'resume=a sweep'"


@pytest.mark.slow
def test_what_workers_print_is_in_the_log_of_their_job(tmp_path, once):
    workers = ["hardware=cpu", "hardware.num_workers=2", "seed=0,2"]
    done = command(*once, "-m", *QUICK, *workers, runs_dir=tmp_path / "runs")
    assert done.returncode == 0 and "hello" not in done.stdout + done.stderr
    logs = [path.read_text() for path in sweep(tmp_path / "runs").glob("*/log.txt")]
    assert [[log.count(f"hello from {rank}") for rank in (0, 1)] for log in logs] == [[1, 1]] * 2


@pytest.mark.slow
def test_optuna_finds_the_best_job_although_some_jobs_fail(tmp_path):
    chosen = ["hydra/sweeper=optuna", "hydra/sweeper/sampler=grid", "hydra.sweeper.n_jobs=1", "objective=train/loss"]
    swept = ["algorithm=hogwild,sgd", "algorithm.batch_size=10"]  # hogwild needs shared memory
    done = command("-m", *SIMULATED, *chosen, *swept, runs_dir=tmp_path)
    found = OmegaConf.load(sweep(tmp_path) / "optimization_results.yaml")
    (loss,) = [each["train/loss"] for each in records(tmp_path).values() if "train/loss" in each]
    assert done.returncode == 1 and found.best_params == {"algorithm": "sgd"} and found.best_value == loss


@pytest.mark.slow
@pytest.mark.parametrize("launcher", [pytest.param("joblib", marks=pytest.mark.slow), "submitit_local"])
def test_jobs_in_other_processes_are_reported_and_counted(tmp_path, launcher):
    chosen = [*SIMULATED, f"hydra/launcher={launcher}", "tracking=none", f"runs_dir={tmp_path}"]
    done = command("-m", *chosen, "algorithm=hogwild,sgd")
    assert done.returncode == 1, done.stderr
    assert sorted(ended.status for ended in journal.read(sweep(tmp_path)).values()) == ["failed", "finished"]
    assert [len(re.findall(f"  {status} ", done.stdout)) for status in ("failed", "finished")] == [1, 1]


@pytest.mark.parametrize(
    ("group", "option", "target"),
    [
        ("sweeper", "optuna", "OptunaSweeper"),
        ("launcher", "joblib", "JoblibLauncher"),
        ("launcher", "submitit_local", "LocalLauncher"),
    ],
)
def test_an_experiment_file_chooses_hydras_sweeper_and_launcher(tmp_path, group, option, target):
    (tmp_path / "experiment").mkdir()
    text = f"# @package _global_\ndefaults:\n  - override /hydra/{group}: {option}\n"
    (tmp_path / "experiment/search.yaml").write_text(text)
    arguments = ["--config-dir", str(tmp_path), "experiment=search", "--cfg=hydra", f"--package=hydra.{group}"]
    assert f".{target}\n" in command(*arguments, runs_dir=tmp_path).stdout


def test_a_deleting_override_may_precede_a_flag():
    assert hydra_main.for_hydra(["~target.loss", "seed=1", "-m"]) == ["-m", "~target.loss", "seed=1"]


GUIDE = page("docs/guides/tune.md#Sweeps")
LITTLE = ["problem.hidden_sizes=[4]", "budget.epochs=0.5", "budget.observations=2", "tracking=files", "baseline=none"]
LITTLE += ["target.loss=2.2"]  # a search needs a trial that reaches the target


def executed(line):
    """Other tests do the like of what takes long."""
    return pytest.param(line, marks=pytest.mark.slow if "hydra/" in line else ())


@pytest.mark.slow
@pytest.mark.parametrize("line", [*map(executed, re.findall(r"^twinclock run (-m [^\n]+)", GUIDE, re.M))])
def test_the_documented_sweep_commands_run(tmp_path, line):
    done = command(*shlex.split(line), *LITTLE, runs_dir=tmp_path)
    assert done.returncode == 0, done.stderr


def test_settings_of_swept_options_are_checked_by_the_jobs_not_by_the_sweep():
    given = ["-m", "algorithm=a,b", "algorithm.x=1", "algorithm/mixing=torus", "budget.steps=1", "hydra.verbose=true"]
    assert without_settings_of_swept(given) == ["-m", "algorithm=a,b", "budget.steps=1", "hydra.verbose=true"]
    assert without_settings_of_swept(["-m", "sweep=mine", "algorithm.x=1"]) == ["-m", "sweep=mine"]  # it may vary all
    parts = ["algorithm/optimizer@algorithm.outer=adam,sgd", "algorithm.outer.momentum=1", "algorithm.period=1"]
    assert without_settings_of_swept(parts) == [parts[0], parts[2]]
    assert without_settings_of_swept(["algorithm=a", "algorithm.x=1,2"]) == ["algorithm=a", "algorithm.x=1,2"]


def test_the_last_value_of_a_setting_wins_and_endless_sweeps_are_refused():
    assert combinations(["seed=1,2", "a.b={x: 1}", "seed=3"]) == [["seed=3", "a.b={x: 1}"]]
    assert [*varying(parsed(["seed=1,2", "a=1", "seed=3", "b=interval(0,1)"]))] == ["b"]
    with pytest.raises(UserError, match="optuna"):
        combinations(["a=interval(0,1)"])


ODD = {"problem.path": "/a b/../" + "x" * 300, "hardware.stragglers": {3: 4.0}, "problem": "cnn"}


def test_odd_and_long_values_give_safe_and_distinct_folders_and_names():
    choices = {"algorithm": "sgd", "hardware": "cpu"}
    first, second = (folder_name(number, choices, 0, ODD) for number in (1, 2))
    assert first != second and len(first) <= 120 and not set(first) & set("/ ={}:,'\"")
    (_, _, mine), (_, _, other) = for_name(ODD), for_name(ODD | {"problem.path": ODD["problem.path"] + "y"})
    assert mine != other and sum(map(len, mine)) < 100


def test_the_objective_is_a_summary_value_or_the_worst_possible(monkeypatch):
    monkeypatch.setattr("harness.commands.sweeps.objective.get_worst_objective", lambda: math.inf)
    summary = {"train/loss": 0.5, "run/name": "x", "target/reached": False}
    assert read_objective(summary, "train/loss") == 0.5 and read_objective(summary, "target/time_s") == math.inf
    for key in ("train/los", "run/name"):
        with pytest.raises(UserError, match=rf"^objective={key} .* train/loss"):
            read_objective(summary, key)


@pytest.mark.parametrize(
    ("summary", "key", "needed"),
    [({"target/reached": True}, "speedup/time_to_target", "a baseline"), ({}, "target/time_s", "a target.loss")],
)
def test_an_objective_that_cannot_exist_is_refused_if_a_sweeper_optimises_it(summary, key, needed, monkeypatch):
    monkeypatch.setattr("harness.settings.invocation.Invocation.direction", None)
    assert read_objective(summary, key) == math.inf
    monkeypatch.setattr("harness.settings.invocation.Invocation.direction", "maximize")
    assert read_objective({"target/reached": False}, key) == -math.inf
    with pytest.raises(UserError, match=f"^objective={key} needs {needed}"):
        read_objective(summary, key)


def test_output_during_a_job_goes_only_to_that_jobs_log(tmp_path, capfd):
    with redirect_output(tmp_path / "log.txt"):
        print("one")
        subprocess.run(["echo", "two"], check=True)
        os.write(2, b"three\n")
    print("four")
    assert (tmp_path / "log.txt").read_text() == "one\ntwo\nthree\n"
    assert capfd.readouterr().out == "four\n"


def test_jobs_with_a_damaged_journal_line_or_no_folder_count_as_unfinished(tmp_path):
    (tmp_path / "0-sgd").mkdir()
    for number in (0, 1):
        journal.add(tmp_path, EndedJob(number, "", f"{number}-sgd", "finished", 1.0, ""))
    with (tmp_path / journal.FILE).open("a") as file:
        file.write('{"number": 0, "st')
    assert [*journal.read(tmp_path)] == [0]


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["resume=last"], "add -m"),
        (["-m", "resume=nowhere"], "resume=nowhere"),
        (["-m", "resume=last", "seed=5,6"], "seed=5,6"),
        (["-m", "resume={}", "seed=5,6"], "seed=0,1"),
    ],
)
def test_an_invalid_resume_is_refused(tmp_path, arguments, said):
    old = tmp_path / "sweeps/2026-01-01"
    resume.begin(old, ["-m", "seed=0,1"], continues=False)
    with pytest.raises(UserError, match=said):
        continued([f"runs_dir={tmp_path}", *(each.format(old) for each in arguments)])


def test_resume_last_picks_the_newest_sweep_with_the_same_overrides(tmp_path):
    for day, seeds in enumerate(["0,1", "2,3", "0,1", "4,5"]):
        resume.begin(tmp_path / f"sweeps/{day}", ["-m", f"seed={seeds}", f"runs_dir={tmp_path}"], continues=False)
    here = f"runs_dir={tmp_path}"
    for others, day in ((["seed=0,1"], 2), ([], 3)):
        found = continued([here, "resume=last", "-m", *others, "hydra/launcher=joblib"])
        assert f"hydra.sweep.dir='{tmp_path}/sweeps/{day}'" in found and "hydra/launcher=joblib" in found
    with pytest.raises(UserError, match="another sweep"):
        resume.begin(tmp_path / "sweeps/0", [], continues=False)
