"""Runs without a partner are named, and the setting that keeps twins apart."""

import json

import pytest
from run_folders import write_run

from harness.compare.grouping.cells import cells
from harness.compare.grouping.twins import twins
from harness.compare.reading.runs import read_runs
from harness.compare.text.partners import alone, versions


def sentences(folder):
    return list(alone(twins(cells(read_runs([folder])[0]))))


@pytest.mark.parametrize(
    ("group", "key"),
    [("algorithm", "batch_size"), ("budget", "epochs"), ("problem", "seed"), ("hardware", "latency_s")],
    ids=str,
)
def test_the_setting_that_differs_is_named(tmp_path, group, key):
    write_run(tmp_path / "real", config={group: {key: 7}})
    write_run(tmp_path / "simulated", "simulated", config={group: {key: 8}})
    (sentence,) = sentences(tmp_path)
    assert f"{group}.{key}" in sentence and "7" in sentence and "8" in sentence


def test_seeds_without_a_twin_are_named(tmp_path):
    for seed in (0, 5):
        write_run(tmp_path / f"real {seed}", seed=seed)
    write_run(tmp_path / "simulated", "simulated")
    (sentence,) = sentences(tmp_path)
    assert "seed 5" in sentence


def test_an_algorithm_that_was_never_simulated_is_named(tmp_path):
    write_run(tmp_path / "real", algorithm="svrg")
    write_run(tmp_path / "simulated", "simulated")
    (sentence,) = sentences(tmp_path)
    assert "svrg" in sentence


def test_runs_that_are_all_real_or_all_simulated_need_no_twin(tmp_path):
    write_run(tmp_path / "real")
    assert not sentences(tmp_path)


def test_versions_that_differ_are_named_but_builds_are_not(tmp_path):
    for name, version in (("a", "2.13.0+cpu"), ("b", "2.13.0+cu126"), ("c", "2.14.0")):
        run = write_run(tmp_path / name)
        manifest = json.loads((run / "manifest.json").read_text()) | {"versions": {"torch": version, "numpy": "2"}}
        (run / "manifest.json").write_text(json.dumps(manifest))
    assert versions(read_runs([tmp_path / "a", tmp_path / "b"])[0]) == ""
    assert versions(read_runs([tmp_path])[0]) == "torch 2.13.0 and 2.14.0"


def write_on_hosts(folder, addresses):
    """Write a real run under torchrun whose ranks have these addresses."""
    manifest = write_run(folder, workers=len(addresses), hardware="torchrun") / "manifest.json"
    manifest.write_text(json.dumps(json.loads(manifest.read_text()) | {"facts": {"addresses": addresses}}))


def write_cluster_twin(folder, per_host):
    hardware = {"network": {"devices_per_host": per_host}, "protocol": {"_target_": "some.Gloo"}}
    write_run(folder, "simulated", workers=4, hardware="lab", config={"hardware": hardware})


def test_a_run_on_a_cluster_is_paired_with_the_model_that_has_as_many_hosts(tmp_path):
    write_on_hosts(tmp_path / "real", ["a", "a", "b", "b"])
    write_cluster_twin(tmp_path / "four hosts", per_host=1)
    (sentence,) = sentences(tmp_path)
    assert "the number of hosts is 2 here and 4 there" in sentence
    write_cluster_twin(tmp_path / "two hosts", per_host=2)
    write_cluster_twin(tmp_path / "three ranks and one", per_host=3)
    (pair,) = [pair for pair in twins(cells(read_runs([tmp_path])[0])) if pair.real]
    assert pair.simulated.first_run.config["hardware"]["network"] == {"devices_per_host": 2}
