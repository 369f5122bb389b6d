"""A table without a target takes one, and so ranks its rows by what they learn in a given time."""

import json
import shutil
from dataclasses import asdict

import pytest
from trained_runs import curve, write_baseline, write_trained

import twinclock
from harness.commands import compare as command
from harness.commands.sweeps.ending import conclude
from harness.compare.reading.runs import read_runs
from harness.compare.reports.records import records
from harness.compare.reports.upload import describe_comparison
from harness.records.record import Record
from harness.target import KEYS, Target

NO_TARGET = Target(None)
DILOCOS_LEVEL = "what diloco has after three quarters of its run"
ALONE = "the workers exchanged nothing: each trained alone, and the result is the average of their models"


def add(folder, name, epoch_s, needs, rows=40, baseline=None, latency_s=0.0, **more):
    """Write a run of ten epochs without a target, which ends with a loss of 1 / (1 + 10 / needs)."""
    folder /= f"{name}-{len([*folder.glob('*')])}"
    config = {"hardware": {"network": {"latency_s": latency_s}}}
    return write_trained(folder, name, curve(needs, epoch_s, rows=rows), baseline, NO_TARGET, config, **more)


def read_table(folder, **options):
    """Return the title, the conclusion and the records of a folder's only table."""
    comparison = twinclock.compare(folder, **options)
    ((title, sentences),) = comparison.answers.items()
    return title, sentences[0][1], comparison.to_dataframe()


def read_level(folder):
    """Return the value of the target that a folder's only table has chosen."""
    return float(read_table(folder)[2]["target"][0].split()[-1])


def test_a_faster_epoch_that_learns_less_does_not_win_in_any_output(tmp_path, capsys):
    baseline = write_baseline(tmp_path, "sgd", curve(2, 4.0), target=NO_TARGET)
    add(tmp_path, "ddp", 1.0, 2.5, baseline=baseline)
    add(tmp_path, "diloco", 0.5, 7.5, baseline=baseline)
    title, conclusion, table = read_table(tmp_path)
    assert title.endswith(f"train/loss <= 0.5 (no target was set, so this is {DILOCOS_LEVEL})")
    assert "use ddp on" in conclusion
    assert table["algorithm"].tolist() == ["ddp", "diloco"]
    assert table["simulated_outcome"].tolist() == ["won", "lost"]
    assert table["target_reason"][0] in title
    assert table["simulated_time_s"].tolist() == pytest.approx([2.5, 3.75])
    assert table["simulated_time_to_target_speedup"].tolist() == pytest.approx([8 / 2.5, 8 / 3.75])
    assert table["simulated_statistical_efficiency"].tolist() == pytest.approx([0.8, 2 / 7.5])
    assert table["simulated_final_loss"].tolist() == pytest.approx([0.2, 3 / 7])
    assert table["simulated_time_per_epoch_s"].tolist() == pytest.approx([1, 0.5])
    assert table["simulated_common_value"].tolist() == pytest.approx([0.2, 3 / 7])

    assert read_table(tmp_path, target=0.5)[2]["simulated_time_s"].tolist() == table["simulated_time_s"].tolist()
    paper = twinclock.compare(tmp_path).to_markdown()
    assert DILOCOS_LEVEL in paper and "| time per epoch" in paper
    (part,) = describe_comparison(read_runs([tmp_path])[0])[1]
    assert ("ranked by", title) in part.headlines

    conclude(tmp_path)
    printed = capsys.readouterr().out
    assert title in printed and "\n1 ddp" in printed
    assert DILOCOS_LEVEL in (tmp_path / "report.html").read_text()
    for path in tmp_path.rglob("summary.json"):
        assert json.loads(path.read_text()).keys().isdisjoint(["target/value", "speedup/time_to_target"])


