"""Faults kill real workers and simulated ranks; the run restarts, and its time is accounted for."""

import math
import statistics
from dataclasses import dataclass, replace
from itertools import islice

import pytest
from composed import setup
from lasting import outcome_of, small, weights_of, with_seed

from algorithms.all_reduce import AllReduce
from experiments.lectures.goodput import exact_goodput
from hardware.real.control.stragglers import Straggler
from hardware.real.timing.host_clock import HostClock
from harness.core.checkpoints.faults import Faults
from harness.core.checkpoints.spent import PARTS
from harness.errors import UserError
from harness.runner.check import check_setup
from harness.runner.program.making import make_program

# five steps of 6 s, and a save of 1 s after the second and the fourth
TIMED = ["hardware=sim_ethernet", "hardware/compute=fixed", "hardware.compute.seconds_per_sample=1.0"]
TIMED += ["checkpoint.every_s=12", "checkpoint.save_s=1", "faults.detect_s=2", "faults.restart_s=3"]
TIMED += ["budget.observations=5"]


def parts(summary):
    assert sum(summary[f"goodput/{part}"] for part in PARTS) == pytest.approx(summary["time/run_s"], rel=1e-12)
    return [round(summary[f"goodput/{part}"], 2) for part in PARTS]  # messages take some milliseconds


@pytest.mark.slow(except_for=["times_s2-productive_save_lost_detect_restart2"])
@pytest.mark.parametrize(
    ("times_s", "productive_save_lost_detect_restart"),
    [
        ([100], [30, 2, 0, 0, 0]),
        ([7], [30, 2, 7, 2, 3]),  # before the first checkpoint
        ([12.5], [30, 2, 12.5, 2, 3]),  # in its save
        ([20, 24], [30, 2, 7, 4, 5]),  # the second one in the restart
        ([31.9], [30, 2, 5.9, 2, 3]),  # in the last step
    ],
)
def test_a_run_pays_for_saves_lost_steps_detection_and_restarts(times_s, productive_save_lost_detect_restart, tmp_path):
    outcome = outcome_of(small(*TIMED, f"faults.times_s={times_s}"), tmp_path)
    summary, rows = outcome.summary, outcome.rows
    assert parts(summary) == productive_save_lost_detect_restart
    assert summary["goodput/frac"] == pytest.approx(30 / summary["time/run_s"], rel=1e-3)
    assert summary["perf/time_per_epoch_s"] == summary["time/run_s"] == pytest.approx(rows[-1]["time/run_s"])
    assert [row["progress/sample"] for row in rows if "train/loss" in row] == [*range(0, 61, 12)]


def test_slowdowns_keep_their_time_across_a_restart(tmp_path):
    chosen = small(*TIMED, "faults.times_s=[7]")
    chosen = replace(chosen, hardware=replace(chosen.hardware, slowdowns={1: {1.0: 2.0, 12.0: 1.0}}))
    assert parts(outcome_of(chosen, tmp_path).summary)[0] == 30


def test_too_many_faults_end_the_run(tmp_path):
    outcome = outcome_of(small(*TIMED, "faults.mtbf_s=0.1", "faults.max_restarts=3"), tmp_path)
    assert "more faults than faults.max_restarts=3" in str(outcome.failure)


def test_hosts_fail_at_their_rate_whatever_their_number_of_ranks():
    faults = [*islice(Faults(mtbf_s=30.0).schedule(0, hosts=[0, 0, 1, 1, 2]), 2500)]
    assert {each.rank for each in faults} == {0, 2, 4}
    assert faults[-1].time_s / 2500 == pytest.approx(10, rel=4 / math.sqrt(2500))  # four standard errors


STEPS = 10
WORK_S = 127  # of a step
SAVE_S = 10
RESTART_S = 300
MTBF_S = 811  # of both hosts together


def set_up_dalys_model():
    """Return a run on two failing hosts that saves after every step but the last."""
    machine = ["hardware=sim_ethernet", "hardware.num_workers=2", "hardware/compute=fixed"]
    problem = ["problem=least_squares", f"problem.samples={2 * STEPS}", "problem.features=2", "target.loss=null"]
    algorithm = ["algorithm=all_reduce", "algorithm.batch_size=1", "algorithm.learning_rate=0.001"]
    times = [f"hardware.compute.seconds_per_sample={WORK_S}", f"checkpoint.every_s={WORK_S}"]
    times += [f"checkpoint.save_s={SAVE_S}", f"faults.mtbf_s={2 * MTBF_S}"]  # this setting is for a single host
    times += [f"faults.detect_s={RESTART_S / 4}", f"faults.restart_s={3 * RESTART_S / 4}"]
    return setup(*machine, *problem, *algorithm, *times, "budget.epochs=1", "budget.observations=1", "tracking=files")


