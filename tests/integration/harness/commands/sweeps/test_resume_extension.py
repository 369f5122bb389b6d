"""A larger command with `resume=` goes on in the folder of a sweep, and trains only its new jobs."""

import gzip
import json
import shutil
from pathlib import Path

import pytest
from commands import command
from hydra.core.utils import setup_globals
from hydra.types import RunMode
from omegaconf import OmegaConf

from harness.commands.run.callbacks import Report
from harness.commands.run.hydra_main import for_hydra
from harness.commands.sweeps import journal
from harness.commands.sweeps.changed_files import explain_changed_files
from harness.commands.sweeps.journal import EndedJob
from harness.commands.sweeps.saved import list_params
from harness.commands.sweeps.sweep import sweep
from harness.data_files.stamps import file_stamp, tree_stamp
from harness.errors import UserError
from harness.records import dependencies
from harness.records.manifest import RunInfo, manifest
from harness.records.places import Places
from harness.records.record import Record
from harness.settings.outside_hydra import load_command

SMALL = ["problem=least_squares", "problem.samples=200", "problem.features=5", "hardware=sim_ethernet"]
SMALL += ["hardware/compute=fixed", "hardware.num_workers=2", "baseline=none", "tracking=files", "budget.steps=2"]
SMALL += ["algorithm=all_reduce"]
TAGS = ["all_reduce", "sim_ethernet", "least_squares"]


class Pretender:
    """A launcher that lets jobs finish without training them, and notes their folders."""

    def __init__(self, directory, is_interrupted):
        self.directory = directory
        self.is_interrupted = is_interrupted
        self.folders = []

    def launch(self, jobs, initial_job_idx):
        if self.is_interrupted:
            raise KeyboardInterrupt
        for overrides in jobs:
            folder, number = (override.partition("=")[2].strip("'") for override in overrides[-2:])
            (self.directory / folder).mkdir(exist_ok=True)
            journal.add(self.directory, EndedJob(int(number), "", folder, "finished", 0.0, ""))
            self.folders.append(folder.replace("-sim_ethernet", ""))
        return []


def train(*arguments, base=SMALL, is_interrupted=False):
    """Do what `twinclock run -m` does, except for the training. Return the folders of the jobs that it launches."""
    setup_globals()
    loader, config = load_command([*for_hydra(["-m", *base, *arguments]), "hydra.mode=MULTIRUN"], RunMode.MULTIRUN)
    Report().on_multirun_start(config)
    overrides = [*list_params(config.hydra.sweeper.params), *OmegaConf.to_container(config.hydra.overrides.task)]
    launcher = Pretender(Path(config.hydra.sweep.dir), is_interrupted)
    sweep(config, loader, launcher, overrides, None, Report.arguments)
    return launcher.folders


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setattr(Report, "arguments", ())
    return tmp_path / "project"


def list_sweeps():
    return sorted(Path("runs/sweeps").iterdir())


def read_files():
    return {path: path.read_bytes() for path in Path("runs").rglob("*") if path.is_file()}


def write_option(name, text):
    Path("study", name).parent.mkdir(parents=True, exist_ok=True)
    Path("study", name).write_text(f"# @package _global_\n{text}\n")


def forget(*keys):
    """Make the only sweep one of an earlier version, whose file lacks these keys."""
    (folder,) = list_sweeps()
    content = json.loads((folder / "sweep.json").read_text())
    (folder / "sweep.json").write_text(json.dumps({key: content[key] for key in content if key not in keys}))


@pytest.mark.parametrize(
    ("first", "larger", "new"),
    [
        ("seed=1,0", "seed=range(0,3)", ["2-all_reduce-s2"]),
        ("", "seed=1,0", ["1-all_reduce-s1"]),
        ("problem.seed=${seed}", "seed=1,0 problem.seed=${seed}", ["1-all_reduce-s1"]),
        ("algorithm.learning_rate=0.1", "algorithm.learning_rate=1,1e-1", ["1-all_reduce-learning_rate_1-s0"]),
        ("", "algorithm.period=2 algorithm=local_sgd,all_reduce", ["1-local_sgd-s0"]),
        pytest.param("algorithm=sdg,sgd", "algorithm=sdg,sgd seed=1,0", ["3-sgd-s1"], marks=pytest.mark.slow),
    ],
)
def test_only_the_new_jobs_train_and_get_the_next_numbers(first, larger, new):
    train(*first.split())
    assert train(*larger.split(), "resume=auto") == new and len(list_sweeps()) == 1