@pytest.mark.parametrize(("kind", "unit"), [("simulated", "virtual s"), ("real", "s")])
def test_the_time_per_epoch_has_its_unit_in_the_ending_and_in_the_report(tmp_path, capsys, kind, unit):
    add(tmp_path, "ddp", 1.25, 2.5, kind=kind)
    conclude(tmp_path)
    assert f" 1.25 {unit}\n" in capsys.readouterr().out
    assert f"time per\nepoch\n({unit})" in (tmp_path / "report.html").read_text()


@pytest.mark.parametrize(
    ("needs", "level", "whose"),
    [
        ([2.5], "0.25", "method0"),
        ([2.5, 10, 90], "0.5715", "method1"),
        ([2.5, 2.5, 2.5, 90], "0.25", "method0"),
        ([2.5, 3, 5, 10, 90], "0.4", "method2"),
        ([2.5, 2.5, 40, 50, 90], "0.25", "method0"),
        ([2.5, 5], "0.4", "method1"),
        ([2.5, 5000], "0.25", "method0"),
    ],
)
def test_the_target_is_the_worst_level_in_the_better_half(tmp_path, needs, level, whose):
    for number, epochs in enumerate(needs):
        add(tmp_path, f"method{number}", 1.0, epochs)
    reason = f"no target was set, so this is what {whose} has after three quarters of its run"
    assert read_table(tmp_path)[0].endswith(f"<= {level} ({reason})")


def test_a_second_network_does_not_move_the_target_and_all_seeds_reach_it(tmp_path):
    for latency_s in (0.001, 0.002):
        for seed, needs in enumerate((5, 7.5)):
            add(tmp_path, "ddp", 1.0, 2.5, latency_s=latency_s, seed=seed)
            add(tmp_path, "diloco", 0.5, needs, latency_s=latency_s, seed=seed)
    title, _, table = read_table(tmp_path)
    assert "<= 0.5 " in title
    assert table["simulated_runs_reached"].tolist() == [2, 2, 2, 2]


@pytest.mark.parametrize("needs", [10.05, 13, 19])
def test_a_fast_row_that_learns_almost_as_much_wins(tmp_path, needs):
    add(tmp_path, "all_reduce", 3.0, 10)
    add(tmp_path, "ddp", 3.3, 10)
    add(tmp_path, "local_sgd", 1.0, needs)
    assert "use local_sgd on" in read_table(tmp_path)[1]


@pytest.mark.parametrize("trial", [{}, {"seed": 7}, {"kind": "real"}, {"hardware": "cpu"}], ids=str)
def test_a_short_trial_does_not_move_the_target(tmp_path, trial):
    for name, epoch_s, needs in (("ddp", 1.0, 2.5), ("diloco", 0.5, 7.5)):
        add(tmp_path, name, epoch_s, needs)
        short = curve(needs, epoch_s, epochs=1)
        config = {"budget": {"epochs": 1.0}, "hardware": {"network": {"latency_s": 0.0}}}
        write_trained(tmp_path / f"trial of {name}", name, short, None, NO_TARGET, config, **trial)
    assert "<= 0.5 " in read_table(tmp_path)[0]


@pytest.mark.parametrize(("epochs", "level"), [(1, 0.5), (2, 0.5), (5, 0.8)])
def test_a_run_under_another_condition_moves_the_target_unless_it_is_much_shorter(tmp_path, epochs, level):
    for name, epoch_s, needs in (("ddp", 1.0, 2.5), ("diloco", 0.5, 7.5)):
        add(tmp_path, name, epoch_s, needs)
    config = {"budget": {"epochs": float(epochs)}, "hardware": {"network": {"latency_s": 0.0}}}
    write_trained(tmp_path / "short", "gossip", curve(3 * epochs, epochs=epochs), None, NO_TARGET, config, workers=8)
    assert read_level(tmp_path) == pytest.approx(level, abs=1e-3)  # the target is rounded up to four digits


def test_two_rows_of_one_training_do_not_fill_the_better_half(tmp_path):
    for name, needs in (("ddp", 1), ("diloco", 7.5)):
        for every in (1, 2):
            config = {"checkpoint": {"every_epochs": every}}
            write_trained(tmp_path / f"{name}{every}", name, curve(needs), None, NO_TARGET, config)
    assert read_level(tmp_path) == 0.5


