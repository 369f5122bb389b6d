"""Sweeps over options whose files set the sweeper or the launcher."""

import re
import shlex
from pathlib import Path

import pytest
from commands import command
from extras import needs
from hydra.types import RunMode

from harness.commands.run.hydra_main import for_hydra
from harness.commands.sweeps import journal
from harness.commands.sweeps.plan import plan
from harness.errors import UserError
from harness.settings.outside_hydra import load_command

QUICK = ["problem=least_squares", "problem.samples=200", "hardware=sim_ethernet", "budget.steps=2", "baseline=none"]
FILES = {
    "experiment/rates": "defaults: [override /algorithm: sgd]\nhydra.sweeper.params: {algorithm.batch_size: '2,4'}",
    "experiment/seeds": "defaults: [override /algorithm: ddp]\nhydra.sweeper.params: {seed: '1,2'}",
    "experiment/plain": "defaults: [override /algorithm: ddp]",
    "experiment/alone": "defaults: [override /algorithm: ddp]\nhydra: {sweeper: {n_jobs: 1, train_once: false}}",
    "experiment/search": "defaults: [override /hydra/sweeper: optuna]",
    "experiment/slurm": "defaults: [override /hydra/launcher: submitit_slurm]",
    "experiment/joblib": "defaults: [override /algorithm: ddp, override /hydra/launcher: joblib]",
    "experiment/in_turn": "defaults: [override /algorithm: sgd, override /hydra/launcher: joblib]\n"
    "hydra: {launcher: {n_jobs: 1}}",
    "experiment/two_jobs": "defaults: [override /hydra/launcher: joblib]\nhydra: {launcher: {n_jobs: 2}}",
    "experiment/grid": "defaults: [override /hydra/sweeper: basic]",
    "experiment/long": "hydra: {launcher: {timeout_min: 600}}",
    "sweep/studies": "hydra.sweeper.params: {experiment: 'seeds,plain'}",
    "hardware/two_nodes": "hydra: {launcher: {nodes: 2}}",
}


@pytest.fixture(autouse=True)
def study(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("harness.commands.run.callbacks.Report.arguments", ())
    for name, text in FILES.items():
        file = Path("study", f"{name}.yaml")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("# @package _global_\n" + text.replace("hydra.sweeper.params", "hydra:\n sweeper:\n  params"))


def read_commands(error):
    """Return the arguments of each command that a refusal offers."""
    return [shlex.split(line)[2:] for line in error.strip().splitlines()[1:]]


@pytest.mark.parametrize(
    ("words", "named", "num_commands"),
    [
        ("experiment=rates,plain", "experiment=rates sets hydra.sweeper.params.algorithm.batch_size=2,4", 2),
        ("sweep=seeds,workers", "sweep=workers sets hydra.sweeper.params.hardware.num_workers", 2),
        ("sweep=glob(*e*s,exclude=studies)", "sweep=workers sets hydra.sweeper.params", 2),
        ("sweep=seeds,workers experiment=rates,plain", "hydra.sweeper.params", 4),
        ("sweep=studies", "experiment=seeds sets hydra.sweeper.params.seed", 2),
        ("experiment=search,plain resume=last", "experiment=search sets hydra.sweeper.", 2),
        ("experiment=seeds,plain hydra/sweeper=optuna", "hydra.sweeper.params.seed", 2),
        ("experiment=slurm,plain", "experiment=slurm sets hydra.launcher.", 2),
        ("experiment=long,plain hydra/launcher=submitit_slurm", "hydra.launcher.timeout_min=600", 2),
        ("experiment=in_turn,joblib hydra/launcher=joblib", "hydra.launcher.n_jobs=1", 2),
        ("hardware=two_nodes,cpu hydra/launcher=submitit_slurm", "hydra.launcher.nodes=2", 2),
    ],
)
def test_a_sweep_that_would_ignore_its_files_is_refused_with_commands_that_are_not(words, named, num_commands):
    with pytest.raises(UserError) as refusal:
        for_hydra(["-m", "--config-dir", "study", *words.split()])
    assert named in str(refusal.value)
    commands = read_commands(str(refusal.value))
    assert len(commands) == num_commands
    for arguments in commands:
        assert "-m" in for_hydra(arguments)


@pytest.mark.parametrize(
    "words",
    [
        "experiment=smallest,tutorial,mnist1d,scaling sweep=seeds",
        "experiment=rates sweep=workers algorithm=sgd,ddp",
        "experiment=seeds,plain seed=3,4",
        "experiment=seeds,plain sweep=seeds",
        "sweep=studies experiment=plain",
        "experiment=alone,plain",
        "experiment=search,plain hydra/sweeper=optuna",
        "experiment=slurm algorithm=ddp,fsdp algorithm/optimizer=adam,sgd",
        "experiment=long,plain hydra/launcher=submitit_slurm hydra.launcher.timeout_min=5",
        "experiment=plain,unknown",
        "experiment=joblib,in_turn,plain",
        "experiment=joblib,two_jobs hydra/launcher=joblib",
        "experiment=grid,plain",
    ],
)
def test_a_sweep_that_loses_nothing_is_left_to_hydra(words):
    assert words.split()[0] in for_hydra(["-m", "--config-dir", "study", *words.split()])


@needs("hydra_plugins.hydra_joblib_launcher")
def test_presets_that_choose_joblib_run_and_report_their_jobs():
    words = ["-m", "--config-dir", "study", "experiment=joblib,in_turn", *QUICK, "hardware.num_workers=1"]
    done = command(*words, "tracking=files", "hydra.sweeper.n_jobs=1")
    assert done.returncode == 0, done.stderr
    assert re.findall(r"experiment=(\w+) +finished", done.stdout) == ["joblib", "in_turn"]


@pytest.mark.parametrize("sweeper", ["twinclock", "basic", "optuna"])
def test_a_glob_without_a_match_is_refused(sweeper):
    with pytest.raises(UserError, match=r"algorithm=glob\(my_\*\) matches no option: .* --config-dir"):
        for_hydra(["-m", "algorithm=glob(my_*)", f"hydra/sweeper={sweeper}"])


@pytest.mark.parametrize(("override", "reason"), [("seed=range(0)", "has no values"), ("seed=glob(*)", "matches no")])
def test_a_setting_without_values_is_refused(override, reason):
    loader, sweep = load_command(["hydra.mode=MULTIRUN", override], RunMode.MULTIRUN)
    with pytest.raises(UserError, match=re.escape(f"{override} {reason}")):
        plan(sweep, loader, [override])


def test_a_job_whose_file_asks_for_one_job_at_a_time_runs_alone():
    overrides = ["experiment=alone,plain", *QUICK]
    loader, sweep = load_command(["--config-dir", "study", "hydra.mode=MULTIRUN", *overrides], RunMode.MULTIRUN)
    assert [job.runs_alone for job in plan(sweep, loader, overrides)] == [True, False]


@pytest.mark.slow
def test_the_offered_commands_run_the_values_of_both_files():
    words = ["-m", "--config-dir", "study", "experiment=rates,seeds", *QUICK, "hardware.num_workers=1"]
    refused = command(*words, "tracking=files", "hydra.sweep.dir=out")
    assert refused.returncode == 1 and not Path("out").exists()
    for arguments in read_commands(refused.stderr):
        assert command(*arguments).returncode == 0
    labels = set()
    for folder in Path("runs/sweeps").iterdir():
        labels.update(job.label for job in journal.read(folder).values())
    assert labels == {"algorithm.batch_size=2", "algorithm.batch_size=4", "seed=1", "seed=2"}
