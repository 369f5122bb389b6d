"""One command starts a run or continues it, also in a project that has moved, and says what it will import."""

import json
import os
import shutil
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import hydra
import pytest
import torch.distributed as dist
from commands import ROOT, Python, command
from patience import PATIENCE_S
from worlds import clean_environment, free_port, together

from hardware.real.world.starts import agreed_start
from harness.api.result import Result
from harness.commands.run import hydra_main
from harness.commands.run.callbacks import Report
from harness.commands.run.resume import continued
from harness.commands.run.start import start
from harness.commands.tune import folder as tuning_folder
from harness.environment import hidden
from harness.environment.user_signals import as_sigterm
from harness.errors import UserError
from harness.records import dependencies
from harness.records.jobs import Command, jobs_of
from harness.records.places import Places
from harness.records.record import Record
from harness.runner.resume import lock
from harness.runner.resume.lock import lock_folder
from harness.settings.folders import CONF

MODULE = """
import os
import signal
import time
from dataclasses import dataclass
from pathlib import Path

from harness.problems.built_in.least_squares import LeastSquares


@dataclass(frozen=True)
class Mine(LeastSquares):
    source: str = ""

    def loss(self, model, samples):
        if "FAIL" in os.environ and any('"running"' in each.read_text() for each in Path().rglob("summary.json")):
            raise OSError(f"cannot reach {self.source}")
        once = Path(os.environ.get("ONCE", "no file"))
        if once.exists() and len(samples) > 2 and [*once.parent.rglob("latest.json")]:
            once.unlink(missing_ok=True)
            os.kill(os.getpid(), getattr(signal, os.environ["SIGNAL"]))
            time.sleep(0.15)  # the run looks for a stop every 0.1 s
        return super().loss(model, samples)
"""
OPTION = "defaults: [least_squares, _self_]\n_target_: restarted.Mine\nsamples: 40\nfeatures: 3\nsource: data.txt\n"
RUN = ["--config-dir", "study", "problem=mine", "algorithm=all_reduce", "algorithm.batch_size=5", "tracking=files"]
RUN += ["algorithm.learning_rate=0.01", "budget.epochs=2", "budget.observations=2", "baseline=none"]
SIMULATED = [*RUN, "hardware=sim_ethernet", "hardware.num_workers=2"]
SAVING = [*SIMULATED, "checkpoint.every_epochs=0.5"]
SECRET = "made-up-4711"


@pytest.fixture
def project(tmp_path, monkeypatch):
    """A user's project, as the working directory."""
    folder = tmp_path / "project"
    (folder / "study/problem").mkdir(parents=True)
    (folder / "study/restarted.py").write_text(MODULE)
    (folder / "study/problem/mine.yaml").write_text(OPTION)
    (folder / "data.txt").touch()
    monkeypatch.chdir(folder)
    for name in [name for name in os.environ if name.startswith(("SLURM", "SKYPILOT", "TORCHELASTIC"))]:
        monkeypatch.delenv(name)
    return folder


@pytest.fixture
def typed(project, monkeypatch, capsys):
    """A function that does `run.py` in this process, and returns its exit status and all that it has printed."""

    def run(*arguments, stops=False, **variables):
        with monkeypatch.context() as patched:
            if stops:
                (project / "once").touch()
                variables |= {"ONCE": str(project / "once"), "SIGNAL": "SIGUSR1"}
            for name, value in (variables | {"COLUMNS": "400"}).items():
                patched.setenv(name, value)
            patched.setattr(sys, "argv", ["run.py", *arguments])
            patched.setattr(sys, "path", [*sys.path])
            patched.setattr(hidden, "_variables", {})
            patched.chdir(Path.cwd())
            for name, value in {"failed": 0, "arguments": (), "hands_on": False}.items():
                patched.setattr(Report, name, value)
            dependencies._loaded_stamp.cache_clear()
            dependencies.reads.first_stamps()  # what the test itself has read
            patched.setattr(dependencies.reads, "_first", {})
            try:
                with as_sigterm():
                    status = hydra_main._run_hydra(hydra.main(str(CONF), "config", version_base="1.3")(start))
            finally:
                sys.modules.pop("restarted", None)
                os.environ.pop("HYDRA_FULL_ERROR", None)
                dependencies.reads.first_stamps()
        return status, "".join(capsys.readouterr())

    return run