def test_a_slow_network_with_the_same_budget_of_seconds_is_no_trial(tmp_path):
    for latency_s, epochs in ((0.001, 10), (0.1, 2)):
        config = {"budget": {"epochs": None, "seconds": 10}, "hardware": {"network": {"latency_s": latency_s}}}
        write_trained(tmp_path / str(epochs), "ddp", curve(1.5, 10 / epochs, epochs), None, NO_TARGET, config)
    title, _, table = read_table(tmp_path)
    assert "<= 0.5 " in title
    assert table["simulated_runs_reached"].tolist() == [1, 1]


def test_every_condition_in_which_something_learns_has_a_winner(tmp_path):
    for workers, needs in ((2, 1), (4, 2), (16, 30), (64, 5000)):
        add(tmp_path, "all_reduce", 3.0, needs, workers=workers)
        add(tmp_path, "local_sgd", 1.0, needs, workers=workers)
    title, _, table = read_table(tmp_path)
    assert "<= 0.8 " in title and "with 16 workers" in title
    won = table[table["simulated_outcome"] == "won"]
    assert won["algorithm"].tolist() == ["local_sgd"] * 3
    assert won["num_workers"].tolist() == [2, 4, 16]


def test_each_clock_has_a_result(tmp_path):
    for name in ("hogwild", "downpour"):
        add(tmp_path, name, 1.0, 1)
        add(tmp_path, name, 1.0, 7.5, kind="real")
    table = read_table(tmp_path)[2]
    assert table["real_runs_reached"].tolist() == table["simulated_runs_reached"].tolist() == [1, 1]


@pytest.mark.parametrize(("name", "place", "loss"), [("good", 22, 0.95), ("good", 40, 0.4), ("poor", 40, 0.01)])
def test_one_outlier_does_not_let_a_poor_row_set_the_target(tmp_path, name, place, loss):
    curves = {"best": curve(0.5, rows=40), "good": curve(0.6, rows=40), "poor": curve(50, rows=40)}
    curves[name][place]["train/loss"] = loss
    for method, rows in curves.items():
        write_trained(tmp_path / method, method, rows, None, NO_TARGET)
    assert read_level(tmp_path) < 0.15


def test_the_row_that_sets_the_target_is_not_marked_for_ending_too_soon(tmp_path, capsys):
    rows = curve(2.5, rows=40)
    for place, row in enumerate(rows[1:]):
        row["train/loss"] += 0.01 * (-1) ** place
    write_trained(tmp_path / "noisy", "ddp", rows, None, NO_TARGET)
    add(tmp_path, "fsdp", 1.0, 1)
    conclude(tmp_path)
    printed = capsys.readouterr().out
    assert "what ddp has" in printed and "(^)" not in printed


def add_with_metric(folder, name, epoch_s, values, target, is_recorded=True):
    """Write a run that was given only a metric, which takes `values(epoch)`."""
    rows = [row | {target.metric: values(row["progress/epoch"])} for row in curve(2.5, epoch_s, rows=40)]
    record = Record(write_trained(folder / name, name, rows, None, target))
    record.amend({"config": record.manifest()["config"] | {"target": asdict(target)}})
    if not is_recorded:  # earlier releases had the metric only in the configuration
        record.finish({key: value for key, value in record.summary().items() if key not in KEYS}, "finished")


@pytest.mark.parametrize("is_recorded", [True, False])
def test_a_metric_without_a_value_ranks_the_table_and_a_row_that_overfits_loses(tmp_path, is_recorded):
    target = Target(None, "eval/loss")
    add_with_metric(tmp_path, "steady", 1.0, lambda epoch: 2 - epoch / 10, target, is_recorded)
    add_with_metric(tmp_path, "overfits", 0.1, lambda epoch: 1 + abs(epoch - 2) / 2, target, is_recorded)
    title, _, table = read_table(tmp_path)
    assert "time until eval/loss <= 1.25 " in title
    assert table["algorithm"].tolist() == ["steady", "overfits"]
    assert table["simulated_runs_reached"].tolist() == [1, 0]
    assert read_table(tmp_path, target=1.5)[0].endswith("eval/loss <= 1.5")