@pytest.mark.slow
def test_goodput_over_many_seeds_matches_dalys_formula(tmp_path):
    saved_steps_s = (STEPS - 1) * WORK_S / exact_goodput(WORK_S, SAVE_S, RESTART_S, MTBF_S)
    expected_s = saved_steps_s + WORK_S / exact_goodput(WORK_S, 0, RESTART_S, MTBF_S)
    run = set_up_dalys_model()
    times_s = [outcome_of(with_seed(run, seed), tmp_path / str(seed)).summary["time/run_s"] for seed in range(50)]
    standard_error_s = statistics.stdev(times_s) / len(times_s) ** 0.5
    assert statistics.fmean(times_s) == pytest.approx(expected_s, abs=3 * standard_error_s)
    assert standard_error_s < 0.05 * expected_s


@pytest.mark.slow(except_for=["0", "1"])
@pytest.mark.parametrize("seed", range(4))
def test_each_seed_has_the_time_of_dalys_model(seed, tmp_path):
    run = with_seed(set_up_dalys_model(), seed)
    faults, now_s = (each.time_s for each in run.settings.faults.schedule(seed, [0, 1])), 0.0
    fault_s = next(faults)
    for seconds in [WORK_S + SAVE_S] * (STEPS - 1) + [WORK_S]:
        while fault_s < now_s + seconds:
            now_s, fault_s = fault_s + RESTART_S, next(faults)
        now_s += seconds
    assert outcome_of(run, tmp_path).summary["time/run_s"] == pytest.approx(now_s, rel=1e-5)


@dataclass(frozen=True)
class Waiting(AllReduce):
    """Until it has resumed, each step takes 0.1 s at least, and the last one waits for the fault."""

    tracks_state = True

    def train(self, worker, problem):
        observe = worker.observe

        def slowly(model, samples, updates=1):
            observe(model, samples, updates)
            is_last = worker.sampler.elapsed_epochs > 0.7
            worker.timing.idle(0.0 if worker.state.start_s else 1000.0 if is_last else 0.1)

        worker.observe = slowly
        super().train(worker, problem)


def test_a_real_worker_is_killed_and_the_run_ends_with_the_same_weights(tmp_path):
    chosen = small("hardware=cpu", "checkpoint.every_epochs=0.2", "faults.times_s=[0.35]", "faults.restart_s=0.1")
    outcome = outcome_of(check_setup(replace(chosen, algorithm=Waiting(**vars(chosen.algorithm))))[0], tmp_path)
    whole = outcome_of(small("hardware=cpu"), tmp_path / "whole")
    assert weights_of(outcome, tmp_path) == weights_of(whole, tmp_path / "whole")
    assert [each["time_s"] for each in outcome.summary["goodput/faults"]] == [0.35]
    assert parts(outcome.summary)[-1] >= 0.1 and outcome.summary["goodput/detect_s"] > 0


def test_a_straggler_sleeps_in_proportion_to_its_computing(monkeypatch):
    slept, clock = [], HostClock(0.0)
    monkeypatch.setattr("time.thread_time", iter([1.0, 3.0, 3.5, 5.0, 5.0]).__next__)
    straggler = Straggler(4.0, clock, slept.append)
    straggler.lag()
    clock.paused_cpu_s += 0.5
    straggler.lag()
    assert slept == [6.0, 3.0]
    with pytest.raises(UserError, match=r"hardware\.stragglers must have factors >= 1"):
        small("hardware=cpu", "hardware.stragglers={1: 0.5}")


def test_other_workers_wait_for_a_real_straggler(tmp_path):
    run = small("hardware=cpu", "hardware.stragglers={1: 30.0}")
    fast, slow = run.machine.execute(make_program(run), lambda samples: None).workers
    assert slow.compute_s > 5 * fast.compute_s  # of processor times, which busy cores do not change by as much
