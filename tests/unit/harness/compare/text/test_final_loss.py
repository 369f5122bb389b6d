"""Without a target, a comparison shows the final losses and names the lowest."""

import pytest
from planted_sweeps import Study
from trained_runs import curve

from harness.commands.sweeps.ending import conclude
from harness.records.record import Record


def add_without_target(study, name, epoch_s, needs, **more):
    """Write a job that ends with a loss of 1 / (1 + 10 / needs)."""
    record = Record(study.add(name, epoch_s, rows=curve(needs, epoch_s, rows=4), **more))
    kept = ("train/", "perf/", "progress/", "time/", "run/")
    summary = {key: value for key, value in record.summary().items() if key.startswith(kept)}
    record.finish(summary, "finished")
    record.amend({"config": record.manifest()["config"] | {"target": {"loss": None}}})


def test_the_fastest_row_does_not_do_best_if_it_has_learned_least(tmp_path, capsys):
    study = Study(tmp_path)
    add_without_target(study, "ddp", 1.0, 2.5, typed={"batch_size": 8})
    add_without_target(study, "ddp", 0.1, 30, typed={"batch_size": 256})
    assert "ddp is fastest at batch_size=256" in study.conclude() and "best" not in study.conclude()
    assert study.conclude().endswith("The lowest final train/loss is 0.2, that of ddp(batch_size=8).")
    comparison = study.compare()
    assert comparison.to_dataframe()["simulated_final_loss"].tolist() == pytest.approx([0.75, 0.2])
    assert "| 0.75 |" in comparison.to_markdown()
    conclude(tmp_path)
    (row,) = [line for line in capsys.readouterr().out.splitlines() if line.startswith("1 ddp")]
    assert " 0.75" in row


@pytest.mark.parametrize(
    ("needs", "ending"),
    [
        ((2.5, 10), "The final train/loss is 0.35 in all rows."),
        ((15, 30), "The lowest final train/loss is 0.35, that of a."),
        ((5, 30), "that of a, but its seeds overlap with those of b."),
    ],
)
def test_the_conclusion_says_if_the_lowest_loss_is_not_clearly_lower(tmp_path, needs, ending):
    study = Study(tmp_path)
    for seed in (0, 1):
        add_without_target(study, "a", 1.0, (2.5, 10)[seed], seed=seed)
        add_without_target(study, "b", 0.5, needs[seed], seed=seed)
    assert study.conclude().endswith(ending)


def test_the_setting_that_has_learned_most_in_equal_time_is_the_baseline(tmp_path):
    study = Study(tmp_path)
    add_without_target(study, "ddp", 0.9, 30, typed={"learning_rate": 0.001}, workers=1)
    add_without_target(study, "ddp", 1.0, 2.5, typed={"learning_rate": 0.1}, workers=1)
    add_without_target(study, "ddp", 1.0, 2.5, typed={"learning_rate": 0.1}, workers=2)
    (baseline,) = set(study.compare().to_dataframe()["simulated_baseline"].dropna())
    assert "learning_rate=0.1" in baseline
