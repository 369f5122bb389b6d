"""What people read spells options as they are typed, and what programs match stays as it is."""

import json

import pytest
from trained_runs import curve, write_trained

import twinclock
from harness.compare.reports.assertions import departures
from harness.records.record import Record

DATA = {"partitioned": "harness.sampling.policies.Partitioned", "by_label": "harness.sampling.local_policies.ByLabel"}
ADAM = "algorithms.parts.optimizers.built_in.Adam"


def list_outputs(folder):
    comparison = twinclock.compare(folder)
    legend = " ".join(str(line.name) for line in comparison.figures["loss_over_time"].data)
    return [repr(comparison), comparison.to_markdown(), legend]


@pytest.fixture
def splits(tmp_path):
    for needs, (option, target) in enumerate(DATA.items(), start=2):
        write_trained(tmp_path / option, "ddp", curve(needs), config={"data": {"_target_": target}})
    return tmp_path


def test_a_built_in_class_is_shown_by_its_option(splits):
    for text in list_outputs(splits):
        assert "by_label" in text and "partitioned" in text and "ByLabel" not in text and "Partitioned" not in text


def test_records_keep_their_labels_and_have_the_options_of_wandb(splits):
    comparison = twinclock.compare(splits)
    assert [*comparison.to_dataframe()["algorithm"]] == ["ddp(data=Partitioned)", "ddp(data=ByLabel)"]
    for frame in (comparison.to_dataframe(), comparison.runs, comparison.evaluations):
        options = frame[["option.algorithm", "option.hardware", "option.problem"]].drop_duplicates()
        assert options.to_numpy().tolist() == [["ddp", "sim_numa2", "logistic_regression"]]


def test_a_table_that_was_stored_without_the_options_still_matches(splits):
    now = json.loads(twinclock.compare(splits).to_dataframe().to_json(orient="records"))
    stored = {"problem": "logistic_regression", "algorithm": "ddp(data=ByLabel)", "num_workers": 2}
    stored |= {"simulated_hardware": "sim_numa2", "simulated_time_s": 3.0}
    assert [*departures(now, [stored], 0.01)] == []


@pytest.mark.parametrize(("is_swept", "name"), [(True, "my_split"), (False, "ByLabel")])
def test_a_users_class_has_its_option_if_that_is_known_and_never_one_of_ours(tmp_path, is_swept, name):
    for needs, (option, target) in enumerate({"my_split": "mine.ByLabel", "partitioned": DATA["partitioned"]}.items()):
        run = write_trained(tmp_path / option, "ddp", curve(2 + needs), config={"data": {"_target_": target}})
        Record(run).amend({"group": "sweep", "varied": {"data": option}} if is_swept else {})
    for text in list_outputs(tmp_path):
        assert name in text and "by_label" not in text


def test_swept_options_of_one_class_keep_their_names(tmp_path):
    for option, decoupled in (("adam", False), ("adamw", True)):
        config = {"algorithm": {"optimizer": {"_target_": ADAM, "decoupled": decoupled}}}
        run = write_trained(tmp_path / option, f"ddp(optimizer={option})", curve(2 + decoupled), config=config)
        Record(run).amend({"group": "sweep", "varied": {"algorithm/optimizer": option}})
    for text in list_outputs(tmp_path):
        assert "ddp(optimizer=adamw)" in text and "ddp(optimizer=adam)" in text


def test_a_default_component_is_named_by_the_option_that_has_its_switches(tmp_path):
    parts = {"ddp": {"_target_": ADAM, "decoupled": True}, "ddp(optimizer=sgd)": {"_target_": "parts.PlainSGD"}}
    for needs, (label, optimizer) in enumerate(parts.items(), start=2):
        write_trained(tmp_path / str(needs), label, curve(needs), config={"algorithm": {"optimizer": optimizer}})
    assert [*twinclock.compare(tmp_path).runs["algorithm.optimizer"]] == ["adamw", "sgd"]


def test_a_switch_is_true_or_false(tmp_path):
    for is_on in (False, True):
        write_trained(tmp_path / str(is_on), "ddp", curve(2 + is_on), config={"algorithm": {"overlap": is_on}})
    for text in list_outputs(tmp_path):
        assert "overlap=true" in text and "overlap=false" in text and "True" not in text
