"""A tuning keeps its trials when it is moved or copied, and when trials gain a field."""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from commands import module
from patience import PATIENCE_S

from harness.commands.tune.cases import Case
from harness.commands.tune.journal import TRIALS, Journal
from harness.tuning.trials import RATE, Result, Trial

TRIAL = Trial(Case(("algorithm=ddp",), "/project/study"), ((RATE, 0.5),), seed=3, stop_epochs=2.0)
LINE_OF_2AC14E8B = {
    "key": "5f0c1e0a9d7b4c21",
    "case": {
        "overrides": ["algorithm=ddp"],
        "config_dir": "/elsewhere/study",
        "hidden": [],
        "is_sequential": False,
        "is_real": False,
        "folder": "",
        "steps": 0,
    },
    "settings": [[RATE, 0.5]],
    "seed": 3,
    "stop_epochs": 2.0,
    "result": {"epochs": "inf", "time_s": "inf", "left": 0.25, "spent_epochs": 2.0, "error": "", "record": ""},
}


@pytest.mark.parametrize("lacking", [None, "steps"])
def test_a_stored_trial_is_found_by_its_fields(tmp_path, lacking):
    case = {key: value for key, value in LINE_OF_2AC14E8B["case"].items() if key != lacking}
    (tmp_path / TRIALS).write_text(json.dumps(LINE_OF_2AC14E8B | {"case": case}) + "\n")
    journal = Journal(tmp_path)
    assert journal.get(TRIAL) == Result(left=0.25, spent_epochs=2.0)
    race = replace(TRIAL, stop_epochs=1.5, first_epochs=0.5, hurdle=(1.0, 0.3))
    assert journal.get(race) == journal.get(TRIAL)
    for other in ({"folder": "/tuning/runs"}, {"overrides": ("algorithm=fsdp",)}):
        assert journal.get(replace(TRIAL, case=replace(TRIAL.case, **other))) is None


def test_a_copy_without_its_run_folders_never_uses_those_of_the_original(tmp_path):
    record = tmp_path / "original/runs/first"
    record.mkdir(parents=True)
    (record / "summary.json").write_text("{}")
    trial = replace(TRIAL, case=replace(TRIAL.case, folder=str(record.parent)))
    Journal(tmp_path / "original").add(trial, Result(record=str(record)))
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    assert Journal(tmp_path / "copy").get(trial).record == str(tmp_path / "copy/runs/first")
    shutil.rmtree(tmp_path / "copy/runs")
    assert Journal(tmp_path / "copy").get(trial) is None


def tune(project, *arguments):
    """Tune in a folder, and return the one entry of the answer and the journal's path."""
    done = module("harness.commands.tune", *arguments, "--json=out.json", cwd=project, timeout_s=10 * PATIENCE_S)
    assert done.returncode == 0, done
    (entry,) = json.loads((project / "out.json").read_text())
    return entry, next(project.glob(f"runs/tunings/*/{TRIALS}"))


@pytest.mark.slow
def test_a_project_that_is_copied_and_then_moved_repeats_no_trial(tmp_path):
    project = tmp_path / "first"
    (project / "study").mkdir(parents=True)
    (project / "rows.csv").write_text("x,label\n" + "".join(f"{x / 50},{int(x > 0)}\n" for x in range(-50, 50)))
    problem = ["problem=table", f"problem.path={project}/rows.csv", "problem.label=label", "target.loss=0.3"]
    run = ["algorithm=all_reduce", "hardware=sim_ethernet", "hardware.num_workers=2", "tracking=files"]
    first, journal = tune(project, "--config-dir=study", *problem, *run, "--seeds=1", "--jobs=1")
    lines = journal.read_text().splitlines(keepends=True)
    for carry, name in ((shutil.copytree, "my copy (2)"), (shutil.move, "moved")):
        project = Path(carry(project, tmp_path / name))
        entry, journal = tune(project, "resume=last")
        assert len(journal.read_text().splitlines()) == len(lines)
        assert entry["speedup"] == first["speedup"]
        assert all(Path(each).is_relative_to(project) for each in entry["runs"] + entry["baseline"]["runs"])