def runs(project):
    return sorted(path.parent for path in project.glob("runs/**/summary.json") if "baselines" not in path.parts)


def statuses(project):
    return [Record(each).summary()["run/status"] for each in runs(project)]


def agent(name, restarts):
    error_file = f"/tmp/torchelastic_{name}/none_x/attempt_{restarts}/0/error.json"
    return {"TORCHELASTIC_RESTART_COUNT": str(restarts), "TORCHELASTIC_ERROR_FILE": error_file}


def slurm(job, restarts=0):
    return {"SLURM_JOB_ID": str(job)} | ({"SLURM_RESTART_COUNT": str(restarts)} if restarts else {})


@pytest.mark.parametrize(
    ("starts", "folders"),
    [
        ([{}, {}], "ab"),
        ([agent("x", 0), agent("x", 1), agent("y", 0), agent("y", 0)], "aabb"),  # a new node does not count
        ([{"TORCHELASTIC_RESTART_COUNT": count} for count in "0101"], "aabb"),
        ([slurm(1), slurm(1), slurm(1, 1), slurm(1, 1), slurm(1, 1), slurm(1, 2), slurm(2, 1)], "ababcad"),
        ([slurm(1) | agent("x", 0), slurm(1) | agent("x", 1), slurm(1, 1) | agent("y", 0)], "aaa"),
        ([slurm(1, count) | {"SLURM_PROCID": task} for count in (0, 1) for task in "01"], "abab"),
        ([{"SKYPILOT_TASK_ID": task} | agent(name, 0) for task, name in ("1x", "1y", "2z")], "aab"),
    ],
)
def test_a_command_reuses_its_folder_only_when_its_job_is_restarted(starts, folders, tmp_path):
    found, new = "", iter("abcd")
    for variables in starts:
        own = Command(tmp_path, "seed=0", jobs_of(variables))
        assert Command(tmp_path, "seed=1", own.jobs).earlier_folder() is None
        folder = own.earlier_folder() or tmp_path / next(new)
        folder.mkdir(exist_ok=True)
        own.remember(folder)
        found += folder.name
    assert found == folders


def test_a_requeued_job_continues_its_run_and_does_not_repeat_a_finished_run(project, typed):
    assert typed(*SAVING, stops=True, **slurm(7))[0] == 130
    status, said = typed(*SAVING, **slurm(7, 1))
    assert status == 0 and "resuming from epoch 1, checkpoint 2" in said and statuses(project) == ["finished"]
    files = {path: path.read_bytes() for path in runs(project)[0].glob("*.*") if path.is_file()}
    status, said = typed(*SAVING, **slurm(7, 2))
    assert status == 0 and "has finished already" in said and len([*project.glob("runs/20*/*")]) == 1
    assert all(path.read_bytes() == content for path, content in files.items())


@pytest.mark.parametrize("words", [["resume=auto"], pytest.param(["hydra.run.dir=runs/own"], marks=pytest.mark.slow)])
def test_a_run_that_failed_before_its_first_checkpoint_begins_again_in_its_folder(words, project, typed):
    assert typed(*SAVING, *words, FAIL="1")[0] == 1
    status, said = typed(*words, *SAVING)
    assert status == 0 and "resuming from the start" in said and statuses(project) == ["finished"]
    assert "resume" not in str(Record(runs(project)[0]).manifest()["arguments"])


@pytest.mark.slow
def test_resume_auto_does_not_reuse_a_finished_run_with_other_settings(project, typed):
    assert "resume=auto needs checkpoints" in typed(*SIMULATED, "resume=auto")[1] and not runs(project)
    for seed in "010":
        assert typed(*SAVING, "resume=auto", "seed=${oc.env:SEED}", SEED=seed)[0] == 0
    assert [Record(each).manifest()["config"]["seed"] for each in runs(project)] == [0, 1]
    (project / "study/problem/mine.yaml").write_text(OPTION.replace("features: 3", "features: 4"))
    assert typed(*SAVING, "resume=auto", "seed=${oc.env:SEED}", SEED="0")[0] == 1
    status, said = typed(*SAVING, f"hydra.run.dir={runs(project)[0]}")
    assert status == 1 and "must not hold another run" in said and statuses(project) == ["finished"] * 2


