"""A contest is won, tied or undecided, and the sequential baseline competes in it."""

import re

import pytest
from planted_sweeps import Study
from trained_runs import curve, write_baseline, write_trained

import twinclock
from harness.compare.plots.winners import GREY
from harness.target import Target

SEEDS = range(3)


@pytest.fixture(scope="module")
def grid(tmp_path_factory):
    """The baseline takes 1 s an epoch. Each number of workers has another outcome."""
    study = Study(tmp_path_factory.mktemp("grid"))
    epochs_s = {
        2: ([3.0] * 3, [5.0] * 3),
        4: ([0.8] * 3, [2.0] * 3),
        8: ([0.5, 0.505, 0.495], [0.5] * 3),
        16: ([0.3, 0.5, 0.4], [0.45] * 3),
        32: ([0.7, 1.3, 0.9], [4.0] * 3),
    }
    for workers, (ddp_s, gossip_s) in epochs_s.items():
        for seed in SEEDS:
            study.add("ddp", ddp_s[seed], workers=workers, seed=seed)
            study.add("gossip", gossip_s[seed], workers=workers, seed=seed)
    return study.compare()


def test_the_conclusion_and_the_map_name_no_winner_that_is_slower_than_one_worker(grid):
    (answers,) = grid.answers.values()
    assert answers[0][1] == (
        "On sim_numa2, use ddp on 16 workers: it is 2.6x as fast as one worker.\n"
        "gossip is not clearly slower.\n"
        "More workers show no gain, since the throughput grows too little."
    )
    assert [note.text.replace("<br>", " ") for note in grid.figures["winners"].layout.annotations] == [
        "sequential 3.00x over ddp",
        "ddp 1.25x over sequential",
        "tie: ddp, gossip",
        "undecided: ddp, gossip",
        "undecided: ddp, sequential",
    ]
    assert [colour == GREY for colour in grid.figures["winners"].data[0].marker.color] == [True] + 4 * [False]


def test_the_column_outcome_has_the_baseline_and_the_promised_columns_do_not(grid):
    winners = grid.winners.astype(object).fillna("")
    assert winners["outcome"].tolist() == ["won", "won", "tied", "undecided", "undecided"]
    assert winners["won_by"].tolist() == ["sequential baseline", "ddp", "", "", ""]
    assert winners["winner"].tolist() == ["ddp", "ddp", "", "", "ddp"]
    assert winners["tied"].tolist() == ["", "", "gossip", "gossip", ""]
    rows = grid.to_dataframe().sort_values("num_workers").query("algorithm == 'gossip'")
    assert rows["simulated_outcome"].tolist() == ["lost", "lost", "tied", "undecided", "lost"]
    assert rows["simulated_ties_with_best"].tolist() == [False, False, True, True, False]
    assert "simulated_undecided" not in rows


def test_a_method_that_is_far_slower_with_both_seeds_is_not_tied(tmp_path):
    study = Study(tmp_path)
    for seed, epoch_s in enumerate((0.45, 0.54)):
        study.add("a", 0.3, seed=seed)
        study.add("b", epoch_s, seed=seed)
    text = repr(study.compare())
    assert "undecided against b" in text and not re.search(r"\btie", text)
    assert "to decide: these seeds cannot separate a from b: run about 3 seeds in all" in text


@pytest.mark.parametrize(("noise", "outcome"), [(0.0, "won"), (0.15, "undecided")])
def test_one_seed_does_not_decide_what_the_noise_decides(tmp_path, noise, outcome):
    for name, needs in (("a", 2), ("b", 2.8)):
        write_trained(tmp_path / name, name, curve(needs), target__noise_frac=noise, target__uncertainty_frac=noise)
    assert twinclock.compare(tmp_path).winners["outcome"].tolist() == [outcome]


@pytest.mark.parametrize(
    ("epochs_s", "sentence"),
    [
        ((2.0, 2.0, 2.0), "nothing beats one worker"),
        ((0.99, 1.0, 1.01), "nothing clearly beats one worker"),
        ((0.7, 1.3, 0.9), "these runs do not confirm that it is faster"),
    ],
)
def test_the_optimum_of_a_sweep_meets_the_baseline_too(tmp_path, epochs_s, sentence):
    study = Study(tmp_path)
    for seed in SEEDS:
        study.add("local", 3 * epochs_s[seed], seed=seed, typed={"period": 1})
        study.add("local", epochs_s[seed], seed=seed, typed={"period": 4})
    assert sentence in study.conclude()


@pytest.mark.parametrize(("epoch_s", "outcome"), [(0.5, "won"), (10.0, "undecided")])
def test_a_baseline_that_missed_the_target_has_lost_only_if_it_had_as_much_time(tmp_path, epoch_s, outcome):
    baseline = write_baseline(tmp_path, "sgd", curve(20))
    write_trained(tmp_path / "a", "a", curve(2, epoch_s), baseline)
    write_trained(tmp_path / "b", "b", curve(4, epoch_s), baseline)
    comparison = twinclock.compare(tmp_path)
    assert comparison.winners["outcome"].tolist() == [outcome]
    assert ("the baseline stopped before the leader" in repr(comparison)) == (outcome == "undecided")


