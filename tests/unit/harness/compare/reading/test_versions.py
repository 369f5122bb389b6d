"""Runs from before and after an edit of the user's code or data are told apart."""

import gzip
import json

import pytest
from trained_runs import curve, write_trained

import twinclock
from harness.data_files.stamps import file_stamp
from harness.records.dependencies import FILE
from harness.records.record import Record

MINE = {"algorithm": {"_target_": "mine.Mine"}}
NET = {"problem": {"model": {"_target_": "models.Net"}}}


def add(folder, stamps, config, name="mine", needs=2, host="a", **more):
    """Write a run that is newer than the others, with stamps by "kind:name"."""
    number = len([*folder.iterdir()])
    run = write_trained(folder / f"{9 - number}", name, curve(needs), config=config, **more)
    Record(run).amend({"created": f"2026-01-0{number + 1}", "host": {"name": host}})
    (run / FILE).write_bytes(gzip.compress(json.dumps(stamps).encode()))


def list_rows(folder, **options):
    table = twinclock.compare(folder, **options).to_dataframe()
    return sorted(zip(table["problem"].str.removeprefix("logistic_regression"), table["algorithm"], strict=True))


@pytest.mark.parametrize("file", ["mine.py", "helpers.py"])
def test_an_edit_of_the_algorithm_gives_a_new_method_and_further_seeds_join_it(tmp_path, file):
    for seed, (stamp, needs) in enumerate((("old", 4), ("new", 2), ("new", 2))):
        add(tmp_path, {"file:/s/mine.py": "same", f"file:/s/{file}": stamp}, MINE, needs=needs, seed=seed)
    comparison = twinclock.compare(tmp_path)
    table = comparison.to_dataframe()[["algorithm", "simulated_runs", "simulated_time_s"]]
    assert table.to_numpy().tolist() == [["mine(code_version=2)", 2, 2], ["mine(code_version=1)", 1, 4]]
    assert f"versions: {file} changed between the runs" in repr(comparison)
    assert list_rows(tmp_path, roles={"algorithm.code_version": "repetition"}) == [("", "mine")]


def test_a_run_during_which_the_file_was_edited_has_the_version_that_it_loaded(tmp_path):
    for seed, stamp in enumerate(("old", "?old", "new")):
        add(tmp_path, {"file:/s/mine.py": stamp}, MINE, seed=seed)
    assert twinclock.compare(tmp_path).runs.sort_values("seed")["algorithm.code_version"].tolist() == [1, 1, 2]


def test_a_copy_of_the_project_is_the_same_version_until_it_is_edited(tmp_path):
    add(tmp_path, {"file:/s/mine.py": "old"}, MINE)
    add(tmp_path, {"file:/copy/mine.py": "old"}, MINE, seed=1)
    assert len(list_rows(tmp_path)) == 1
    add(tmp_path, {"file:/copy/mine.py": "new"}, MINE, seed=2)
    assert len(list_rows(tmp_path)) == 2


def test_another_algorithm_of_the_same_sweep_stays_one_row(tmp_path):
    for seed, stamp in enumerate(("old", "new")):
        stamps = {"file:/s/mine.py": stamp, "file:/s/models.py": "same"}
        add(tmp_path, stamps, MINE | NET, seed=seed)
        add(tmp_path, stamps, NET, name="ddp", seed=seed)
    assert list_rows(tmp_path) == [("", "ddp"), ("", "mine(code_version=1)"), ("", "mine(code_version=2)")]


@pytest.mark.parametrize(
    ("entry", "setting"), [("file:/s/models.py", "code_version"), ("tree:/s/train.csv", "data_version")]
)
def test_an_edit_of_the_model_or_the_data_gives_a_table_of_its_own(tmp_path, entry, setting):
    for stamp in ("old", "new"):
        add(tmp_path, {"file:/s/models.py": "same", entry: stamp}, NET, name="ddp")
    assert list_rows(tmp_path) == [(f"({setting}=1)", "ddp"), (f"({setting}=2)", "ddp")]


def test_time_stamps_of_other_hosts_variables_and_folders_of_results_make_no_version(tmp_path):
    for seed, (host, stamp) in enumerate((("a", "1"), ("a", "1"), ("b", "2"))):
        stamps = {"file:/s/train.csv": stamp, "variable:SLURM_JOB_ID": f"{seed}", "tree:/s/figures": f"{seed}"}
        add(tmp_path, stamps, NET, name="ddp", seed=seed, host=host)
    assert list_rows(tmp_path) == [("", "ddp")]


