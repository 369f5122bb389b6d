"""Runs of every release share rows and twins with equal runs of all other releases, and only with those.

tests/support/release_runs.py has stored the runs in `releases/`. If a test fails after you have moved a class, add it
to harness/records/migrations/names.py. If you have added a setting, declare it `optional`.
"""

import json
import re
import shutil
import sys
from dataclasses import field, make_dataclass
from functools import cache, partial
from itertools import combinations, pairwise
from pathlib import Path
from types import ModuleType

import composed
import pytest
from commands import command
from omegaconf import OmegaConf
from release_runs import CASES, HARDWARE, STORED, is_at_least, list_arguments

from algorithms.all_reduce import AllReduce
from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.records.canonical import plain
from harness.records.manifest import host, manifest
from harness.runner.build import build_setup
from harness.runner.identity import describe_run
from twinclock_imports import VERSION

ROOT = Path(__file__).parents[2]
RELEASES = sorted((file.stem for file in STORED.glob("*.jsonl")), key=lambda name: [*map(int, name.split("."))])


@cache
def load_release(release):
    runs = map(json.loads, (STORED / f"{release}.jsonl").read_text().splitlines())
    return {run["folder"]: run for run in runs}


def write_run(folder, entries, summary):
    """Write a run as if this host had made it on idle cores. Hosts have their own rows, and disturbed runs yield."""
    summary = {key: value for key, value in summary.items() if not key.endswith("disturbed_frac")}
    folder.mkdir(parents=True)
    (folder / "manifest.json").write_text(json.dumps(entries | {"host": host()}))
    (folder / "summary.json").write_text(json.dumps(summary))
    return folder


def write_todays_run(folder, case, kind, *overrides):
    """Write the manifest that today's code gives a case. Results are borrowed, so that nothing has to train."""
    config = composed.config(*list_arguments(case, kind, VERSION), *overrides)
    setup = build_setup(config)
    info = describe_run(setup, OmegaConf.to_container(config, resolve=True), None)
    last = load_release(RELEASES[-1])[f"{case}/{kind}"]
    entries = plain(manifest(info, [])) | {"facts": last["manifest"]["facts"]}
    return write_run(folder, entries, last["summary"])


@pytest.fixture(scope="module")
def stored(tmp_path_factory):
    folder = tmp_path_factory.mktemp("releases")
    for release in RELEASES:
        for name, run in load_release(release).items():
            write_run(folder / release / name, run["manifest"], run["summary"])
    return folder


def list_folders(stored, case):
    return [stored / release / case for release in RELEASES if is_at_least(release, CASES[case][0])]


def rank(*folders):
    runs, skipped = read_runs(folders)
    assert not skipped
    return tables(runs)


def count_runs(*folders):
    """Return, for each row of the only table, the number of runs on each of its clocks."""
    (table,) = rank(*folders)
    return sorted([len(line.cell.runs) for line in row.lines] for row in table.rows)


def pair_with_next_and_last(folders):
    """Return the pairs of each release with its successor, and with today's code."""
    return [*pairwise(folders), *((folder, folders[-1]) for folder in folders[:-2])]


@pytest.mark.parametrize(
    "list_pairs",
    [
        pytest.param(pair_with_next_and_last, id="near"),
        pytest.param(partial(combinations, r=2), id="all", marks=pytest.mark.slow(all_cases=True)),
    ],
)
@pytest.mark.parametrize("case", CASES)
def test_any_two_releases_share_rows_and_twins(case, list_pairs, stored, tmp_path):
    for kind in HARDWARE:
        write_todays_run(tmp_path / "today" / kind, case, kind)
        write_todays_run(tmp_path / "next_seed" / kind, case, kind, "seed=1")
    folders = [*list_folders(stored, case), tmp_path / "today"]
    for first, second in list_pairs(folders):
        assert count_runs(first, second) == [[2, 2]]
        assert count_runs(first / "real", second / "simulated") == [[1, 1]]
        assert count_runs(first / "simulated", second / "real") == [[1, 1]]
    assert count_runs(*folders, tmp_path / "next_seed") == [[len(folders) + 1] * 2]
    assert count_runs(folders[0] / "real", tmp_path / "next_seed/simulated") == [[1], [1]]
    runs, _ = read_runs(folders)
    assert len({run.pair_id for run in runs}) == 1  # `replay` and W&B go by the stored id


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES)
def test_runs_of_the_command_join_the_stored_ones(case, stored, tmp_path):
    study = tmp_path / "study"
    study.mkdir()
    shutil.copy(ROOT / "tests/support/release_runs.py", study)
    for kind in HARDWARE:
        done = command(f"--config-dir={study}", *list_arguments(case, kind, VERSION), runs_dir=tmp_path)
        assert done.returncode == 0, done.stderr
    (table,) = rank(*list_folders(stored, case), tmp_path)
    (row,) = table.rows
    assert len(row.lines) == 2
    for baseline in table.baselines:
        assert len(baseline.cell.runs) + len(baseline.cell.replaced) == len(RELEASES) + 1


