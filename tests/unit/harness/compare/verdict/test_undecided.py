"""A run that stopped before the leader's time has not lost."""

import json
import re
import shlex
from html import unescape

import pytest
from commands import command
from trained_runs import curve, keep_command, write_trained

import twinclock
from harness.commands.compare import compare, parser
from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.compare.verdict.decisions import choices, winner
from harness.records.record import Record

DECIDING = "budget.seconds=4.8 budget.until_target=true"  # 1.2 times the leader's 4 s


@pytest.fixture
def race(tmp_path, monkeypatch):
    """The folder of a run that stopped after 1 s, beside one that needs 4 s."""
    monkeypatch.chdir(tmp_path)
    write_trained(tmp_path / "leader", "ddp", curve(4))
    return write_trained(tmp_path / "short", "diloco", curve(20, epoch_s=0.1))


def test_every_output_says_undecided_and_shows_the_command_that_would_decide(race, capsys):
    keep_command(race, "algorithm=diloco", "sweep=seeds", "seed=0", "replay=a", "+budget.seconds=1", "x=[1, 2]")
    comparison = twinclock.compare(race.parent)
    expected = f"twinclock run algorithm=diloco 'x=[1, 2]' seed=0 budget.epochs=null {DECIDING}"
    assert comparison.undecided == [expected]
    call = 'twinclock.run with the same arguments and "budget.epochs=null", "budget.seconds=4.8"'
    assert all(call in text for text in (repr(comparison), unescape(comparison.to_html())))
    compare(parser().parse_args([str(race.parent)]))
    assert expected in capsys.readouterr().out
    assert "fastest simulated: undecided: ddp" in repr(comparison)
    table = comparison.to_dataframe()
    assert list(table["simulated_undecided"]) == [True, True] and table["simulated_deciding_command"][1] == expected


def test_the_deciding_command_has_all_seeds_the_new_target_and_the_runs_own_folders(tmp_path):
    write_trained(tmp_path / "leader", "ddp", curve(4))
    for seed in (0, 3):
        short = write_trained(
            tmp_path / f"{seed}", "diloco", curve(20, 0.1), seed=seed, config={"budget": {"steps": 9}}
        )
        keep_command(short, "budget.steps=9", "target.value=0.5", cwd=tmp_path, config_dirs=["/mine"])
    (found,) = twinclock.compare(tmp_path, target="eval/accuracy>=0.5").undecided
    target = "target.metric=eval/accuracy target.value=0.5 target.mode=max"
    words = f"-m --config-dir=/mine seed=0,3 {target} budget.epochs=null budget.steps=null {DECIDING}"
    assert found == f"(cd {shlex.quote(str(tmp_path))} && twinclock run {words})"


def test_without_a_recorded_command_the_settings_are_named(race):
    assert f"repeat diloco on sim_numa2 with 2 workers with budget.epochs=null {DECIDING}" in repr(
        twinclock.compare(race.parent)
    )


@pytest.mark.parametrize("config", [{"algorithm": {"schedule": {"final": 0.0}}}, {"data": {"order": "permuted"}}])
def test_a_run_that_needs_its_length_in_advance_is_given_a_budget_in_epochs(tmp_path, config):
    write_trained(tmp_path / "leader", "ddp", curve(4))
    write_trained(tmp_path / "short", "diloco", curve(20, epoch_s=0.1), config=config)
    assert twinclock.compare(tmp_path).undecided == ["budget.epochs=48"]


@pytest.mark.parametrize(("source", "is_decided"), [("search", True), ("user", False)])
def test_a_longer_run_with_another_rate_decides_only_if_both_rates_were_searched(tmp_path, source, is_decided):
    write_trained(tmp_path / "leader", "ddp", curve(4))
    for name, rate, epochs in [("short", 2.0, 10), ("long", 1.0, 48)]:
        config = {"algorithm": {"learning_rate": rate}, "budget": {"epochs": epochs}}
        folder = write_trained(tmp_path / name, "diloco", curve(99, 0.1, epochs=epochs), config=config)
        Record(folder).amend({"suited": ["algorithm.learning_rate"]})
        summary = json.loads((folder / "summary.json").read_text())
        (folder / "summary.json").write_text(json.dumps(summary | {"run/rate_source": source}))
    assert (not twinclock.compare(tmp_path).undecided) == is_decided


@pytest.mark.parametrize(("needs", "fastest"), [(20, "diloco(seconds=4.8,until_target=true)"), (99, "ddp")])
def test_a_longer_run_of_an_undecided_cell_decides_the_winner(race, needs, fastest):
    budget = {"budget": {"seconds": 4.8, "until_target": True}}
    write_trained(race.with_name("long"), "diloco", curve(needs, epoch_s=0.1, epochs=48), config=budget)
    text = repr(twinclock.compare(race.parent))
    assert f"fastest simulated: {fastest} on" in text and "undecided" not in text


def test_runs_that_diverged_or_ran_longer_than_the_leader_have_lost(tmp_path):
    write_trained(tmp_path / "leader", "ddp", curve(4))
    write_trained(tmp_path / "diverged", "diloco", curve(20, epoch_s=0.1), run__status="diverged")
    write_trained(tmp_path / "long", "gossip", curve(20))
    assert not twinclock.compare(tmp_path).undecided


def test_an_undecided_comparison_has_no_winner_for_the_simulator_to_pick(tmp_path):
    for kind in ("real", "simulated"):
        for name, rows in (("a", curve(4)), ("b", curve(5)), ("c", curve(20, epoch_s=0.1))):
            write_trained(tmp_path / f"{kind} {name}", name, rows, kind=kind)
    (table,) = tables(read_runs([tmp_path])[0])
    assert winner(table, "real") is None and not choices(table)


@pytest.mark.slow
@pytest.mark.parametrize("schedule", ["constant", "cosine"])
def test_running_the_printed_command_decides_the_winner(tmp_path, schedule):
    common = ["problem=digits_mlp", "hardware=sim_wan", "hardware.num_workers=2", "baseline=none", "tracking=files"]
    common.append(f"algorithm/schedule={schedule}")
    for own in (["algorithm=all_reduce", "budget.epochs=3"], ["algorithm=local_sgd", "budget.epochs=0.5"]):
        assert command(*own, *common, "budget.observations=4", "target.loss=1.6", runs_dir=tmp_path).returncode == 0
    (printed,) = twinclock.compare(tmp_path).undecided
    words = shlex.split(printed.strip("()"))
    done = command(*words[words.index("algorithm=local_sgd") :], runs_dir=tmp_path)
    assert done.returncode == 0, done.stderr
    comparison = twinclock.compare(tmp_path)
    assert not comparison.undecided
    assert re.search("conclusion: On sim_wan.*, use local_sgd", repr(comparison))
