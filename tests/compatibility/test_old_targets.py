"""The `_target_` paths and manifests that earlier releases have stored still load.

`old_versions/conf_*.json` hold the YAML files that each version added or changed. `interrupted_run` has a checkpoint.
`targets.txt` has every `_target_` of ours that conf/ or a stored run has had up to release 0.20.
"""

import json
import pkgutil
import re
import shutil
import sys
from copy import deepcopy
from pathlib import Path
from types import ModuleType

import composed
import pytest
import torch
from commands import CALIBRATION, command
from hydra import compose, initialize_config_dir

from algorithms.parts.optimizers.built_in import Momentum
from harness.api.objects import loaded
from harness.compare.reading.settings import settings
from harness.records.migrations.manifests import migrate_manifest_
from harness.records.migrations.names import RENAMED, find_current_name
from harness.records.record import Record
from harness.runner.identity import describe_run
from harness.settings.build import build
from harness.settings.composing import composed as compose_with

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


def test_a_migrated_manifest_has_the_added_settings_and_its_old_ids():
    stored = json.loads((OLD / "interrupted_run/manifest.json").read_text())
    migrated = Record(OLD / "interrupted_run").manifest()
    assert all(migrated[key] == stored[key] for key in stored.keys() - {"config", "versions"})
    assert "loader" not in stored["config"] and settings(migrated, "hardware")["loader.seed_by"] == "position"
    again = deepcopy(migrated)
    migrate_manifest_(again, OLD)
    assert again == migrated


def test_every_target_that_a_release_has_stored_loads():
    targets = set((OLD / "targets.txt").read_text().split())
    for file in OLD.with_name("releases").glob("*.jsonl"):
        targets.update(re.findall(r'"_target_":"((?:algorithms|hardware|harness)\.[\w.]+)"', file.read_text()))
    assert len(targets) > 200
    for target in targets:
        assert callable(pkgutil.resolve_name(find_current_name(target))), target
    assert not RENAMED.keys() & set(RENAMED.values())


def test_a_device_file_of_the_first_release_loads(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    text = json.loads((OLD / "conf_1.json").read_text())["hardware/compute/fixed.yaml"]
    assert "hardware.simulated.compute.Fixed" in text
    (tmp_path / "hardware/compute").mkdir(parents=True)
    (tmp_path / "hardware/compute/mine.yaml").write_text(text)
    config = compose_with(["hardware=sim_ethernet", "hardware/compute=mine"], tmp_path)
    assert type(build(config.hardware, "hardware").compute).__name__ == "Fixed"


def test_a_pickle_with_an_old_name_loads(tmp_path, monkeypatch):
    optimizer = build(
        composed.config("algorithm=all_reduce", "algorithm/optimizer=momentum").algorithm.optimizer, "part"
    )
    with monkeypatch.context() as earlier:
        for name in ("algorithms.common", "algorithms.common.optimizers"):
            earlier.setitem(sys.modules, name, ModuleType(name))
        sys.modules["algorithms.common.optimizers"].Momentum = Momentum
        earlier.setattr(Momentum, "__module__", "algorithms.common.optimizers")
        torch.save(optimizer, tmp_path / "old.pt")
    assert b"algorithms.common.optimizers" in (tmp_path / "old.pt").read_bytes()
    assert loaded(str(tmp_path / "old.pt")) == optimizer


def test_a_users_module_keeps_a_name_that_one_of_ours_once_had(tmp_path):
    target = "algorithms.common.optimizers.Adam"
    assert find_current_name(target, [str(tmp_path)]) != target
    (tmp_path / "algorithms/common").mkdir(parents=True)
    (tmp_path / "algorithms/common/optimizers.py").write_text("class Adam: ...")
    assert find_current_name(target, [str(tmp_path)]) == target