@pytest.mark.slow
def test_a_copy_of_the_project_resumes_with_its_own_code_and_says_what_has_changed(project, typed, monkeypatch):
    assert typed(*SAVING, f"problem.source={project}/data.txt", "hydra.run.dir=runs/own", stops=True)[0] == 130
    copy = shutil.copytree(project, project.parent / "deeper/copy")
    (copy / "study/restarted.py").write_text(MODULE + "print('the copy is imported')\n")
    monkeypatch.chdir(project.parent)
    status, said = typed("resume=deeper/copy/runs/own")
    assert status == 0 and said.index(f"imports code from {copy}/study") < said.index("the copy is imported")
    assert "your code has changed since the run last started: deeper/copy/study/restarted.py\n" in said
    assert Record(copy / "runs/own").manifest()["config"]["problem"]["source"] == f"{copy}/data.txt"
    assert (statuses(project), statuses(copy)) == (["interrupted"], ["finished"]) and not Path("runs").exists()


@pytest.mark.parametrize(
    ("was", "now", "typed_in", "found"),
    [
        ("a/runs/x", "a/runs/x", "b", "a"),
        ("a/runs/x", "b/runs/renamed", ".", "b"),
        ("a/runs/x", "backup/runs/x", ".", "a"),  # the run alone has moved
        ("scratch/x", "scratch/x", "b", "b"),
        ("scratch/x", "scratch/x", "scratch", "a"),
    ],
)
def test_a_project_is_found_by_its_files(was, now, typed_in, found, tmp_path, monkeypatch):
    for folder in ("a/study/mine", "b/study/mine", "scratch", now):
        (tmp_path / folder).mkdir(parents=True, exist_ok=True)
    monkeypatch.chdir(tmp_path / typed_in)
    places = Places(tmp_path / now, tmp_path / was, tmp_path / "a", [tmp_path / "a/study/mine"])
    assert [places.found(each) for each in (".", "study")] == [tmp_path / found, tmp_path / found / "study"]


@pytest.mark.parametrize(("file", "flags"), [("manifest.json", []), ("sweep.json", ["-m"])])
@pytest.mark.parametrize(
    "saved",
    [
        ["--config-dir", "received"],
        ["-cd=received/deeper"],
        ["hydra.searchpath=[file://received]"],
        ["+hydra.job.env_set.PYTHONPATH=/usr:received"],
        ["problem=huggingface", "problem.model=received/deeper", "problem.trust_remote_code=true"],
        ["problem.loss=received.deeper.code.loss"],
        ["++problem.model={_target_:harness.api.objects.loaded,path:'received/deeper/model.pt'}"],
    ],
)
def test_code_inside_the_resumed_folder_runs_only_on_request(saved, file, flags, project, monkeypatch):
    (project / "received/deeper").mkdir(parents=True)
    for name in ("model.pt", "code.py"):
        (project / "received/deeper" / name).touch()
    monkeypatch.syspath_prepend(project)  # as under `python -m`
    (project / "received" / file).write_text(json.dumps({"arguments": saved}))
    with pytest.raises(UserError, match=r"run code.*received.*--config-dir received"):
        continued([*flags, "resume=received"])
    assert str(project / "received") in continued([*flags, "resume=received", "--config-dir", "received"])


def test_a_tuning_continues_with_the_options_of_its_moved_project(project, monkeypatch):
    name = tuning_folder.begin(Path("runs"), ["--config-dir", "study", "problem=mine"], {})
    moved = project.rename(project.with_name("moved"))
    monkeypatch.chdir(project.parent)
    found = tuning_folder.continued([f"resume=moved/{name}"])
    assert found == (["--config-dir", f"{moved}/study", "problem=mine"], moved / name) and Path.cwd() == moved


def test_resuming_prints_the_targets_of_the_saved_command_and_refuses_its_flags(project, capsys):
    (project / "manifest.json").write_text(json.dumps({"arguments": ["problem._target_=some.where"]}))
    continued(["resume=."])
    assert "calls some.where" in capsys.readouterr().out
    (project / "manifest.json").write_text(json.dumps({"arguments": ["--experimental-rerun", "config.pickle"]}))
    with pytest.raises(UserError, match="would pass --experimental-rerun"):
        continued(["resume=."])


