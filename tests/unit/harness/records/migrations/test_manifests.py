"""The manifest of an earlier release states what its run did, once it is read."""

import json

import pytest
from composed import config
from omegaconf import OmegaConf
from run_folders import write_run

from harness.records.record import Record


def read_as(release, folder, settings, kind="simulated", **entries):
    """Return the configuration of a run that a release has stored with these settings."""
    file = write_run(folder, kind) / "manifest.json"
    manifest = json.loads(file.read_text()) | {"config": settings, "versions": {"twinclock": release}} | entries
    file.write_text(json.dumps(manifest))
    return Record(folder).manifest()["config"]


@pytest.mark.parametrize(
    ("hardware", "setting", "places"), [("sim_wan", "server_site", [2, 1]), ("sim_fat_tree", "server_leaf", [0, None])]
)
def test_an_old_runs_server_has_the_place_after_its_workers(tmp_path, hardware, setting, places):
    settings = OmegaConf.to_container(config("algorithm=federated", f"hardware={hardware}"))
    del settings["hardware"]["network"][setting]
    for num_workers, place in zip((2, 64), places, strict=True):
        migrated = read_as("0.7.0", tmp_path / str(num_workers), settings, num_workers=num_workers)
        assert migrated["hardware"]["network"].get(setting) == place
    assert setting not in read_as("0.8.0", tmp_path / "later", settings)["hardware"]["network"]


@pytest.mark.parametrize(("num_samples", "stated"), [(10**7, None), (10**8, False)])
def test_an_old_run_on_a_long_text_keeps_its_own_negatives(tmp_path, num_samples, stated):
    settings = OmegaConf.to_container(config("problem=word2vec"))
    del settings["problem"]["pool_negatives"]
    assert (
        read_as("0.7.0", tmp_path / "run", settings, num_samples=num_samples)["problem"].get("pool_negatives") is stated
    )


def test_a_real_run_of_release_0_3_had_no_bos_token_no_fused_kernels_and_no_shared_memory(tmp_path):
    settings = {"problem": {"_target_": "harness.problems.huggingface.causal_lm.CausalLM"}, "checkpoint": {}}
    settings |= {"algorithm": {"mesh": {}, "fused": True}, "hardware": {}}
    migrated = read_as("0.1.0", tmp_path / "run", settings, "real")
    assert migrated["problem"]["add_bos"] is migrated["algorithm"]["fused"] is False
    assert migrated["hardware"]["transport"] == "gloo"