def test_a_repeated_value_is_a_job_each_time_and_can_be_repeated_more_often():
    assert train("seed=0,0") == ["0-all_reduce-s0", "1-all_reduce-s0"]
    assert train("resume=last", base=[]) == []
    assert train("seed=0,1,0,0", "resume=last") == ["2-all_reduce-s1", "3-all_reduce-s0"]
    assert train("seed=0,1,2", "resume=last") == ["4-all_reduce-s2"]


def test_repetitions_get_their_own_folders_and_omitted_settings_make_none():
    assert len(train("algorithm=all_reduce,local_sgd", "algorithm.period=2,4", "seed=0,0")) == 6
    assert train("seed=0,0", "hydra.sweep.subdir=s${seed}") == ["s0", "s0-1"]


def test_a_sweep_that_ran_a_repeated_value_once_keeps_its_numbers():
    train("seed=0,1")
    (folder,) = list_sweeps()
    (folder / "sweep.json").write_text((folder / "sweep.json").read_text().replace("seed=0,1", "seed=0,0,1"))
    forget("jobs")
    assert train("resume=last", base=[]) == ["2-all_reduce-s0"]


def test_a_default_that_has_given_way_is_recognised_by_its_value_in_the_run():
    adamw = ["problem=digits_mlp", "algorithm/optimizer=adamw"]
    base = [*SMALL[3:], *adamw]
    train(base=base)
    with pytest.raises(UserError, match=r"job 0 has algorithm\.learning_rate=0\.004 and this command has .*=0\.15"):
        train("algorithm.learning_rate=0.15", "resume=last", base=base)
    assert len(train("algorithm.learning_rate=0.15,0.004", "resume=last", base=base)) == 1


def test_a_job_has_the_value_that_it_ran_with_although_the_default_has_changed():
    (name,) = train()
    (job,) = Path("runs").glob("sweeps/*/0-*")
    info = RunInfo(name, name, "simulated", "virtual", 2, 7, "p", "q", None, TAGS, {"seed": 7})
    (job / "manifest.json").write_text(json.dumps(manifest(info, [])))
    (job / "summary.json").write_text(json.dumps({"run/status": "finished"}))
    assert train("seed=7,0", "resume=last") == ["1-all_reduce-s0"]


def test_a_refused_extension_says_what_differs_and_changes_nothing():
    refusals = {
        "seed=1,2": "it has seed=0,1 and this command has seed=1,2: .* without resume=",
        "seed=0,1,2 problem.condition=3": r"job 0 has problem\.condition=.* this command has problem\.condition=3",
        "seed=0,1 algorithm=all_reduce,gosip": "did you mean gossip",
        "seed=0,1,2 hydra.sweep.subdir=0-all_reduce-sim_ethernet-s0": r"hydra\.sweep\.subdir .* job 0",
    }
    train("seed=0,1")
    before = read_files()
    for other, said in refusals.items():
        with pytest.raises(UserError, match=said):
            train(*other.split(), "resume=last")
        assert read_files() == before, other


def test_a_plain_resume_goes_on_with_the_larger_command():
    train("seed=1")
    with pytest.raises(KeyboardInterrupt):
        train("seed=0,1,2", "resume=last", is_interrupted=True)
    assert train("resume=last", base=[]) == ["1-all_reduce-s0", "2-all_reduce-s2"]
    (folder,) = list_sweeps()
    assert json.loads((folder / "sweep.json").read_text())["arguments"] == ["-m", *SMALL, "seed=0,1,2"]
    assert journal.read(folder)[0].label == "seed=1"


@pytest.mark.slow(except_for=["auto"])
@pytest.mark.parametrize("name", ["last", "auto"])
def test_newer_sweeps_that_the_command_does_not_extend_are_passed_over(name):
    train()
    train("problem.condition=3")
    assert train("seed=0,1", f"resume={name}") == ["1-all_reduce-s1"]
    assert [len(journal.read(folder)) for folder in list_sweeps()] == [2, 1]


def test_resume_auto_starts_a_new_sweep_if_it_extends_none():
    train()
    assert train("seed=1", "resume=auto") == ["0-all_reduce-s1"] and len(list_sweeps()) == 2