@pytest.mark.parametrize("target", [Target(0.4, "eval/accuracy"), Target(None, "eval/score", mode="max")], ids=repr)
def test_a_rising_metric_without_a_value_ranks_the_table(tmp_path, capsys, target):
    add_with_metric(tmp_path, "ddp", 1.0, lambda epoch: epoch / 10, target)
    add_with_metric(tmp_path, "diloco", 0.5, lambda epoch: epoch / 70, target)
    title, _, table = read_table(tmp_path)
    assert f"time until {target.metric} >= 0.1071 " in title  # 7.5 / 70, rounded down
    assert table["algorithm"].tolist() == ["ddp", "diloco"]
    assert table["simulated_time_s"].tolist() == pytest.approx([1.071, 0.5 * 70 * 0.1071])
    conclude(tmp_path)
    assert "0.143" in capsys.readouterr().out  # the final value of diloco


def test_a_metric_whose_name_hides_that_it_should_rise_gets_a_hint_and_no_winner(tmp_path):
    add_with_metric(tmp_path, "ddp", 1.0, lambda epoch: epoch / 10, Target(None, "eval/score"))
    add_with_metric(tmp_path, "diloco", 0.5, lambda epoch: epoch / 70, Target(None, "eval/score"))
    title, conclusion, _ = read_table(tmp_path)
    assert "set target.mode=max if it should rise" in title
    assert "names no winner" in conclusion


def test_runs_with_different_metrics_have_different_tables(tmp_path):
    add(tmp_path, "ddp", 1.0, 2.5)
    add_with_metric(tmp_path, "diloco", 1.0, lambda epoch: epoch / 10, Target(None, "eval/accuracy"))
    targets = twinclock.compare(tmp_path).to_dataframe()["target"]
    assert sorted(targets) == ["eval/accuracy >= 0.75", "train/loss <= 0.25"]


def test_a_stored_table_is_asserted_at_the_target_that_it_has_chosen(tmp_path):
    folder = add(tmp_path / "runs", "ddp", 1.0, 2.5)
    (row,) = records(read_runs([folder])[0])
    row |= {"target": "train/loss <= 0.2", "simulated_time_s": 10.0}  # an earlier release chose the final loss
    stored = tmp_path / "table.json"
    stored.write_text(json.dumps([{key: value for key, value in row.items() if not key.endswith("_per_s")}]))
    arguments = command.parser().parse_args([str(folder), "--assert-within", "0.1", str(stored)])
    assert command.compare(arguments) == 0
    Record(folder).rewrite(curve(5, rows=40))
    assert command.compare(arguments) == 1


def test_rows_that_miss_the_target_with_equal_losses_are_ordered_by_their_time(tmp_path):
    add(tmp_path, "first", 1.0, 2.5)
    add(tmp_path, "second", 1.1, 2.5)
    add(tmp_path, "slow", 3.0, 40)
    add(tmp_path, "fast", 2.0, 40.01)
    assert read_table(tmp_path)[2]["algorithm"].tolist() == ["first", "second", "fast", "slow"]


def test_rows_that_learn_alike_keep_the_order_of_their_throughput(tmp_path):
    for epoch_s in (1.02, 1.0, 3.0):
        add(tmp_path, "ddp", epoch_s, 3, latency_s=epoch_s)
    table = read_table(tmp_path)[2]
    assert table["simulated_time_per_epoch_s"].tolist() == pytest.approx([1.0, 1.02, 3.0])
    assert table["ranked_by"].tolist() == ["target/time_s"] * 3


