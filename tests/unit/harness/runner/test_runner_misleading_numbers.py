"""A value counts only if a run holds it, a run that blew up has lost, and other runs do no harm to a run's numbers."""

import math
import random

import pytest
from composed import setup
from trained_runs import curve, write_baseline, write_trained

import twinclock
from harness.commands.sweeps.objective import read_objective
from harness.compare.ranking.baselines import shared
from harness.compare.reading.runs import read_runs
from harness.records.metrics import compare_at_common_value
from harness.runner.advice.remedies import merge_overrides, suggest_remedy
from harness.runner.baselines.setups import make_baseline
from harness.runner.evaluation.stalling import describe_stall
from harness.runner.program.making import make_program
from harness.target import BLEW_UP, Target, has_blown_up

TARGET = Target(0.5)
DIGITS = ("problem=digits_mlp", "hardware=sim_ethernet", "hardware/compute=fixed", "tracking=none")


def make_rows(loss_at, epochs=100.0):
    """Return the initial row, with a loss of 1, and probes that are 3% apart, with the losses `loss_at(epoch)`."""
    points = [0.1 * 1.03**number for number in range(round(math.log(10 * epochs, 1.03)))]
    return [
        {"progress/epoch": epoch, "progress/sample": 1000 * epoch, "progress/update": 100 * epoch}
        | {"time/run_s": epoch, "train/loss": loss_at(epoch) if epoch else 1.0}
        for epoch in (0, *points)
    ]


def make_noisy_rows(seed):
    dice = random.Random(seed)
    noise = dice.choice([0.005, 0.02, 0.05])
    return make_rows(lambda epoch: 0.4 + 0.6 / (1 + epoch) + dice.gauss(0, noise))


def blow_up(rows):
    return [row | {"train/loss": 22.5} if row["progress/epoch"] > 1 else row for row in rows]


def test_a_run_that_ends_once_its_target_is_confirmed_holds_it_at_the_time_of_a_longer_run():
    for seed in range(30):
        initial, *probes = make_noisy_rows(seed)
        count = next(count for count in range(len(probes)) if TARGET.is_confirmed(initial, probes[:count]))
        spike = probes[count] | {"train/loss": 0.9}  # the step after the decision may be as bad as it likes
        stopped = TARGET.summary([initial, spike], probes[:count])
        assert stopped["target/reached"] and stopped == TARGET.summary([initial, *probes[::7]], probes[:count])
        assert stopped == TARGET.summary([initial, *probes])


def test_both_runs_hold_their_common_value():
    for seed in range(10):
        curves = make_noisy_rows(seed), make_noisy_rows(seed + 100)
        value = compare_at_common_value(*curves, Target(0.0))["target/common_value"]
        assert value < 0.5 and all(Target(value).summary(rows)["target/reached"] for rows in curves)


@pytest.mark.parametrize(("last", "is_held", "blew_up"), [(0.6, True, False), (1.0, False, False), (22.5, False, True)])
def test_a_run_that_collapses_long_after_its_target_has_no_time_to_it(last, is_held, blew_up):
    rows = make_rows(lambda epoch: 1 / (1 + epoch) if epoch < 50 else last)
    found = TARGET.summary(rows)
    assert ("target/time_s" in found, "target/lost" not in found) == (is_held, is_held)
    assert has_blown_up(found, rows) == blew_up


@pytest.mark.parametrize("target", [None, 0.95])
def test_a_stored_run_that_blew_up_has_no_speedup_and_is_last(tmp_path, target):
    baseline = write_baseline(tmp_path, "sgd", curve(4))
    write_trained(tmp_path / "runs/fast", "fast", blow_up(curve(2, epoch_s=0.01)), baseline)
    write_trained(tmp_path / "runs/steady", "steady", curve(4, epoch_s=0.5), baseline)
    comparison = twinclock.compare(tmp_path / "runs", target=target)
    assert "blew up" in repr(comparison) and "undecided" not in repr(comparison)
    last = comparison.to_dataframe().iloc[-1].dropna()
    assert last["algorithm"] == "fast" and not [name for name in last.index if "speedup" in name]


@pytest.mark.parametrize("key", ["target/time_s", "speedup/throughput", "perf/time_per_epoch_s"])
def test_a_run_that_blew_up_has_the_worst_objective(monkeypatch, key):
    monkeypatch.setattr("harness.settings.invocation.Invocation.direction", "minimize")
    assert read_objective({BLEW_UP: True, "target/reached": False, "perf/time_per_epoch_s": 1.0}, key) == math.inf