def test_a_resume_with_another_algorithm_drops_the_settings_that_it_lacks(project):
    saved = ["algorithm=local_sgd", "algorithm.period=4", "algorithm.batch_size=5"]
    (project / "manifest.json").write_text(json.dumps({"arguments": saved}))
    assert continued(["resume=.", "algorithm=ddp"])[:2] == ["algorithm.batch_size=5", "algorithm=ddp"]


def test_a_task_of_srun_joins_the_world_if_a_preset_or_a_resumed_run_says_so(project, monkeypatch):
    (project / "study/experiment").mkdir()
    (project / "study/experiment/big.yaml").write_text("# @package _global_\ndefaults: [override /hardware: torchrun]")
    (project / "run").mkdir()
    (project / "run/manifest.json").write_text(json.dumps({"arguments": [*RUN, "experiment=big"]}))
    monkeypatch.setenv("SLURM_PROCID", "1")
    joins = [hydra_main._find_own_world(each) is not None for each in (RUN, [*RUN, "experiment=big"], ["resume=run"])]
    assert joins == [False, True, True]


def test_a_run_lock_of_another_host_counts_only_while_its_heartbeat_goes_on(tmp_path, monkeypatch):
    monkeypatch.setattr(lock, "SILENCE_S", 0.05)
    monkeypatch.setattr(lock, "BEAT_S", 0.1)
    monkeypatch.setattr(lock, "_is_locked", lambda descriptor: True)  # as a network file system may say for long
    (note := tmp_path / lock.FILE).write_text("elsewhere 12\n")
    with monkeypatch.context() as patched, pytest.raises(UserError, match=r"running \(process 12 on elsewhere\)"):
        patched.setattr(lock, "SILENCE_S", PATIENCE_S)
        patched.setattr(lock.time, "sleep", lambda seconds: os.utime(note, (0, time.time() + 1)))
        with lock_folder(tmp_path):
            pass
    with lock_folder(tmp_path):
        assert note.read_text().split()[1] == str(os.getpid())
    assert not note.exists()


def test_ranks_on_several_hosts_agree_on_new_store_keys_despite_leftovers_of_earlier_starts():
    store = dist.HashStore()
    for number in (1, 2):
        store.add("questions 1", 1)  # of a rank that was killed before its answer came
        with ThreadPoolExecutor(3) as pool:
            assert [*pool.map(lambda rank: agreed_start(store, rank, 3, PATIENCE_S), (2, 0, 1))] == [number] * 3


def test_an_earlier_handler_of_a_user_signal_is_called_after_the_block():
    events = []
    before = signal.signal(signal.SIGUSR2, lambda *_: events.append("requeue"))
    try:
        with as_sigterm():
            outer = signal.signal(signal.SIGTERM, lambda *_: events.append("stop"))
            signal.raise_signal(signal.SIGUSR2)
            events.append("save")
            signal.signal(signal.SIGTERM, outer)
    finally:
        signal.signal(signal.SIGUSR2, before)
    assert events == ["stop", "save", "requeue"]


@pytest.mark.slow
def test_a_sweep_continues_when_it_is_repeated_but_not_while_it_or_a_job_runs(project, typed):
    sweep = ["-m", *SAVING, "seed=0,1"]
    assert typed(*sweep, stops=True, **slurm(7))[0] == 130
    (folder,) = project.glob("runs/sweeps/*")
    for held, what in ((folder, "sweep"), (runs(project)[0], "job")):
        with lock_folder(held):
            status, said = typed("-m", "resume=last")
        assert status == 1 and f"the {what} in runs/sweeps" in said and "still running" in said
    assert typed(*sweep, **slurm(7, 1))[0] == 0 and statuses(project) == ["finished"] * 2
    assert "resuming from epoch" in (runs(project)[0] / "log.txt").read_text()
    assert typed(*sweep, "resume=auto")[1].count("finished before") == 2


def holding(project, text):
    def content(path):
        return dependencies.gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()

    files = [path for path in project.glob("runs/**/*") if path.is_file()]
    return [path.name for path in files if text.encode() in content(path) or text in str(path)]


FROM_ENVIRONMENT = ["+token=${oc.env:TOKEN}", "problem.source='${token}/data'", "+more=['${token}',{key:'${token}'}]"]