def test_a_simulation_of_other_code_is_no_twin(tmp_path):
    add(tmp_path, {"file:/s/mine.py": "old"}, MINE, kind="real")
    add(tmp_path, {"file:/s/mine.py": "new"}, MINE)
    assert "no simulated twin: algorithm.code_version is 1 here and 2 there" in repr(twinclock.compare(tmp_path))


@pytest.mark.parametrize(("source", "rows"), [("pass", 3), ("from yours import Yours", 4)])
def test_an_edit_of_another_own_algorithm_counts_only_if_this_one_may_import_it(tmp_path, source, rows):
    file = tmp_path / "mine.py"
    file.write_text(source)
    runs = tmp_path / "runs"
    runs.mkdir()
    for seed, stamp in enumerate(("old", "new")):
        stamps = {f"file:{file}": file_stamp(str(file)), "file:/s/yours.py": stamp}
        add(runs, stamps, MINE, seed=seed)
        add(runs, {"file:/s/yours.py": stamp}, {"algorithm": {"_target_": "yours.Yours"}}, name="yours", seed=seed)
    assert len(list_rows(runs)) == rows


TRACE = {"faults": {"availability": {"path": "trace.csv"}}}
TRACED = "input faults.availability.path"


def test_an_input_is_told_apart_by_its_content_on_any_host_and_in_any_folder(tmp_path):
    for seed, (host, stamp) in enumerate((("a", "?1#old"), ("a", "2#old"), ("b", "3#old"), ("c", "4#new"))):
        add(tmp_path, {f"{TRACED}:/{host}/trace.csv": stamp}, TRACE, seed=seed, host=host)
    comparison = twinclock.compare(tmp_path)
    assert comparison.runs.sort_values("seed")["faults.trace_version"].tolist() == [1, 1, 1, 2]
    assert "versions: trace.csv changed between the runs" in repr(comparison)


def test_a_stored_hash_of_the_ends_does_not_join_files_that_differ_in_their_middle(tmp_path):
    for seed, (host, stamp) in enumerate((("a", "1#~ends"), ("b", "2#~ends+old"), ("c", "3#~ends+new"))):
        add(tmp_path, {f"{TRACED}:/{host}/trace.csv": stamp}, TRACE, seed=seed, host=host)
    assert twinclock.compare(tmp_path).runs.sort_values("seed")["faults.trace_version"].tolist() == [1, 1, 2]


def test_runs_that_do_not_read_an_edited_input_stay_one_row(tmp_path):
    for seed, stamp in enumerate(("1#old", "2#new")):
        add(tmp_path, {f"{TRACED}:/s/trace.csv": stamp}, TRACE, seed=seed)
        add(tmp_path, {}, {}, seed=seed)
    assert len(list_rows(tmp_path)) == 3


@pytest.mark.parametrize(("earlier", "rows"), [("1", 1), ("0", 2), (None, 1)])
def test_an_input_is_compared_with_the_time_stamps_of_an_earlier_release(tmp_path, earlier, rows):
    graph = {"algorithm": {"mixing": {"path": "graph.txt"}}}
    add(tmp_path, {"tree:/s/graph.txt": earlier} if earlier else {}, graph)
    add(tmp_path, {"input algorithm.mixing.path:/s/graph.txt": "1#content"}, graph, seed=1)
    assert len(list_rows(tmp_path)) == rows


def test_data_that_the_users_code_reads_are_told_apart_by_their_content_on_any_host(tmp_path):
    for seed, (host, stamp) in enumerate((("a", "1#old"), ("a", "2#old"), ("b", "3#old"), ("c", "4#new"))):
        add(tmp_path, {"file:/s/train.csv": stamp}, NET, name="ddp", seed=seed, host=host)
    assert twinclock.compare(tmp_path).runs.sort_values("seed")["problem.data_version"].tolist() == [1, 1, 1, 2]


def test_data_that_the_users_code_reads_are_told_apart_in_copies_of_the_project(tmp_path):
    for seed, (project, stamp) in enumerate((("/a", "1#~ends+old"), ("/b", "2#~ends+old"), ("/c", "3#~ends+new"))):
        add(tmp_path, {f"file:{project}/data/train.csv": stamp}, NET, name="ddp", seed=seed)
        Record(tmp_path / f"{9 - seed}").amend({"places": {"folder": project, "working": project, "files": []}})
    assert twinclock.compare(tmp_path).runs.sort_values("seed")["problem.data_version"].tolist() == [1, 1, 2]
