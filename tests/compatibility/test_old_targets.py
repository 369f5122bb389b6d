"""The `_target_` paths and manifests that earlier releases have stored still load.

`old_versions/conf_*.json` hold the YAML files that each version added or changed. `interrupted_run` has a checkpoint.
"""

import json
import shutil
from pathlib import Path

import composed
import pytest
from commands import CALIBRATION, command
from hydra import compose, initialize_config_dir

from harness.compare.reading.settings import settings
from harness.records.canonical import normalize_manifest
from harness.runner.identity import describe_run
from harness.settings.build import build

OLD = Path(__file__).with_name("old_versions")
GROUPS = ("algorithm/", "hardware/", "problem/", "data/", "tracking/")
NEEDS = {  # settings without a default
    "problem/custom": [
        "problem.model=torch.nn.Identity",
        "problem.dataset=builtins.list",
        "problem.loss=torch.nn.MSELoss",
    ],
    "problem/huggingface": ["problem.path=README.md"],
    "problem/table": ["problem.path=table.csv", "problem.label=label"],
}
USED_BY = {
    "algorithm/optimizer": ["algorithm=all_reduce"],
    "algorithm/schedule": ["algorithm=all_reduce"],
    "algorithm/compression": ["algorithm=all_reduce"],
    "algorithm/pipeline_schedule": ["algorithm=pipeline"],
    "algorithm/mixing": ["algorithm=stochastic_gradient_push"],
    "algorithm/partition": ["algorithm=federated"],
    "algorithm/devices": ["algorithm=federated"],
    "algorithm/availability": ["algorithm=federated"],
    "hardware/compute": ["hardware=sim_ethernet"],
    "hardware/memory": ["hardware=sim_numa2"],
    "hardware/network": ["hardware=netns4"],
    "hardware/protocol": ["hardware=sim_ethernet"],
}


def write_conf(folder, version):
    """Write the YAML files of a version, and return the names of those that it added or changed."""
    for each in range(1, version + 1):
        files = json.loads((OLD / f"conf_{each}.json").read_text())
        for name, text in files.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(text)
    return [name.removesuffix(".yaml") for name in files]


@pytest.mark.slow(except_for=["2"])
@pytest.mark.parametrize("version", [1, 2, 3])
def test_copied_yaml_files_build(version, tmp_path, monkeypatch):
    monkeypatch.setenv("TWINCLOCK_CALIBRATION", CALIBRATION)  # it has 4 cores
    composed.config()  # error messages read Hydra's configuration
    failures = {}
    names = [name for name in write_conf(tmp_path, version) if name.startswith(GROUPS) and "/shared/" not in name]
    with initialize_config_dir(str(tmp_path), version_base="1.3"):
        for name in names:
            group, _, option = name.rpartition("/")
            top = group.partition("/")[0]
            try:
                config = compose("config", [*USED_BY.get(group, []), f"{group}={option}", *NEEDS.get(name, [])])
                build(config[top], top)
            except Exception as error:
                failures[name] = str(error)
    assert not failures, "\n".join(map(str, failures.items()))


def test_a_run_with_old_targets_resumes_and_pairs_with_new_runs(tmp_path):
    """Commit b369b6d2 wrote the run, and ended at this loss without the fault."""
    run = shutil.copytree(OLD / "interrupted_run", tmp_path / "run")
    manifest = json.loads((run / "manifest.json").read_text())
    assert describe_run(composed.unchecked(*manifest["arguments"]), {}, None).pair_id == manifest["pair_id"]
    done = command(f"resume={run}", "faults.times_s=[]", cwd=tmp_path)
    assert done.returncode == 0 and "resuming from epoch 0.401" in done.stdout, done.stderr
    assert "_target_" not in done.stdout
    assert json.loads((run / "manifest.json").read_text())["versions"]["twinclock"] == "0.3.0"
    loss = json.loads((run / "summary.json").read_text())["train/loss"]
    assert loss == pytest.approx(2.1817299869411033, rel=1e-9)  # float64, which other processors round differently


def test_an_upgraded_manifest_has_the_added_settings_and_its_old_ids():
    text = (OLD / "interrupted_run/manifest.json").read_text()
    stored = json.loads(text)
    upgraded = normalize_manifest(stored)
    assert stored == json.loads(text) == upgraded | {"config": stored["config"]}
    assert normalize_manifest(upgraded) == upgraded
    assert "loader" not in stored["config"] and settings(upgraded, "hardware")["loader.seed_by"] == "position"
