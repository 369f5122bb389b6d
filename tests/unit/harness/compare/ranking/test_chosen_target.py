"""A table without a target takes one, and so ranks its rows by what they learn in a given time."""

import json
import shutil

import pytest
from trained_runs import curve, write_baseline, write_trained

import twinclock
from harness.commands import compare as command
from harness.commands.sweeps.ending import conclude
from harness.compare.reading.runs import read_runs
from harness.compare.reports.records import records
from harness.compare.reports.upload import describe_comparison
from harness.records.record import Record
from harness.target import Target

NO_TARGET = Target(None)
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


def test_a_faster_epoch_that_learns_less_does_not_win_in_any_output(tmp_path, capsys):
    baseline = write_baseline(tmp_path, "sgd", curve(2, 4.0), target=NO_TARGET)
    add(tmp_path, "ddp", 1.0, 2.5, baseline=baseline)
    add(tmp_path, "diloco", 0.5, 10, baseline=baseline)
    title, conclusion, table = read_table(tmp_path)
    assert title.endswith("train/loss <= 0.5 (no target was set, so this is the worst final loss of the 2 rows)")
    assert "ddp is the fastest" in conclusion
    assert table["algorithm"].tolist() == ["ddp", "diloco"]
    assert table["simulated_outcome"].tolist() == ["won", "lost"]
    assert table["target_reason"][0] in title
    assert table["simulated_time_s"].tolist() == pytest.approx([2.5, 5])
    assert table["simulated_time_to_target_speedup"].tolist() == pytest.approx([8 / 2.5, 8 / 5])
    assert table["simulated_statistical_efficiency"].tolist() == pytest.approx([0.8, 0.2])
    assert table["simulated_final_loss"].tolist() == pytest.approx([0.2, 0.5])
    assert table["simulated_time_per_epoch_s"].tolist() == pytest.approx([1, 0.5])
    assert table["simulated_common_value"].tolist() == pytest.approx([0.2, 0.5])

    assert read_table(tmp_path, target=0.5)[2]["simulated_time_s"].tolist() == table["simulated_time_s"].tolist()
    paper = twinclock.compare(tmp_path).to_markdown()
    assert "the worst final loss of the 2 rows" in paper and "| time per epoch" in paper
    (part,) = describe_comparison(read_runs([tmp_path])[0])[1]
    assert ("ranked by", title) in part.headlines

    conclude(tmp_path)
    printed = capsys.readouterr().out
    assert title in printed and "\n1 ddp" in printed
    assert "the worst final loss of the 2 rows" in (tmp_path / "report.html").read_text()
    for path in tmp_path.rglob("summary.json"):
        assert json.loads(path.read_text()).keys().isdisjoint(["target/value", "speedup/time_to_target"])


@pytest.mark.parametrize(
    ("needs", "level", "whose"),
    [
        ([2.5], "0.2", "the row's final loss"),
        ([2.5, 10, 90], "0.5", "the worst final loss of the 2 best rows"),
        ([2.5, 2.5, 2.5, 90], "0.2", "the worst final loss of the 3 best rows"),
        ([2.5, 3, 5, 10, 90], "0.3334", "the worst final loss of the 3 best rows"),
        ([2.5, 2.5, 40, 50, 90], "0.2", "the worst final loss of the 2 best rows"),
        ([2.5, 5], "0.3334", "the worst final loss of the 2 rows"),
        ([2.5, 5000], "0.2", "the final loss of the only row that counts"),
    ],
)
def test_the_target_is_the_worst_final_loss_in_the_better_half(tmp_path, needs, level, whose):
    for number, epochs in enumerate(needs):
        add(tmp_path, f"method{number}", 1.0, epochs)
    assert read_table(tmp_path)[0].endswith(f"<= {level} (no target was set, so this is {whose})")


def test_a_second_network_does_not_move_the_target_and_all_seeds_reach_it(tmp_path):
    for latency_s in (0.001, 0.002):
        for seed, needs in enumerate((5, 10)):
            add(tmp_path, "ddp", 1.0, 2.5, latency_s=latency_s, seed=seed)
            add(tmp_path, "diloco", 0.5, needs, latency_s=latency_s, seed=seed)
    title, _, table = read_table(tmp_path)
    assert "<= 0.5 " in title
    assert table["simulated_runs_reached"].tolist() == [2, 2, 2, 2]


@pytest.mark.parametrize("needs", [10.05, 13])
def test_a_fast_row_that_learns_almost_as_much_wins(tmp_path, needs):
    add(tmp_path, "all_reduce", 3.0, 10)
    add(tmp_path, "ddp", 3.3, 10)
    add(tmp_path, "local_sgd", 1.0, needs)
    title, conclusion, _ = read_table(tmp_path)
    assert "the worst final loss of the 3 rows" in title
    assert "local_sgd is the fastest" in conclusion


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
    assert "target.value=0.2 " in comparison.undecided[0]
    (sentences,) = comparison.answers.values()
    assert "compare with target=0.2" in dict(sentences)["to decide"]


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
