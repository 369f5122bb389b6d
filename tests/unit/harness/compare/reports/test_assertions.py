"""The command line: tables as files, and assertions on them."""

import csv
import json

import pytest
from run_folders import write_run

from harness.commands.compare import compare, parser
from harness.errors import UserError


def command(*arguments):
    return compare(parser().parse_args([str(argument) for argument in arguments]))


def with_rows(run, *losses):
    rows = [{"train/loss": loss, "progress/sample": 9, "time/run_s": hash(run.name) / 9} for loss in losses]
    (run / "history.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return run


def test_equal_runs_may_differ_in_time_alone(tmp_path, capsys):
    first = with_rows(write_run(tmp_path / "a", comm__bytes_total=5, time__run_s=1.0), 0.5, 0.25)
    second = with_rows(write_run(tmp_path / "b", comm__bytes_total=5, time__run_s=2.0), 0.5, 0.25)
    assert command("--assert-equal", first, second) == 0


@pytest.mark.parametrize(
    ("losses", "sent", "key"),
    [((0.5, 0.2500000000000001), 5, "train/loss"), ((0.5,), 5, "rows"), ((0.5, 0.25), 6, "comm/bytes_total")],
)
def test_assert_equal_reports_a_differing_digit_row_or_byte(tmp_path, capsys, losses, sent, key):
    first = with_rows(write_run(tmp_path / "a", comm__bytes_total=5), 0.5, 0.25)
    second = with_rows(write_run(tmp_path / "b", comm__bytes_total=sent), *losses)
    assert command("--assert-equal", first, second) == 1
    (sentence,) = capsys.readouterr().out.splitlines()
    assert key in sentence and "a and" in sentence


def test_assert_equal_fails_on_a_result_that_only_one_run_has(tmp_path, capsys):
    first = with_rows(write_run(tmp_path / "a"), 0.5)
    second = with_rows(write_run(tmp_path / "b", comm__bytes_total=5), 0.5)
    for runs in ([first, second], [second, first]):
        assert command("--assert-equal", *runs) == 1
        assert "comm/bytes_total" in capsys.readouterr().out


def test_an_unreadable_run_fails_the_assertion(tmp_path, capsys):
    run = with_rows(write_run(tmp_path / "run"), 0.5)
    assert command("--assert-equal", run, tmp_path / "absent") == 1
    assert "absent" in capsys.readouterr().out


def test_sweeps_are_paired_by_name(tmp_path, capsys):
    for sweep, seeds in (("before", (0, 1)), ("after", (1, 0, 2))):
        for place, seed in enumerate(seeds):
            with_rows(write_run(tmp_path / sweep / str(place), seed=seed), 0.5 + seed)
    assert command("--assert-equal", tmp_path / "before", tmp_path / "after") == 1
    (sentence,) = capsys.readouterr().out.splitlines()
    assert str(tmp_path / "after/2") in sentence


def reached(time_s):
    return {"target__value": 0.33, "target__reached": time_s is not None, "target__time_s": time_s}


@pytest.mark.parametrize(("time_s", "status"), [(1.0, 0), (1.09, 0), (1.2, 1), (0.8, 1), (None, 1)])
def test_assert_within_accepts_only_differences_up_to_its_fraction(tmp_path, capsys, time_s, status):
    write_run(tmp_path / "then/run", **reached(1.0))
    write_run(tmp_path / "now/run", **reached(time_s))
    command(tmp_path / "then", "--json", tmp_path / "table.json")
    assert command(tmp_path / "now", "--assert-within", 0.1, tmp_path / "table.json") == status


@pytest.mark.parametrize(("epoch_s", "status"), [(1.07, 0), (1.2, 1)])
def test_assert_within_compares_predicted_times_and_not_the_simulators_errors(tmp_path, capsys, epoch_s, status):
    """From 1% to 7% is a change of 6% in what is predicted, not of six times."""
    for sweep, simulated_s in (("then", 1.01), ("now", epoch_s)):
        for kind, time_s in (("real", 1.0), ("simulated", simulated_s)):
            write_run(tmp_path / sweep / kind, kind, perf__time_per_epoch_s=time_s)
    command(tmp_path / "then", "--json", tmp_path / "table.json")
    assert command(tmp_path / "now", "--assert-within", 0.1, tmp_path / "table.json") == status


def test_one_seed_that_misses_its_target_fails_the_assertion(tmp_path, capsys):
    for seed in (0, 1):
        write_run(tmp_path / f"then/{seed}", seed=seed, **reached(1.0))
        write_run(tmp_path / f"now/{seed}", seed=seed, **reached(None if seed else 1.0))
    command(tmp_path / "then", "--json", tmp_path / "table.json")
    assert command(tmp_path / "now", "--assert-within", 0.1, tmp_path / "table.json") == 1


def test_repetitions_are_all_compared(tmp_path, capsys):
    for sweep, losses in (("before", (0.5, 0.6)), ("after", (0.5, 0.7))):
        for place, loss in enumerate(losses):
            with_rows(write_run(tmp_path / sweep / str(place)), loss)
    assert command("--assert-equal", tmp_path / "before", tmp_path / "after") == 1


def test_a_missing_row_fails_the_assertion(tmp_path, capsys):
    write_run(tmp_path / "run", **reached(1.0))
    write_run(tmp_path / "other", algorithm="svrg", **reached(1.0))
    command(tmp_path, "--json", tmp_path / "table.json")
    assert command(tmp_path / "run", "--assert-within", 0.1, tmp_path / "table.json") == 1
    assert "svrg" in capsys.readouterr().out


def test_csv_and_json_have_the_same_rows(tmp_path, capsys):
    for workers in (1, 2):
        write_run(tmp_path / f"runs/{workers}", workers=workers, **reached(1.0 + workers))
        write_run(tmp_path / f"runs/{workers} too", "simulated", workers=workers, **reached(1.0 + workers))
    assert command(tmp_path / "runs", "--json", tmp_path / "t.json", "--csv", tmp_path / "t.csv") == 0
    found = json.loads((tmp_path / "t.json").read_text())
    with (tmp_path / "t.csv").open() as file:
        lines = list(csv.DictReader(file))
    assert [row["real_time_s"] for row in found] == [2.0, 3.0] == [float(line["real_time_s"]) for line in lines]
    assert [row["time_to_target_error"] for row in found] == [0.0, 0.0]


@pytest.mark.parametrize(
    "arguments",
    [
        ["{run}", "--assert-within", "much", "{run}/summary.json"],
        ["{run}", "--assert-within", "nan", "{run}/summary.json"],
        ["{run}", "--assert-within", "0.1", "absent.json"],
        ["{run}", "--assert-within", "0.1", "{run}/summary.json"],
        ["{run}", "--csv", "absent/table.csv"],
    ],
)
def test_mistakes_are_refused(tmp_path, monkeypatch, capsys, arguments):
    monkeypatch.chdir(tmp_path)
    run = write_run(tmp_path / "run")
    with pytest.raises(UserError):
        command(*(each.format(run=run) for each in arguments))


def test_comparing_no_runs_is_a_failure(tmp_path, capsys):
    assert command(tmp_path) == 1
