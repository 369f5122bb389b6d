"""A run's folder holds its baselines in a file of bounded size, and an earlier release's run says if it lacks one."""

import json
import shutil
from pathlib import Path

import pytest
from trained_runs import curve, write_baseline, write_sweep, write_trained

import twinclock
from harness.commands.sweeps.rebasing import rebase
from harness.compare.reading.runs import read_runs
from harness.records.baselines import Reference, add_baselines, read_baselines, shrink_curve
from harness.records.record import Record
from harness.target import Target

SPEEDUP = "simulated_time_to_target_speedup"
INTERPOLATION = 1e-3  # the error of a crossing between two of 100 rows


def write_holder(runs_dir: Path, rows: list[dict], target: Target | None = None) -> Path:
    """Write a run that takes 8 s to a loss of 0.5, and that holds a baseline with these rows."""
    baseline = write_baseline(runs_dir, "sgd", rows, target=target)
    run = write_trained(runs_dir / "run", "ddp", curve(8, epochs=20), baseline, target=target)
    add_baselines(Record(run), {"baseline": shrink_curve(Reference.from_record(Record(baseline)))})
    return run


def test_a_short_curve_is_stored_exactly(tmp_path: Path) -> None:
    rows = curve(2)
    del rows[3]["eval/accuracy"]
    stored = read_baselines(write_holder(tmp_path, rows) / "baselines.json")["runs"]["baseline"]
    assert stored.rows == rows and stored.manifest["num_workers"] == 1 and stored.summary["target/reached"]


@pytest.mark.parametrize("level", [0.99, 0.9, 0.5, 0.3])
def test_a_long_curve_is_thinned_and_keeps_its_times(tmp_path: Path, level: float) -> None:
    run = write_holder(tmp_path, curve(2, rows=5000))
    shutil.rmtree(tmp_path / "baselines")
    assert (run / "baselines.json").stat().st_size < 100_000
    speedup = twinclock.compare(run, target=level).to_dataframe()[SPEEDUP][0]
    assert speedup == pytest.approx(2 / 8, rel=0.02)  # the run's own 100 rows are interpolated too


def test_a_metric_that_does_not_fit_comes_from_the_cache_or_leaves_the_contest_open(tmp_path: Path) -> None:
    rows = [row | {f"eval/class{number}": row["train/loss"] for number in range(300)} for row in curve(2)]
    run = write_holder(tmp_path, rows)
    Record(run).rewrite([row | {"eval/class299": row["train/loss"]} for row in Record(run).rows()])
    assert (run / "baselines.json").stat().st_size < 100_000
    assert twinclock.compare(run, target="eval/class299<=0.5").to_dataframe()[SPEEDUP][0] == pytest.approx(2 / 8)
    shutil.rmtree(tmp_path / "baselines")
    assert twinclock.compare(run, target="eval/class299<=0.5").to_dataframe()["simulated_outcome"][0] == "undecided"
    assert twinclock.compare(run, target="eval/accuracy>=0.5").to_dataframe()[SPEEDUP][0] == pytest.approx(2 / 8)


def test_a_rebased_job_holds_the_best_baseline_of_its_sweep(tmp_path: Path) -> None:
    sweep = write_sweep(tmp_path, {0.1: [2], 0.2: [8]})
    list(rebase(read_runs([sweep])[0]))
    shutil.rmtree(tmp_path / "baselines")
    assert twinclock.compare(sweep / "0.2-0", target=0.6).to_dataframe()[SPEEDUP][0] == pytest.approx(
        1, rel=INTERPOLATION
    )


@pytest.mark.parametrize("text", ["", "[]", '{"runs": {"baseline": {"curve": 1}}}', '{"runs": {"baseline": 1}}'])
def test_the_cache_stands_in_for_a_damaged_file(tmp_path: Path, text: str) -> None:
    run = write_holder(tmp_path, curve(2))
    (run / "baselines.json").write_text(text)
    assert twinclock.compare(run, target=0.6).to_dataframe()[SPEEDUP][0] == pytest.approx(2 / 8, rel=INTERPOLATION)