COMPANY = {  # sequential jobs with a higher throughput than the baseline
    "blown up": blow_up(curve(30, epoch_s=0.1)),
    "short": curve(30, epoch_s=0.9, epochs=1),
    "slowly learning": curve(300, epoch_s=0.9),
    "rough": curve(3, epoch_s=0.99, rows=2),
}


@pytest.mark.parametrize("needs", [3, 30])
@pytest.mark.parametrize("company", COMPANY)
def test_another_job_takes_nothing_from_the_comparison_of_a_run(tmp_path, needs, company):
    write_trained(tmp_path / "a/job", "ddp", curve(2 * needs), write_baseline(tmp_path, "sgd", curve(needs)))
    write_trained(tmp_path / "b/job", "sgd(learning_rate=9)", COMPANY[company], workers=1)
    alone, among = (shared(read_runs(paths)[0])[0][0] for paths in ([tmp_path / "a"], [tmp_path / "a", tmp_path / "b"]))
    assert among.summary.get("target/common_value", 0) <= alone.summary.get("target/common_value", 0)
    assert among.summary.keys() >= alone.summary.keys() - {"speedup/baseline_tuned"} and not among.baseline.has_blown_up
    assert among.baseline.summary.get("target/uncertainty_frac", 0) <= 0.05 or needs == 30


@pytest.mark.parametrize(
    ("loss_at", "is_given_up"),
    [
        pytest.param(lambda epoch: 9.0 if 1 < epoch < 2 else 0.99, True, id="dead after a spike"),
        pytest.param(lambda epoch: 0.6 if epoch < 2 else 0.95, True, id="fallen back"),
        pytest.param(lambda epoch: 1 + epoch, True, id="rising"),
        pytest.param(lambda epoch: 1.0, False, id="plateau"),
        pytest.param(lambda epoch: 1 - 1e-4 * epoch, False, id="slow"),
        pytest.param(lambda epoch: 9.0 if epoch < 1 else 1 - 0.03 * math.log(epoch), False, id="recovering"),
        pytest.param(lambda epoch: 9.0 if epoch < 1 else 0.55, False, id="near the target"),
    ],
)
@pytest.mark.parametrize("noise", [0.0, 0.003])
def test_only_a_run_that_stays_dead_after_an_accident_is_given_up(loss_at, is_given_up, noise):
    dice = random.Random(0)
    initial, *probes = make_rows(lambda epoch: loss_at(epoch) + dice.gauss(0, noise))
    stalls = [count for count in range(1, len(probes)) if describe_stall(TARGET, initial, probes[:count])]
    assert bool(stalls) == is_given_up
    assert not stalls or 10 < probes[stalls[0]]["progress/epoch"] < 20


@pytest.mark.parametrize("samples", [400, 20000])
def test_a_run_with_the_steps_of_a_kernel_is_probed_at_the_same_sample_counts(samples):
    problem = "problem=least_squares", f"problem.samples={samples}", "problem.features=4", "target.loss=0.1"
    run = setup("algorithm=all_reduce", "algorithm.batch_size=1", "hardware=sim_ethernet", *problem).with_workers(1)
    own, baseline = (make_program(each, probes=True).probes for each in (run, make_baseline(run)))
    assert make_baseline(run).algorithm.releases_gil(run.problem) and own == baseline


@pytest.mark.parametrize("workers", [2, 8])
def test_suggested_replicas_are_two_and_need_no_note(workers):
    typed = ["algorithm=hogwild", "hardware=sim_numa2", f"hardware.num_workers={workers}"]
    typed += ["problem.synthetic_samples=2000"]
    advised = setup(*merge_overrides(typed, suggest_remedy("contention", setup(*typed), True, False)))
    assert advised.algorithm.sharing == "replica_per_worker" and not advised.preflight.notes
    assert advised.num_workers == 2


def test_suggested_local_steps_do_not_keep_the_rate_of_the_global_batch():
    typed = [
        "algorithm=all_reduce",
        "problem=mnist1d",
        "problem.samples=1000",
        "problem.test_samples=100",
        "hardware=sim_ethernet",
    ]
    slow = setup(*typed, "hardware.num_workers=8", "algorithm.learning_rate=0.2")
    settings = suggest_remedy("communication", slow, True, False, cost=3, run={"stat/steps_to_target": 1000})
    assert "algorithm=local_sgd" in settings and "algorithm.learning_rate=0.2" not in settings
