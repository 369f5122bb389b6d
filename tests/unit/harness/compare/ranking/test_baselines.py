"""All rows of a problem and clock have one baseline: the best sequential setting."""

import shutil

import pytest
from trained_runs import curve, files, write_baseline, write_sweep, write_trained

import twinclock
from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.compare.text.answer import answer
from harness.records.record import Record
from harness.target import Target


def table_of(folder):
    (table,) = tables(read_runs([folder])[0])
    return table


def baseline_epochs(folder):
    """Return the epochs of each run's baseline, as its efficiency implies them, by the name of its folder."""
    runs = [run for line in table_of(folder).lines for run in line.cell.runs if "stat/efficiency_ratio" in run.summary]
    epochs = (run.summary["stat/efficiency_ratio"] * run.summary["stat/epochs_to_target"] for run in runs)
    return {run.directory.name: round(each, 6) for run, each in zip(runs, epochs, strict=True)}


def test_a_learning_rate_that_harms_its_own_baseline_gets_no_extra_speedup(tmp_path):
    sweep = write_sweep(tmp_path, {0.1: [2], 0.2: [8], 0.4: [99]})  # the last baseline misses the target
    before = files(tmp_path)
    assert baseline_epochs(sweep) == {"0.1-0": 2, "0.2-0": 2, "0.4-0": 2}
    comparison = twinclock.compare(sweep)
    assert "sgd(learning_rate=0.1) on sim_numa2, in 2 virtual s: only the best of the 3" in repr(comparison)
    assert set(comparison.to_dataframe()["simulated_baseline"]) == {"sgd(learning_rate=0.1) on sim_numa2"}
    assert files(tmp_path) == before


@pytest.mark.parametrize("lucky", [[1, 99], [1, 9], [1]], ids=["missed", "slower in the mean", "one seed"])
def test_one_lucky_seed_does_not_decide_the_baselines_setting(tmp_path, lucky):
    found = baseline_epochs(write_sweep(tmp_path, {0.1: [2, 3], 0.2: lucky}))
    assert len(found) == 2 + len(lucky) and all(epochs == 2 + int(name[-1]) for name, epochs in found.items())


def test_a_seed_that_the_best_baseline_setting_lacks_uses_its_median_run(tmp_path):
    assert baseline_epochs(write_sweep(tmp_path, {0.1: [1, 3, 2], 0.2: [99, 99, 99, 1]}))["0.2-3"] == 2


def test_several_seeds_that_the_best_baseline_setting_lacks_keep_its_spread(tmp_path):
    epochs = baseline_epochs(write_sweep(tmp_path, {0.1: [1, 3, 2], 0.2: [99, 99, 99, 9, 9, 99]}))
    assert [epochs[f"0.2-{seed}"] for seed in (3, 4, 5)] == [1, 3, 2]


def test_a_baseline_that_serves_several_seeds_widens_their_interval(tmp_path):
    baseline = write_baseline(tmp_path, "sgd", curve(2), seed=0)
    for seed, epochs in enumerate([2, 3, 4]):
        write_trained(tmp_path / "sweep" / str(seed), "gossip", curve(epochs), baseline, seed=seed)
    (line,) = table_of(tmp_path / "sweep").lines
    speedup = line.speedups["time_to_target"]
    # The mean of three runs and their one baseline have four times the variance of that mean alone.
    assert speedup.high / speedup.value == pytest.approx((line.time.high / line.time.value) ** 2)


def test_seeds_of_a_baseline_setting_are_pooled_whatever_their_budgets(tmp_path):
    sweep = write_sweep(tmp_path, {0.1: [3, 3]})
    for seed in (0, 1):
        baseline = write_baseline(
            tmp_path, "sgd(batch_size=9)", curve(2), seed=seed, config={"budget": {"epochs": 8 << seed}}
        )
        write_trained(sweep / f"open {seed}", "gossip", curve(4), baseline, seed=seed)
    assert set(baseline_epochs(sweep).values()) == {2}


