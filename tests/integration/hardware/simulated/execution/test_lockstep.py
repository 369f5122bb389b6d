"""Simulated asynchronous workers drift apart as real ones do, and workers in rounds do not."""

import pytest
from composed import execution, setup

from hardware.simulated.execution import lockstep
from harness.runner.program.making import make_program

QUIET = "problem=digits_mlp tracking=none budget.observations=1 target.loss=null"
SLOW_LINK = "hardware=sim_ethernet hardware.network.bandwidth_bytes_per_s=1e6 hardware.protocol.efficiency=1"


def run(words):
    done = execution(*QUIET.split(), *words.split())
    assert done.failure is None, getattr(done.failure, "details", done.failure)
    return done


@pytest.mark.parametrize(("algorithm", "workers"), [("hogwild", 2), ("hogwild", 4), ("sgld", 2)])
def test_a_gradient_misses_about_one_update_of_each_other_worker(algorithm, workers):
    """Two real workers have a staleness of 0.9 to 0.97, and two in lockstep one of 0.5."""
    done = run(f"algorithm={algorithm} hardware=sim_cpu hardware.num_workers={workers} budget.steps={60 * workers}")
    assert 0.8 <= done.metrics["async/staleness_mean"] / (workers - 1) <= 1


@pytest.mark.parametrize(("workers", "most"), [(2, 1.5), (4, 1.25)])
def test_a_saturated_server_receives_and_sends_at_the_same_time(workers, most):
    """Two real workers take 1.05 to 1.9 times as long as their pushes, four 1.1 to 1.3 times, and lockstep 2 times."""
    done = run(f"algorithm=parameter_server {SLOW_LINK} hardware.num_workers={workers} budget.steps=40")
    pushes_s = sum(report.sent_bytes for report in done.workers[:workers]) / 1e6
    assert 1 <= done.run_s / pushes_s <= most


def test_a_push_on_a_slow_link_reserves_no_more_of_the_servers_link_than_others(monkeypatch):
    words = f"algorithm=parameter_server {SLOW_LINK} hardware.num_workers=3 budget.steps=60"
    words += " +hardware.network.changes={host0.up:{0.0:0.1}}"
    spaced = run(words)
    monkeypatch.setattr(lockstep, "PUSH_SPACING", 0.0)
    assert spaced.run_s <= run(words).run_s


@pytest.mark.parametrize(
    ("words", "has_speeds", "is_queued"),
    [
        ("algorithm=hogwild", True, False),
        ("algorithm=svrg", True, False),
        ("algorithm=hogwild problem=least_squares", False, False),
        ("algorithm=all_reduce", False, False),
        ("algorithm=parameter_server algorithm.consistency=bounded_staleness", False, True),
        ("algorithm=parameter_server algorithm.consistency=synchronous", False, False),
        ("algorithm=parameter_server algorithm.consistency=backup_workers", False, False),
        ("algorithm=fedbuff", False, True),
        ("algorithm=federated algorithm.queue_clients=true", False, False),
    ],
)
def test_only_workers_that_do_not_wait_for_each_other_are_set_apart(words, has_speeds, is_queued):
    program = make_program(setup(*QUIET.split(), "hardware=sim_numa2", "hardware.num_workers=4", *words.split()))
    speeds = lockstep.spread_speeds(program, 4 + program.algorithm.servers())
    assert len(set(speeds.values())) == 4 * has_speeds
    assert sum(speeds.values()) == pytest.approx(len(speeds))
    assert (lockstep.choose_push_spacing(program) > 0) == is_queued