def test_baselines_of_all_releases_count_as_one_setting(stored):
    (table,) = rank(*list_folders(stored, "all_reduce"))
    assert [len(baseline.cell.runs) for baseline in table.baselines] == [len(RELEASES)] * 2


@pytest.mark.parametrize(
    ("case", "override"),
    [
        ("all_reduce", "algorithm.max_grad_norm=1.0"),
        ("all_reduce", "algorithm.optimizer.momentum=0.5"),
        ("local_sgd", "algorithm.evaluate=outer"),
        ("local_sgd", "+hardware.stragglers={1:2.0}"),
        ("custom", "problem.counting=never"),
        ("custom", "+problem.model.bias=false"),
    ],
)
def test_another_value_of_a_setting_has_its_own_row_and_no_twin(case, override, stored, tmp_path):
    write_todays_run(tmp_path / "today", case, "simulated", override)
    for folder in list_folders(stored, case):
        for kind in HARDWARE:
            assert sum(len(table.rows) for table in rank(folder / kind, tmp_path)) == 2


def test_threads_share_a_row_whatever_the_transport_of_processes_is(stored, tmp_path):
    for case, expected in {"hogwild": [[2]], "local_sgd": [[1], [1]]}.items():
        today = write_todays_run(tmp_path / case, case, "real", "hardware.transport=auto")
        assert count_runs(stored / "0.1" / case / "real", today) == expected


def test_users_class_may_move_and_gain_a_setting_but_not_change_its_default(tmp_path, monkeypatch):
    def write(module, kind, default, *overrides):
        added = [] if default is None else [("damping", float, field(default=default, kw_only=True))]
        monkeypatch.setitem(sys.modules, module, ModuleType(module))
        sys.modules[module].Mine = make_dataclass("Mine", added, bases=(AllReduce,), frozen=True)
        return write_todays_run(tmp_path / module, "all_reduce", kind, f"algorithm._target_={module}.Mine", *overrides)

    first = write("first", "real", None)
    unstated = write("unstated", "simulated", 0.5)
    assert count_runs(first, unstated) == [[1, 1]]
    assert count_runs(first, unstated, write("stated", "real", 0.5, "+algorithm.damping=0.5")) == [[2, 1]]
    assert count_runs(first, write("other", "real", 0.5, "+algorithm.damping=0.9")) == [[1], [1]]
    assert count_runs(unstated, write("changed", "simulated", 0.9)) == [[1], [1]]
    assert count_runs(unstated, write("changed_twin", "real", 0.9)) == [[1], [1]]


def test_text_from_a_users_class_is_among_the_defaults_only_if_the_configuration_has_it(tmp_path, monkeypatch):
    added = [("token", str, field(default="a secret", kw_only=True)), ("rule", str, field(default="sum", kw_only=True))]
    monkeypatch.setitem(sys.modules, "with_text", ModuleType("with_text"))
    sys.modules["with_text"].Mine = make_dataclass("Mine", added, bases=(AllReduce,), frozen=True)
    overrides = ["algorithm._target_=with_text.Mine", "+algorithm.rule=sum"]
    text = (write_todays_run(tmp_path / "run", "all_reduce", "real", *overrides) / "manifest.json").read_text()
    defaults = json.loads(text)["defaults"]["algorithm"]
    assert "token" not in defaults and defaults["rule"] == "sum"


def test_every_run_tells_its_release(stored, tmp_path):
    folders = [stored / release / "hogwild/real" for release in RELEASES]
    runs, _ = read_runs([*folders, write_todays_run(tmp_path / "today", "hogwild", "real")])
    assert [run.manifest["versions"]["twinclock"] for run in runs] == [*(f"{name}.0" for name in RELEASES), VERSION]


def test_changelog_begins_with_this_release_and_all_earlier_ones_have_stored_runs():
    newest, *earlier = re.findall(r"^## (\d+\.\d+) \(\d{4}-\d\d-\d\d\)$", (ROOT / "CHANGELOG.md").read_text(), re.M)
    assert VERSION.startswith(f"{newest}.")
    assert set(earlier) == set(RELEASES) - {newest}
