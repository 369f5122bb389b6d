"""A run that only touches its target wins nothing, and the sequential baseline can win."""

import math
from dataclasses import replace

import pytest
from trained_runs import curve, write_baseline, write_trained

import twinclock
from harness.commands.sweeps.objective import read_objective
from harness.commands.tune import lines
from harness.commands.tune.answer import TunedRows
from harness.commands.tune.cases import baselines_of, rows_of
from harness.commands.tune.ending import list_tuning_doubts, print_ending
from harness.commands.tune.study import BestRow
from harness.crossing import DECIDING_GROWTH
from harness.records.record import Record
from harness.runner.rates.running import run_trial
from harness.settings.composing import composed
from harness.target import Target
from harness.terminal.console import Terminal
from harness.tuning.trials import BATCH, RATE, Result, Trial

ACCURATE = Target(None, "eval/accuracy", 0.84)


def make_rows(*accuracies):
    steps = curve(1, epochs=len(accuracies), rows=len(accuracies), batch=1000)
    return [row | {"eval/accuracy": each} for row, each in zip(steps, (0.1, *accuracies), strict=True)]


@pytest.fixture(scope="module")
def row():
    problem = "problem=least_squares", "problem.samples=400", "problem.features=4", "problem.condition=4"
    workers = "hardware=sim_ethernet", "hardware.num_workers=2", "algorithm.batch_size=8"
    return rows_of(["algorithm=all_reduce", *problem, *workers, "target.loss=0.1", "tracking=files"], [], None)[0][0]


def make_winner(folder, row, curves, *settings, first_seed=0, workers=2):
    runs = {}
    workers = 1 if row.case.is_sequential else workers
    for seed, rows in enumerate(curves, first_seed):
        record = write_trained(folder / f"{seed}", "sgd", rows, seed=seed, workers=workers)
        runs[seed] = Result(1.0, 1.0, record=str(record), spent_epochs=1.0)
    return BestRow(row, None, (*settings, (RATE, 0.1)), runs)


@pytest.mark.parametrize(
    ("accuracies", "steps"),
    [
        ((0.84, 0.86), 1),
        ((0.84, 0.47, 0.84, 0.85), 3),
        ((0.84, 0.8, 0.8, 0.8, 0.84, 0.85, 0.85), 5),
    ],
)
def test_a_crossing_counts_once_later_probes_have_decided_it(accuracies, steps):
    initial, *probes = make_rows(*accuracies)
    found = ACCURATE.summary([initial, probes[-1]], probes)
    assert found["stat/steps_to_target"] == pytest.approx(steps) and "target/lost" not in found
    assert ACCURATE.is_confirmed(initial, probes) and not ACCURATE.is_confirmed(initial, probes[:-1])


def test_a_trial_trains_on_until_its_crossing_is_decided(row):
    whole = run_trial(row.setup, Trial("", (), 0, 100.0))
    cut = run_trial(row.setup, Trial("", (), 0, 1.05 * whole.epochs))
    assert whole.spent_epochs >= DECIDING_GROWTH * whole.epochs and not whole.is_cut_short
    assert cut.epochs == whole.epochs and cut.is_cut_short