@pytest.mark.parametrize("workers", [(2,), (2, 4)])
@pytest.mark.parametrize("names", ["a", "ab"])
def test_a_stalled_baseline_needs_tuning_and_leaves_times_to_draw(tmp_path, names, workers):
    study = Study(tmp_path)
    rows = curve(2, epoch_s=0.01, rows=20)
    for number, row in enumerate(rows[1:]):
        row["train/loss"] = 0.8 + 0.05 * (number % 3)
    study.baselines[0] = write_baseline(tmp_path, "sgd", rows)
    for count in workers:
        for number, name in enumerate(names, start=1):
            study.add(name, number / count, workers=count)
    assert "stalled" in study.conclude()
    text = repr(study.compare())
    assert "did not improve steadily in the second half of its run: repeat the runs with baseline=tuned" in text
    assert "too early" not in text and "larger budget" not in text
    figures = study.compare().figures
    assert figures["speedup_over_workers"].layout.title.text.startswith("Time to target")
    assert figures["statistical_efficiency_over_workers"].layout.title.text.startswith("Epochs to the target")


def test_a_baseline_that_falls_too_slowly_is_not_only_told_to_train_longer(tmp_path):
    study = Study(tmp_path)
    study.baselines[0] = write_baseline(tmp_path, "sgd", curve(1000, epoch_s=0.01))
    study.add("a", 1.0)
    expected = "which learned too slowly: up to the best train/loss that both reach, its speedup is 4.04x."
    assert study.conclude().endswith(expected) and " 4.04 = " in repr(study.compare())
    assert "too slowly to say when it meets the target: repeat the runs with baseline=tuned" in repr(study.compare())


def test_the_baseline_wins_a_condition_under_which_only_it_holds_the_target(tmp_path):
    study = Study(tmp_path)
    for name, epoch_s in (("a", 0.3), ("b", 0.6)):
        study.add(name, epoch_s, workers=2)
        study.add(name, epoch_s, workers=4, needs=40)
    assert study.compare().winners["won_by"].tolist() == ["a", "sequential baseline"]


def test_without_a_target_the_baseline_competes_in_throughput(tmp_path):
    none = Target(None)
    baseline = write_baseline(tmp_path, "sgd", curve(2), target=none)
    for name, epoch_s in (("a", 2.0), ("b", 4.0)):
        write_trained(tmp_path / name, name, curve(2, epoch_s), baseline, none)
    assert twinclock.compare(tmp_path).winners["won_by"].tolist() == ["sequential baseline"]


def test_the_baseline_of_a_fast_machine_beats_the_methods_of_a_slow_one(tmp_path):
    for hardware, epoch_s in (("fast", 0.1), ("slow", 1.0)):
        baseline = write_baseline(tmp_path, "sgd", curve(2, epoch_s), hardware=hardware)
        for name, speedup in (("a", 2), ("b", 1.5)):
            write_trained(
                tmp_path / f"{name}-{hardware}", name, curve(2, epoch_s / speedup), baseline, hardware=hardware
            )
    assert "a wins on sim_fast, and one worker wins on sim_slow" in repr(twinclock.compare(tmp_path))


def test_no_slower_method_beats_a_baseline_that_missed_the_target_with_one_seed(tmp_path):
    for seed, needs in enumerate((2, 2, 20)):
        baseline = write_baseline(tmp_path, "sgd", curve(needs), seed=seed)
        for name, epoch_s in (("a", 3.0), ("b", 4.0)):
            write_trained(tmp_path / f"{name}{seed}", name, curve(2, epoch_s), baseline, seed=seed)
    assert twinclock.compare(tmp_path).winners[["winner", "outcome"]].to_numpy().tolist() == [["a", "undecided"]]


def test_a_named_parallel_baseline_is_no_sequential_training(tmp_path):
    named = write_trained(tmp_path / "named", "ddp", curve(2), workers=2)
    for name, epoch_s in (("a", 3.0), ("b", 4.0)):
        write_trained(tmp_path / name, name, curve(2, epoch_s), named, config={"baseline": "an id"}, workers=4)
    assert twinclock.compare(tmp_path).winners["won_by"].tolist() == ["a"]


def test_a_row_that_repeats_the_baseline_does_not_tie_with_it(tmp_path):
    baseline = write_baseline(tmp_path, "sgd", curve(2))
    for name, epoch_s in (("sgd", 1.0), ("ddp", 2.0)):
        write_trained(tmp_path / name, name, curve(2, epoch_s), baseline, workers=1)
    assert twinclock.compare(tmp_path).winners["won_by"].tolist() == ["sgd"]


def test_throughput_does_not_beat_the_only_competitor_that_holds_the_target(tmp_path):
    study = Study(tmp_path)
    for name, epoch_s in (("a", 0.3), ("b", 0.6)):
        study.add(name, epoch_s, needs=40)
    assert study.compare().winners[["winner", "won_by"]].to_numpy().tolist() == [["a", "sequential baseline"]]


def test_a_map_has_the_conditions_under_which_one_method_meets_only_the_baseline(tmp_path):
    study = Study(tmp_path)
    for name, workers, epoch_s in (("a", 2, 2), ("b", 2, 3), ("a", 4, 2), ("b", 4, 3), ("a", 8, 0.25)):
        study.add(name, epoch_s, workers=workers)
    assert re.search("sequential 2.00x over a +sequential 2.00x over a +a 4.00x over sequential", repr(study.compare()))


def test_an_undecided_optimum_gets_its_seeds_although_the_algorithm_has_won(tmp_path):
    study = Study(tmp_path)
    for seed, epoch_s in enumerate((0.5, 0.6, 0.45)):
        study.add("ddp", 0.9, seed=seed)
        study.add("local", 0.5, seed=seed, typed={"period": 2})
        study.add("local", epoch_s, seed=seed, typed={"period": 4})
    comparison = study.compare()
    assert comparison.winners["won_by"].tolist() == ["local"] and "seeds in all" in repr(comparison)