def test_a_row_that_ended_before_the_leader_reached_the_target_gets_a_run_that_decides(tmp_path):
    add(tmp_path, "ddp", 1.0, 2.5)
    add(tmp_path, "fsdp", 1.5, 2.5)
    add(tmp_path, "diloco", 0.1, 10)
    comparison = twinclock.compare(tmp_path)
    assert comparison.winners["outcome"].tolist() == ["undecided"]
    assert "target.value=0.25 " in comparison.undecided[0]
    (sentences,) = comparison.answers.values()
    assert "compare with target=0.25" in dict(sentences)["to decide"]


@pytest.mark.parametrize(
    ("needs", "rows", "reason"),
    [((2000, 4000), 40, "the loss has hardly fallen"), ((2.5, 10), 3, "there are too few evaluations to choose one")],
)
@pytest.mark.parametrize("are_alike", [False, True])
def test_throughput_names_a_winner_only_among_methods_that_learn_alike(tmp_path, needs, rows, reason, are_alike):
    add(tmp_path, "ddp", 1.0, needs[0], rows)
    add(tmp_path, "diloco", 0.5, needs[0] if are_alike else needs[1], rows)
    title, conclusion, table = read_table(tmp_path)
    assert title.endswith(f"time per epoch (no target was set, and {reason})")
    assert table["algorithm"].tolist() == ["diloco", "ddp"]
    assert table["simulated_outcome"].tolist() == (["won", "lost"] if are_alike else ["undecided"] * 2)
    assert ("names no winner" in conclusion) != are_alike
    assert twinclock.compare(tmp_path).winners["won_by"].tolist() == ["diloco" if are_alike else None]


def test_a_damaged_history_leaves_the_order_of_the_throughput(tmp_path):
    add(tmp_path, "ddp", 1.0, 2.5)
    (add(tmp_path, "diloco", 0.5, 10) / "history.jsonl").write_text("no JSON\n{}\n")
    rows = records(read_runs([tmp_path])[0])
    assert [(row["algorithm"], row["simulated_outcome"]) for row in rows] == [
        ("diloco", "undecided"),
        ("ddp", "undecided"),
    ]


def test_a_diverged_run_has_no_time_to_the_target(tmp_path):
    add(tmp_path, "ddp", 1.0, 2.5)
    add(tmp_path, "diloco", 0.1, 1, run__status="diverged")
    table = read_table(tmp_path)[2]
    assert table["algorithm"].tolist() == ["ddp", "diloco"]
    assert table["simulated_runs_reached"].tolist() == [1, 0]


@pytest.mark.parametrize("rows", [3, 40])
@pytest.mark.parametrize(
    "stored",
    [{}, {"run__caveats": [{"kind": "no_exchange", "sentence": ALONE, "fix": ""}]}],
    ids=["as a text of an earlier release", "as a caveat"],
)
def test_a_run_that_never_averaged_cannot_win_and_its_row_says_why(tmp_path, capsys, rows, stored):
    add(tmp_path, "ddp", 1.0, 2.5, rows)
    add(tmp_path, "local_sgd", 0.1, 2.5, rows, run__warning=ALONE, **stored)
    assert read_table(tmp_path)[2]["simulated_outcome"].tolist() == ["won", "lost"]
    conclude(tmp_path)
    (row,) = [line for line in capsys.readouterr().out.splitlines() if line.startswith("2 local_sgd")]
    assert "never averaged" in row


def test_a_baseline_whose_folder_is_gone_still_gives_the_throughput(tmp_path):
    baseline = write_baseline(tmp_path, "sgd", curve(2, 4.0), target=NO_TARGET)
    add(tmp_path, "ddp", 1.0, 2.5, baseline=baseline)
    shutil.rmtree(baseline)
    comparison = twinclock.compare(tmp_path)
    assert comparison.to_dataframe()["simulated_throughput_speedup"].tolist() == pytest.approx([4])
    assert "missed" not in str(comparison.answers) + comparison.to_markdown()