def test_a_baseline_whose_folder_is_gone_still_counts(tmp_path):
    sweep = write_sweep(tmp_path, {0.1: [2], 0.2: [8]})
    shutil.rmtree(tmp_path / "baselines")
    assert baseline_epochs(sweep) == {"0.1-0": 2, "0.2-0": 2}


def test_baselines_are_found_if_runs_dir_was_typed_as_a_number(tmp_path):
    sweep = write_sweep(tmp_path, {0.1: [2], 0.2: [8]})
    for manifest in sweep.glob("*/manifest.json"):
        record = Record(manifest.parent)
        record.amend({"config": record.manifest()["config"] | {"runs_dir": 2026}})
    assert baseline_epochs(sweep) == {"0.1-0": 2, "0.2-0": 2}


def test_a_baseline_that_ran_for_another_target_is_measured_at_the_current_target(tmp_path):
    sweep = write_sweep(tmp_path, {0.1: [2], 0.2: [8]})
    for record in map(Record, (tmp_path / "baselines").iterdir()):
        record.finish(record.summary() | Target(0.9).summary(record.rows()), "finished")
    assert baseline_epochs(sweep) == {"0.1-0": 2, "0.2-0": 2}


@pytest.mark.parametrize(
    ("row", "counts"),
    [
        ({}, True),
        ({"workers": 2}, False),
        ({"comm__bytes_total": 8}, False),  # it has a server
        ({"config": {"hardware": {"intra_op_threads": 2}}}, False),
        ({"kind": "real"}, False),
        ({"run__status": "diverged"}, False),
        ({"search__trials": 4}, False),
    ],
    ids=str,
)
def test_a_row_is_a_baseline_if_it_is_sequential_training_on_the_same_clock(tmp_path, row, counts):
    sweep = write_sweep(tmp_path, {0.1: [2]})
    write_trained(sweep / "row", "mine", curve(1), **{"workers": 1} | row)
    assert baseline_epochs(sweep)["0.1-0"] == (1 if counts else 2)


def test_named_baselines_and_baselines_of_searches_are_not_replaced(tmp_path):
    sweep, slow = write_sweep(tmp_path, {0.1: [2]}), write_baseline(tmp_path, "sgd(batch_size=9)", curve(8))
    write_trained(sweep / "named", "gossip", curve(4), slow, config={"baseline": slow.name})
    write_trained(sweep / "search", "mine", curve(4), write_baseline(tmp_path, "mine", curve(1)))
    assert baseline_epochs(sweep) == {"0.1-0": 2, "named": 8, "search": 1}
    assert dict(answer(table_of(sweep)))["simulated baseline"].endswith("another baseline is kept for 2 rows")


@pytest.mark.parametrize(("needs", "is_best"), [(1, True), (3, False)])
def test_only_a_tuned_baseline_is_called_tuned(tmp_path, needs, is_best):
    sweep = write_sweep(tmp_path, {0.1: [2]}, speedup__baseline_tuned=False, speedup__tune_command="tune")
    tuned = write_baseline(tmp_path, "sgd(batch_size=9)", curve(needs))
    write_trained(
        sweep / "tuned", "gossip", curve(9), tuned, config={"baseline": "tuned"}, speedup__baseline_tuned=True
    )
    summaries = [line.cell.runs[0].summary for line in table_of(sweep).lines]
    assert [each["speedup/baseline_tuned"] for each in summaries] == [is_best, is_best]
    assert ("speedup/tune_command" in summaries[0]) != is_best


def test_the_simulators_error_is_computed_with_baselines_that_are_twins(tmp_path):
    for kind, needs in (("real", (2, 8)), ("simulated", (8, 2))):  # the clocks disagree on the best setting
        for batch, epochs in zip((1, 2), needs, strict=True):
            common = {"kind": kind, "config": {"algorithm": {"batch_size": batch}}}
            baseline = write_baseline(tmp_path, "sgd", curve(epochs, epoch_s=batch), **common)
            write_trained(tmp_path / f"{kind}{batch}", "ddp", curve(4), baseline, **common)
    assert [row.errors["throughput_speedup"].signed for row in table_of(tmp_path).rows] == pytest.approx([0, 0])
