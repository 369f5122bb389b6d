"""Simulated asynchronous workers drift apart as real ones do, and workers in rounds do not."""

import pytest
from composed import execution, setup

from hardware.simulated.communication import push_queue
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


@pytest.mark.parametrize("slow", ["+hardware.stragglers.0=1.03", "+hardware.slowdowns={0:{0.0:1.03}}"])
def test_a_straggler_does_not_cancel_the_difference_in_speed(slow):
    done = run(f"algorithm=hogwild hardware=sim_cpu hardware.num_workers=2 budget.steps=120 {slow}")
    assert done.metrics["async/staleness_mean"] >= 0.8


@pytest.mark.parametrize(("workers", "most"), [(2, 1.5), (4, 1.25)])
def test_a_saturated_server_receives_and_sends_at_the_same_time(workers, most):
    """Two real workers take 1.05 to 1.9 times as long as their pushes, four 1.1 to 1.3 times, and lockstep 2 times."""
    done = run(f"algorithm=parameter_server {SLOW_LINK} hardware.num_workers={workers} budget.steps=40")
    pushes_s = sum(report.sent_bytes for report in done.workers[:workers]) / 1e6
    assert 1 <= done.run_s / pushes_s <= most


def test_turns_follow_the_changes_of_a_link():
    words = "algorithm=parameter_server hardware=sim_ethernet hardware.num_workers=2 budget.steps=20"
    changes = ",".join(f"host{host}.{end}:{{0.0:10.0}}" for host in range(3) for end in ("up", "down"))
    changed = run(f"{words} hardware.network.bandwidth_bytes_per_s=1e5 +hardware.network.changes={{{changes}}}")
    assert changed.run_s == pytest.approx(run(f"{words} hardware.network.bandwidth_bytes_per_s=1e6").run_s)


@pytest.mark.parametrize("factor", [0.0, 1e-5, 0.001, 0.1])
def test_a_dip_of_the_servers_link_costs_about_its_duration(factor):
    words = f"algorithm=parameter_server {SLOW_LINK} hardware.num_workers=4 budget.steps=48"
    dipped = run(f"{words} +hardware.network.changes={{host4.down:{{0.1:{factor},0.3:1.0}}}}")
    assert 0.1 < dipped.run_s - run(words).run_s < 0.3


@pytest.mark.parametrize(
    "words",
    [
        f"{SLOW_LINK} hardware.num_workers=4 algorithm.push_buckets=2",
        "hardware=sim_sites hardware.num_workers=16 hardware.network.site_bandwidth_bytes_per_s=1e6 "
        "hardware.network.site_latency_s=1e-4",
    ],
    ids=["buckets", "sites"],
)
def test_buckets_and_pushes_from_another_site_take_turns_too(words, monkeypatch):
    words = f"algorithm=parameter_server budget.steps=96 {words}"
    spaced = run(words)
    monkeypatch.setattr(push_queue, "SPACING", 0.0)
    assert spaced.run_s < 0.85 * run(words).run_s


def test_a_push_on_a_slow_link_reserves_no_more_of_the_servers_link_than_others(monkeypatch):
    words = f"algorithm=parameter_server {SLOW_LINK} hardware.num_workers=3 budget.steps=60"
    words += " +hardware.network.changes={host0.up:{0.0:0.1}}"
    spaced = run(words)
    monkeypatch.setattr(push_queue, "SPACING", 0.0)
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
    speeds = lockstep.spread_speeds(program, 4 + program.algorithm.servers(), {}, {})
    assert len(set(speeds.values())) == 4 * has_speeds
    assert sum(speeds.values()) == pytest.approx(len(speeds))
    assert [*lockstep.find_asynchronous_servers(program, 5)] == [4] * is_queued