@pytest.mark.parametrize("nest", [lambda runs: {"runs": runs}, lambda runs: runs], ids=["kept", "from_slurm"])
def test_the_files_of_earlier_releases_get_their_median_timing(tmp_path: Path, nest) -> None:
    summary = Record(write_baseline(tmp_path, "sgd", curve(2))).summary()
    entry = {"rows": curve(2), "summary": summary, "is_reused": True, "limit": "", "factors": [1.0, 3.0, 4.0]}
    (tmp_path / "file").write_text(json.dumps(nest({"baseline": entry, "alone": None})))
    ((role, stored),) = read_baselines(tmp_path / "file")["runs"].items()
    assert role == "baseline" and stored.factor == 3
    assert (stored.summary["target/time_s"], stored.rows[-1]["time/run_s"]) == pytest.approx((6, 30))


@pytest.mark.parametrize(("recorded", "asked"), [(Target(None), None), (Target(0.5), 0.6)], ids=["chosen", "typed"])
@pytest.mark.parametrize("workers", [[2], [2, 4]])
def test_an_old_run_does_not_beat_a_baseline_that_is_gone(
    tmp_path: Path, recorded: Target, asked: float | None, workers: list[int]
) -> None:
    baseline = write_baseline(tmp_path, "sgd", curve(1), target=recorded)
    for count in workers:
        for name, epoch_s in (("ddp", 1.0), ("gossip", 3.0)):
            folder = tmp_path / f"sweep/{name}{count}"
            write_trained(folder, name, curve(2, epoch_s), baseline, target=recorded, workers=count)
    assert set(twinclock.compare(tmp_path / "sweep", target=asked).to_dataframe()["simulated_outcome"]) == {"lost"}
    shutil.rmtree(tmp_path / "baselines")
    comparison = twinclock.compare(tmp_path / "sweep", target=asked)
    assert set(comparison.winners["outcome"]) == {"undecided"}
    assert "has no stored curve" in repr(comparison) and "curve is missing" in repr(comparison)


@pytest.mark.parametrize(("needs", "outcome"), [(8, "undecided"), (1, "lost")])
def test_a_weaker_sequential_row_does_not_stand_in_for_a_baseline_that_is_gone(
    tmp_path: Path, needs: int, outcome: str
) -> None:
    write_trained(tmp_path / "sweep/ddp", "ddp", curve(2), write_baseline(tmp_path, "sgd", curve(1)))
    write_trained(tmp_path / "sweep/sgd", "sgd(learning_rate=1)", curve(needs), workers=1)
    shutil.rmtree(tmp_path / "baselines")
    table = twinclock.compare(tmp_path / "sweep", target=0.6).to_dataframe().set_index("algorithm")
    assert table["simulated_outcome"]["ddp"] == outcome


def test_a_run_without_a_baseline_does_not_beat_that_of_another_row_which_is_gone(tmp_path: Path) -> None:
    write_trained(tmp_path / "sweep/ddp", "ddp", curve(4), write_baseline(tmp_path, "sgd", curve(1)))
    write_trained(tmp_path / "sweep/gossip", "gossip", curve(2), config={"baseline": "none"})
    write_trained(tmp_path / "sweep/sgd", "sgd(learning_rate=1)", curve(8), workers=1)
    shutil.rmtree(tmp_path / "baselines")
    table = twinclock.compare(tmp_path / "sweep", target=0.6).to_dataframe().set_index("algorithm")
    assert table["simulated_outcome"]["gossip"] == "undecided"


def test_a_run_that_never_had_a_baseline_can_beat_a_sequential_row(tmp_path: Path) -> None:
    write_trained(tmp_path / "ddp", "ddp", curve(2), config={"baseline": "none"})
    write_trained(tmp_path / "sgd", "sgd", curve(8), config={"baseline": "none"}, workers=1)
    table = twinclock.compare(tmp_path, target=0.6).to_dataframe().set_index("algorithm")
    assert table["simulated_outcome"]["ddp"] == "won"
