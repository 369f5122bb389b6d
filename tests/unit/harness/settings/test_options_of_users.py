"""Options in a user's own folder: they win over ours, and may extend each other."""

import sys

import pytest
from composed import execution

from harness.commands import dispatch
from harness.commands.run.help_page import help_page
from harness.settings.composing import composed
from harness.settings.options import names_of
from twinclock_imports import VERSION


@pytest.fixture
def study(tmp_path, monkeypatch):
    monkeypatch.setattr("sys.path", [*sys.path])
    monkeypatch.setattr("sys.argv", ["run.py", "--config-dir", str(tmp_path)])
    (tmp_path / "problem").mkdir()
    (tmp_path / "config.yaml").write_text("of: another program\n")
    (tmp_path / "problem/table.yaml").write_text("# Mine.\ndefaults: [least_squares, _self_]\nfeatures: 3\n")
    (tmp_path / "problem/long_table.yaml").write_text("defaults: [table, _self_]\nsamples: 77\n")
    (tmp_path / "problem/unfinished.yaml").write_text("features: 3\n")
    return tmp_path


def test_a_users_option_overrides_a_built_in_option_of_the_same_name(study):
    assert composed(["problem=table"], study).problem.features == 3
    assert help_page(["problem=table", "--help"]).startswith("problem=table: Mine.")


def test_refusals_can_name_options_that_extend_others(study):
    composed([], study, as_hydra=True)
    assert names_of("problem", lambda problem: getattr(problem, "features", 0) == 3) == "long_table|table"


def test_the_busiest_link_is_the_slowest_on_a_route():
    edges = "hardware.network.edges=[[host0,east,0,5e10],[host1,west,0,5e10],[east,west,0.01,1e8]]"
    small = "problem=least_squares", "problem.samples=128", "budget.epochs=1", "hardware.num_workers=2"
    done = execution("algorithm=all_reduce", "hardware=sim_edges", edges, "hardware.network.devices_per_host=1", *small)
    assert done.metrics["sim/busiest_link"] == "east-west"


def test_a_preset_may_have_settings_for_one_algorithm():
    chosen = {name: composed(["experiment=finetune", f"algorithm={name}"]).algorithm for name in ("ddp", "diloco")}
    assert chosen["diloco"].period == 2 and "period" not in chosen["ddp"]
    assert chosen["diloco"].learning_rate == chosen["ddp"].learning_rate


def test_the_version_flag_prints_the_version_of_the_source(monkeypatch, capsys):
    monkeypatch.setattr("sys.argv", ["twinclock", "--version"])
    assert dispatch.main() == 0
    assert capsys.readouterr().out == f"twinclock {VERSION}\n"