@pytest.mark.slow
def test_a_restarted_script_repeats_both_of_its_commands_without_training(monkeypatch):
    monkeypatch.setenv("SLURM_JOB_ID", "7")
    for restarts, num_trained in enumerate([2, 0]):
        monkeypatch.setenv("SLURM_RESTART_COUNT", str(restarts))
        assert len(train("seed=0") + train("seed=0,1", "resume=last")) == num_trained
    assert len(list_sweeps()) == 1


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("forgotten", [[], ["jobs"]])
def test_the_values_of_a_preset_may_grow_in_a_moved_project(forgotten, project, monkeypatch):
    preset = ["--config-dir", "study", "sweep=mine"]
    write_option("sweep/mine.yaml", "hydra: {sweeper: {params: {seed: '1'}}}")
    train(*preset)
    forget(*forgotten)
    monkeypatch.chdir(project.rename(project.with_name("moved")))
    write_option("sweep/mine.yaml", "hydra: {sweeper: {params: {seed: '0,1'}}}")
    assert train(*preset, "resume=auto") == ["1-all_reduce-s0"]
    write_option("sweep/mine.yaml", "hydra: {sweeper: {params: {seed: '0'}}}")
    with pytest.raises(UserError, match="seed=0,1"):
        train("resume=last", base=[])


@pytest.mark.slow
def test_a_sweep_that_numbered_every_combination_can_be_extended():
    swept = ["algorithm=all_reduce,local_sgd", "algorithm.period=2,4"]
    with pytest.raises(KeyboardInterrupt):
        train(*swept, is_interrupted=True)
    forget("jobs", "format")
    assert train("resume=last", base=[]) == ["0-all_reduce-s0", "2-local_sgd-period_2-s0", "3-local_sgd-period_4-s0"]
    new = train(*swept, "seed=0,1", "resume=last")
    assert [folder.partition("-")[0] for folder in new] == ["4", "5", "6"]
    assert train("resume=last", base=[]) == []


def test_the_saved_jobs_cannot_name_code_inside_the_folder():
    train()
    (folder,) = list_sweeps()
    (folder / "model.pt").touch()
    content = json.loads((folder / "sweep.json").read_text())
    content["jobs"][0]["overrides"] += [
        f"++problem.model={{_target_:harness.api.objects.loaded,path:{folder}/model.pt}}"
    ]
    (folder / "sweep.json").write_text(json.dumps(content))
    with pytest.raises(UserError, match="would run code that came with it"):
        train("resume=last", base=[])


def test_the_note_names_a_changed_file_but_not_a_moved_one(project, monkeypatch):
    def record_stamps(prefix=""):
        stamps = {
            f"file:{code}": prefix + file_stamp(str(code)),
            f"tree:{code.parent}": prefix or tree_stamp(str(code.parent), ""),
        }
        Record(job).attach(dependencies.FILE, lambda path: path.write_bytes(gzip.compress(json.dumps(stamps).encode())))

    def explain():
        return explain_changed_files([Path("runs/job")], Path("runs"))

    code = project / "study/model.py"
    job = project / "runs/job"
    for folder in (code.parent, job):
        folder.mkdir(parents=True)
    code.write_text("a = 1")
    record_stamps("?")  # the file was edited during the run, which had loaded it like this
    assert explain() == ""
    code.write_text("a = 0")
    assert explain().startswith("study/model.py changed")
    record_stamps()
    assert explain() == ""
    monkeypatch.chdir(shutil.move(project, project.with_name("moved")))
    monkeypatch.setattr(Places, "of", lambda directory, content: Places(directory.absolute(), job, project))
    assert explain() == ""
    Path("study/model.py").write_text("a = 2")
    assert explain().startswith("study/model.py changed") and "without resume=" in explain()


@pytest.mark.slow
def test_the_command_compares_the_old_jobs_with_the_new_ones(project):
    assert command("-m", *SMALL, cwd=project).returncode == 0
    (first,) = project.glob("runs/sweeps/*/0-*")
    before = Record(first).summary()
    done = command("-m", *SMALL, "algorithm=gossip,all_reduce", "resume=last", cwd=project)
    assert done.returncode == 0 and "2 jobs finished" in done.stdout, done.stderr
    (second,) = first.parent.glob("1-gossip-*")
    assert Record(first).summary() == before and Record(second).manifest()["group"] == first.parent.name


def test_overrides_in_another_order_are_compared_by_their_last_values():
    train("seed=0", "seed=1")
    with pytest.raises(UserError, match="it has seed=1 and this command has seed=0"):
        train("seed=1", "seed=0", "resume=last")
    assert train("seed=0", "seed=1", "resume=last") == []
