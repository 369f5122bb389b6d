"""A stored run resumes with the settings in its manifest, whichever defaults have changed since."""

import json

import pytest
from commands import ROOT, command, python

from harness.records.record import Record
from harness.settings.folders import CONF

QUICK = ["hardware.num_workers=2", "baseline=none", "tracking=files", "budget.observations=2", "target.loss=null"]
QUICK += ["checkpoint.every_s=600", "checkpoint.keep=1"]


def store_run(folder, *arguments, defaults):
    """Store a run as if some overrides had been the defaults of its release, and return its manifest."""
    done = command(*arguments, *QUICK, *defaults, f"hydra.run.dir={folder}", cwd=folder.parent)
    assert done.returncode == 0, done.stderr
    manifest = Record(folder).manifest()
    Record(folder).amend({"arguments": [word for word in manifest["arguments"] if word not in defaults]})
    return Record(folder).manifest()


def resume(folder, *arguments):
    done = command(f"resume={folder}", *arguments, cwd=folder.parent)
    assert done.returncode == 0, done.stderr
    return Record(folder).manifest()


def test_a_run_keeps_its_problem_its_hardware_and_the_defaults_of_settings_that_it_lacked(tmp_path):
    defaults = ["problem=digits_mlp", "hardware.network.latency_s=0.5", "~hardware.protocol.envelope_bytes"]
    defaults += ["target.resolution=0.3", "algorithm.learning_rate=0.07"]
    typed = ["algorithm=all_reduce", "hardware=sim_netns4", "hardware/compute=fixed", "problem.hidden_sizes=[4]"]
    before = store_run(tmp_path / "run", *typed, "budget.steps=4", defaults=defaults)
    after = resume(tmp_path / "run", "budget.steps=8")
    assert after["config"]["hardware"]["protocol"].pop("envelope_bytes") == 0
    assert after["config"] == before["config"] | {"budget": before["config"]["budget"] | {"steps": 8}}
    assert (after["tags"], after["name"]) == (before["tags"], before["name"])


@pytest.mark.slow
def test_the_server_of_a_run_of_release_0_7_stays_at_its_site(tmp_path):
    typed = ["algorithm=parameter_server", "problem=digits_mlp", "hardware=sim_wan", "budget.steps=4"]
    manifest = store_run(tmp_path / "run", *typed, defaults=["hardware.network.server_site=2"])
    manifest["versions"]["twinclock"] = "0.7.0"
    del manifest["format"], manifest["config"]["hardware"]["network"]["server_site"]
    del manifest["defaults"]["hardware.network"]["server_site"]
    (tmp_path / "run/manifest.json").write_text(json.dumps(manifest))
    assert resume(tmp_path / "run", "budget.steps=8")["config"]["hardware"]["network"]["server_site"] == 2


@pytest.mark.slow
def test_a_repeated_command_with_a_fixed_folder_keeps_its_problem(tmp_path):
    typed = ["algorithm=all_reduce", "hardware=sim_ethernet", "resume=auto"]
    before = store_run(tmp_path / "run", *typed, "budget.steps=4", defaults=["problem=digits_mlp"])
    for steps in (4, 8):
        done = command(
            *typed, f"budget.steps={steps}", *QUICK, f"hydra.run.dir={tmp_path / 'run'}", cwd=tmp_path, as_typed=True
        )
        assert done.returncode == 0 and ("has finished already" in done.stdout) == (steps == 4), done.stderr
    assert Record(tmp_path / "run").manifest()["tags"] == before["tags"]


@pytest.mark.slow
def test_resume_auto_finds_its_run_although_the_default_problem_has_changed(tmp_path):
    typed = ["algorithm=all_reduce", "hardware=sim_ethernet", "budget.steps=4", "resume=auto", *QUICK]
    earlier_release = f"""
import runpy
from harness.settings import default_problem, hydra_cache
hydra_cache._compositions.clear()
default_problem.USUAL_PROBLEM = "logistic_regression"
runpy.run_path({str(ROOT / "run.py")!r}, run_name="__main__")
"""
    assert python("-c", earlier_release, *typed, cwd=tmp_path).returncode == 0
    done = command(*typed, cwd=tmp_path, as_typed=True)
    assert done.returncode == 0 and "has finished already" in done.stdout, done.stdout + done.stderr
    (folder,) = tmp_path.glob("runs/20*/*")
    assert Record(folder).manifest()["tags"][2] == "logistic_regression"


@pytest.mark.slow
def test_a_repeated_command_finds_its_finished_run_although_a_default_has_changed(tmp_path):
    file = tmp_path / "study/algorithm/mine.yaml"
    file.parent.mkdir(parents=True)
    file.write_text("defaults: [all_reduce, _self_]\nlearning_rate: ${problem.minibatch_learning_rate}\n")
    typed = ["--config-dir=study", "algorithm=mine", "problem=digits_mlp", "hardware=sim_ethernet", "budget.steps=4"]
    store_run(
        tmp_path / "run", *typed, defaults=["hardware.network.latency_s=0.5", "problem.minibatch_learning_rate=0.01"]
    )
    done = command(*typed, *QUICK, f"hydra.run.dir={tmp_path / 'run'}", cwd=tmp_path)
    assert done.returncode == 0 and "has finished already" in done.stdout, done.stderr


@pytest.mark.slow
def test_a_run_resumes_with_a_copy_of_config_yaml_that_lacks_later_settings(tmp_path):
    copy = tmp_path / "study/mine.yaml"
    copy.parent.mkdir()
    text = (CONF / "config.yaml").read_text()
    copy.write_text(text)
    typed = ["--config-dir=study", "--config-name=mine", "algorithm=all_reduce", "problem=digits_mlp"]
    store_run(tmp_path / "run", *typed, "hardware=sim_ethernet", "budget.steps=4", defaults=[])
    lines = [line for line in text.splitlines() if not line.startswith(("evaluate_replicas:", "objective:"))]
    copy.write_text("\n".join(lines).replace("harness.commands.run.callbacks.Report", "harness.report.Report"))
    assert resume(tmp_path / "run", "budget.steps=8")["config"]["budget"]["steps"] == 8
