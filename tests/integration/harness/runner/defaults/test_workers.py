"""The default number of workers suits the problem and the machine, and a first run is short."""

import pytest
from composed import checked, setup

from hardware.real.cores.topology import Core, Topology
from harness.runner.defaults.notes import join_default_notes

SIGNALS = "problem.samples=5000 problem.test_samples=10"


def build_cores(count):
    return Topology(tuple(Core((cpu,), 0, 0) for cpu in range(count)))


@pytest.mark.parametrize(
    ("typed", "cores", "num_workers"),
    [
        ("algorithm=hogwild", 2, 2),
        ("algorithm=hogwild", 64, 8),
        ("algorithm=gossip hardware.num_workers=null", 14, 14),
        ("algorithm=parameter_server", 2, 2),
        ("algorithm=parameter_server hardware.strict=true", 2, 1),
        ("algorithm=parameter_server", 4, 3),
        ("algorithm=parameter_server", 14, 8),
        ("algorithm=federated", 2, 2),
        ("algorithm=federated", 64, 4),
        ("algorithm=federated algorithm/partition=dirichlet", 64, 10),
    ],
)
def test_real_cores_get_the_workers_that_the_critical_batch_can_use(build_machine, typed, cores, num_workers):
    build_machine(build_cores(cores))
    assert setup("hardware=cpu", *typed.split(), *SIGNALS.split(), as_typed=True).num_workers == num_workers


@pytest.mark.parametrize(
    ("typed", "num_workers", "ends_at_target"),
    [
        ("hardware=sim_epyc", 4, True),
        ("hardware=sim_epyc problem=mnist1d", 8, False),
        ("hardware=sim_ethernet budget.epochs=2", 4, False),
        ("hardware=sim_ethernet hardware.stragglers={7:2.0}", 8, True),
        ("hardware=sim_torus", 16, True),
    ],
)
def test_a_first_run_simulates_few_workers_and_ends_at_its_target(typed, num_workers, ends_at_target):
    run = setup("algorithm=gossip", *typed.split(), *SIGNALS.split(), as_typed=True)
    assert (run.num_workers, run.settings.budget.until_target) == (num_workers, ends_at_target)


@pytest.mark.parametrize(("schedule", "micro_batches"), [("one_f_one_b", 2), ("zero_bubble_v", 4)])
def test_two_stages_keep_the_batch_of_one_worker(schedule, micro_batches):
    typed = f"algorithm=pipeline algorithm/pipeline_schedule={schedule} hardware=sim_ethernet hardware.num_workers=2"
    run = setup(*typed.split(), *SIGNALS.split(), as_typed=True)
    assert (run.algorithm.batch_size, run.algorithm.micro_batches) == (run.problem.minibatch_size, micro_batches)


def test_a_run_says_why_it_keeps_the_regression():
    run, notes = checked("algorithm=hogwild", "hardware=sim_numa2", "algorithm.locking=atomic", as_typed=True)
    first, *_ = join_default_notes(run, notes)
    assert first.startswith("problem=logistic_regression") and "algorithm.locking" in first