def test_a_stored_table_that_was_ranked_by_throughput_is_still_asserted_that_way(tmp_path):
    add(tmp_path / "runs", "ddp", 1.0, 2.5)
    slow = Record(add(tmp_path / "runs", "diloco", 0.5, 10))
    stored = tmp_path / "table.json"
    stored.write_text(json.dumps(records(read_runs([tmp_path / "runs"])[0], chooses_targets=False)))
    arguments = command.parser().parse_args([str(tmp_path / "runs"), "--assert-within", "0.1", str(stored)])
    assert command.compare(arguments) == 0
    slow.finish(slow.summary() | {"perf/time_per_epoch_s": 0.6}, "finished")
    assert command.compare(arguments) == 1


def test_the_sequential_setting_that_learns_fastest_is_the_baseline(tmp_path):
    add(tmp_path, "ddp(learning_rate=0.001)", 0.9, 30, workers=1)
    add(tmp_path, "sgd(learning_rate=0.1)", 1.0, 2.5, workers=1)
    add(tmp_path, "ddp(learning_rate=0.1)", 1.0, 2.5, workers=2)
    (baseline,) = set(read_table(tmp_path)[2]["simulated_baseline"].dropna())
    assert "learning_rate=0.1" in baseline


def test_runs_are_ranked_together_only_if_they_have_taken_or_been_given_the_same_target(tmp_path):
    for name, level, typed in (("ddp", 0.5, 0.5), ("gossip", 0.5, None), ("diloco", 0.6, None)):
        record = Record(write_trained(tmp_path / name, name, curve(2), target=Target(level)))
        config = record.manifest()["config"]
        record.amend({"config": config | {"target": config["target"] | {"loss": typed}}})
    table = twinclock.compare(tmp_path).to_dataframe()
    assert sorted(map(sorted, table.groupby("problem")["algorithm"].agg(list))) == [["ddp", "gossip"], ["diloco"]]


def test_many_short_tries_do_not_outweigh_two_long_runs(tmp_path):
    for name, epoch_s, needs in (("ddp", 1.0, 2.5), ("diloco", 0.5, 7.5)):
        add(tmp_path, name, epoch_s, needs)
        for workers in (2, 4, 8):
            config = {"budget": {"epochs": 1.0}, "hardware": {"network": {"latency_s": 0.0}}}
            folder = tmp_path / f"try {name} {workers}"
            write_trained(folder, f"other_{name}", curve(needs, epochs=1), None, NO_TARGET, config, workers=workers)
    title, _, _ = read_table(tmp_path)
    assert "<= 0.5 " in title and "some shorter runs do not count" in title


def test_one_long_run_does_not_turn_a_study_into_tries(tmp_path):
    for workers, needs in ((2, 1), (16, 30)):
        for name, epoch_s in (("all_reduce", 3.0), ("local_sgd", 1.0)):
            add(tmp_path, name, epoch_s, needs, workers=workers)
    config = {"budget": {"epochs": 100.0}, "hardware": {"network": {"latency_s": 0.0}}}
    write_trained(tmp_path / "reference", "sgd", curve(1, epochs=100), None, NO_TARGET, config, workers=1)
    assert read_level(tmp_path) == pytest.approx(0.8, abs=1e-3)


@pytest.mark.parametrize("study", [[(2, 1), (16, 30)], [(2, 1), (4, 2), (16, 30)]], ids=str)
def test_longer_runs_under_one_condition_leave_the_other_conditions_their_results(tmp_path, study):
    for workers, needs in study:
        for name, epoch_s in (("all_reduce", 3.0), ("local_sgd", 1.0)):
            add(tmp_path, name, epoch_s, needs, workers=workers)
    config = {"budget": {"epochs": 40.0}, "hardware": {"network": {"latency_s": 0.0}}}
    for name in ("all_reduce", "local_sgd"):
        write_trained(tmp_path / f"long {name}", name, curve(1, epochs=40), None, NO_TARGET, config, workers=2)
    assert read_level(tmp_path) == pytest.approx(0.8, abs=1e-3)