def test_a_trial_is_evaluated_only_from_its_first_epochs_on_and_ends_at_a_hurdle_that_it_misses(row):
    whole = run_trial(row.setup, Trial("", (), 0, 100.0))
    epochs, loss = whole.curve[len(whole.curve) // 2]
    passing = run_trial(row.setup, Trial("", (), 0, 100.0, first_epochs=epochs, hurdle=(epochs, 1.01 * loss)))
    assert passing.epochs == whole.epochs and passing.curve[1] == (epochs, loss)
    behind = run_trial(row.setup, Trial("", (), 0, 100.0, first_epochs=epochs, hurdle=(epochs, 0.99 * loss)))
    assert not behind.reached and behind.curve[-1] == (epochs, loss) and behind.samples < passing.samples


@pytest.mark.parametrize("is_old", [False, True])
def test_a_comparison_ranks_a_run_that_falls_back_as_a_miss(tmp_path, is_old):
    composed([], as_hydra=True)  # an objective reads the direction of Hydra's sweeper
    record = Record(write_trained(tmp_path / "a", "touching", make_rows(0.84, 0.85, 0.4), target=ACCURATE))
    assert read_objective(record.summary(), "target/time_s") == math.inf
    if is_old:
        touched = ACCURATE.summary(make_rows(0.84))
        del touched["target/decided"]
        record.finish(
            {key: each for key, each in record.summary().items() if key != "target/lost"} | touched, "finished"
        )
    assert "no run held the target" in repr(twinclock.compare(tmp_path))
    write_trained(tmp_path / "b", "steady", make_rows(0.5, 0.85, 0.83), target=ACCURATE)
    text = repr(twinclock.compare(tmp_path))
    assert "fastest simulated: steady" in text and "not held: 1 run" in text


@pytest.mark.parametrize(("needs", "fastest"), [(1, "the sequential baseline, in 1 virtual s: 2"), (3, "ddp")])
def test_the_baseline_can_win_a_comparison(tmp_path, needs, fastest):
    write_trained(tmp_path / "run", "ddp", curve(2), write_baseline(tmp_path, "sgd", curve(needs)))
    assert f"fastest simulated: {fastest}" in repr(twinclock.compare(tmp_path))


def test_the_answer_of_a_tuning_has_a_winning_baseline_a_wide_interval_and_the_cause_of_an_efficiency(tmp_path, row):
    (sequential,) = baselines_of([row])
    baseline = make_winner(tmp_path / "baseline", sequential, [curve(4, epoch_s=0.25)] * 2, (BATCH, 64))
    contest = TunedRows([baseline, make_winner(tmp_path / "row", row, [curve(1), curve(4)])])
    said = dict(lines.sentences(contest, []))
    assert said["baseline"].startswith("sequential, batch_size=64")
    assert said["efficiency"].startswith("2.00 for all_reduce") and "larger batch, 64" in said["efficiency"]
    entry = contest.entry(contest.rows[0])
    assert entry["speedup_low"] < entry["speedup"] < 1 < entry["speedup_high"] and not entry["loses_to_baseline"]
    (doubt,) = [doubt for doubt in list_tuning_doubts([contest], [contest.table], tmp_path) if doubt.command]
    assert "cannot separate one worker from" in doubt.sentence and int(doubt.command.split("--seeds ")[1]) > 2


@pytest.mark.parametrize(
    ("epochs_s", "outcome"),
    [((2.0, 2.1, 1.9), "lost"), ((1.0, 1.02, 0.99), "tied"), ((0.8, 1.5, 1.1), "undecided"), ((0.5, 0.5, 0.52), "won")],
)
def test_a_tuning_and_a_comparison_of_its_runs_have_the_same_outcome(tmp_path, row, epochs_s, outcome):
    (sequential,) = baselines_of([row])
    baseline = make_winner(tmp_path / "baseline", sequential, [curve(2)] * 3)
    contest = TunedRows([baseline, make_winner(tmp_path / "row", row, [curve(2, epoch_s) for epoch_s in epochs_s])])
    entry = contest.entry(contest.rows[0])
    assert (entry["outcome"], entry["loses_to_baseline"]) == (outcome, outcome == "lost")
    contest.amend_records()
    assert twinclock.compare(tmp_path / "row").to_dataframe()["simulated_outcome"].tolist() == [outcome]


def test_a_tuning_ends_with_the_command_of_the_row_that_it_recommends(tmp_path, row, capsys):
    (sequential,) = baselines_of([row])
    more = replace(row, case=row.case.with_workers(8))
    winners = [make_winner(tmp_path / "baseline", sequential, [curve(2)] * 3)]
    winners.append(make_winner(tmp_path / "few", row, [curve(2, epoch_s=0.5)] * 3))
    winners.append(make_winner(tmp_path / "more", more, [curve(2, epoch_s=0.499)] * 3, workers=8))
    print_ending(Terminal(), [TunedRows(winners)], None)
    assert "num_workers=2" in capsys.readouterr().out.partition("to repeat")[2]


def test_a_winners_command_keeps_the_launcher_of_its_trials(tmp_path, row):
    (sequential,) = baselines_of([row])
    winners = [make_winner(tmp_path / name, case, [curve(2)]) for name, case in (("sgd", sequential), ("row", row))]
    contest = TunedRows(winners, ["hydra/launcher=submitit_slurm"])
    words = contest.entry(contest.rows[0])["command"].split()
    assert "-m" in words and words[-1] == "hydra/launcher=submitit_slurm"


def test_no_slower_row_beats_a_tuned_baseline_that_missed_the_target_with_one_seed(tmp_path, row):
    (sequential,) = baselines_of([row])
    baseline = make_winner(tmp_path / "baseline", sequential, [curve(2), curve(2), curve(20)])
    contest = TunedRows([baseline, make_winner(tmp_path / "row", row, [curve(2, epoch_s=3.0)] * 3)])
    assert not contest.baseline.is_whole and contest.entry(contest.rows[0])["outcome"] == "undecided"


@pytest.mark.parametrize("first_seed", [0, 100])
def test_a_tunings_speedup_has_the_spread_of_the_baseline_with_any_seeds(tmp_path, row, first_seed):
    (sequential,) = baselines_of([row])
    baseline = make_winner(tmp_path / "baseline", sequential, [curve(2), curve(2.5), curve(5)])
    winner = make_winner(tmp_path / "row", row, [curve(2, epoch_s=0.25)] * 3, first_seed=first_seed)
    contest = TunedRows([baseline, winner])
    entry = contest.entry(contest.rows[0])
    assert entry["speedup"] == pytest.approx((2 * 2.5 * 5) ** (1 / 3) / 0.5) and entry["outcome"] == "won"
    assert entry["speedup_high"] > 2 * entry["speedup"]  # the row's own times are all equal

    close = make_winner(tmp_path / "close", row, [curve(2, epoch_s=1.0)] * 3, first_seed=first_seed)
    contest = TunedRows([baseline, close])
    assert contest.entry(contest.rows[0])["outcome"] == "undecided"


@pytest.mark.parametrize(
    ("baseline_needs", "row_needs", "outcome", "loses"),
    [
        ((20, 20), (2, 2), "won", False),
        ((20, 20), (2, 20), "undecided", False),
        ((20, 20), (20, 20), "lost", False),
        ((2, 2), (2, 20), "lost", True),
    ],
)
def test_every_row_has_an_outcome_if_seeds_miss_the_target(tmp_path, row, baseline_needs, row_needs, outcome, loses):
    (sequential,) = baselines_of([row])
    baseline = make_winner(tmp_path / "baseline", sequential, map(curve, baseline_needs))
    contest = TunedRows([baseline, make_winner(tmp_path / "row", row, map(curve, row_needs))])
    entry = contest.entry(contest.rows[0])
    assert (entry["outcome"], entry["loses_to_baseline"]) == (outcome, loses)