def test_values_from_the_environment_stay_out_of_records_and_are_read_again(project, typed, monkeypatch):
    (project / SECRET / "data").mkdir(parents=True)
    numbers = ["seed=${oc.env:SEED}", "hardware.num_workers=${oc.env:WORKERS}", "problem.dtype=${oc.env:DTYPE}"]
    variables = {"TOKEN": SECRET, "SEED": "3", "WORKERS": "2", "DTYPE": "float64"}
    assert typed(*SAVING, *FROM_ENVIRONMENT, *numbers, "baseline=auto", stops=True, **variables)[0] == 130
    (run,) = runs(project)
    status, said = typed(f"resume={run}", "baseline=none", FAIL="1", **variables)
    assert status == 1 and "cannot reach ${oc.env:TOKEN}/data" in Record(run).summary()["run/error"]
    assert SECRET not in said and "another value" not in said and holding(project, SECRET) == []
    status, said = typed(f"resume={run}", **variables | {"TOKEN": "made-up-0815"})
    assert status == 0 and "problem.source" in said and "another value" in said
    config = Record(run).manifest()["config"]
    assert (config["seed"], config["hardware"]["num_workers"], config["problem"]["dtype"]) == (3, 2, "float64")
    assert config["problem"]["source"].startswith("${token}/data #") and holding(project, "made-up") == []
    with pytest.raises(UserError, match=r"problem\.source of the run is .*'TOKEN' not found"):
        assert Result(run, "study").model


@pytest.mark.slow
def test_runs_that_differ_in_a_value_from_the_environment_share_no_baseline(project, typed):
    for token in (SECRET, "made-up-0815", SECRET):
        assert typed(*SIMULATED, *FROM_ENVIRONMENT, "baseline=auto", "tracking=wandb", TOKEN=token)[0] == 0
    first, other, again = (Record(each).summary()["speedup/baseline_id"] for each in runs(project))
    assert first == again != other
    sweep = ["-m", *SIMULATED, *FROM_ENVIRONMENT, "problem.features=3,0,${oc.env:TOKEN}"]
    assert typed(*sweep, TOKEN=SECRET, FAIL="1")[0] == 1 and holding(project, "made-up") == []


def interrupted_once(project, name):
    (project / "once").touch()
    return {"ONCE": str(project / "once"), "SIGNAL": name}


@pytest.mark.slow
def test_torchrun_restarts_a_run_from_its_checkpoint(project):
    flags = ["--nproc-per-node=2", "--max-restarts=1", "--master-addr=127.0.0.1", f"--master-port={free_port()}"]
    line = ["-m", "torch.distributed.run", *flags, ROOT / "run.py", *RUN, "hardware=torchrun", SAVING[-1]]
    with Python(line, env=clean_environment() | interrupted_once(project, "SIGKILL"), cwd=project) as launcher:
        said = "".join(launcher.communicate(timeout=2 * PATIENCE_S))
    assert launcher.returncode == 0 and "resuming from epoch" in said and statuses(project) == ["finished"]


@pytest.mark.slow
def test_srun_saves_on_sigusr1_and_resumes_by_the_printed_command(project):
    def tasks(**more):
        common = slurm(7) | {"SLURM_NTASKS": "2", "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": str(free_port())}
        return [common | {"SLURM_PROCID": str(rank), "SLURM_LOCALID": str(rank)} | more for rank in range(2)]

    own = [f"--config-dir={project}/study", *RUN[2:], "hardware=torchrun", f"runs_dir={project}/runs", SAVING[-1]]
    ended = together(tasks(**interrupted_once(project, "SIGUSR1")), *own, "budget.epochs=30")
    assert [each.returncode for each in ended] == [130, 130] and ": srun -n 2 " in ended[0].stderr
    assert [each.returncode for each in together(tasks(), f"resume={runs(project)[0]}")] == [0, 0]


@pytest.mark.slow
def test_a_job_of_submitit_saves_before_it_is_requeued(project):
    pytest.importorskip("submitit", reason="needs hydra-submitit-launcher")
    done = command("-m", *SAVING, "hydra/launcher=submitit_local", cwd=project, **interrupted_once(project, "SIGUSR2"))
    assert done.returncode == 0 and statuses(project) == ["finished"], done
    assert "resuming from epoch 1, checkpoint 2" in (runs(project)[0] / "log.txt").read_text()
