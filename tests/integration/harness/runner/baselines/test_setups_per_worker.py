"""`${per_worker:...}` is resolved for the workers that train, in a run and in the runs that are derived from it."""

import pytest
from composed import setup

from harness.runner.baselines.setups import keep_one_worker, make_baseline

DIGITS = ["problem=digits_mlp", "hardware=sim_ethernet"]
FOUR = "hardware.num_workers=4"
BATCH = "algorithm.batch_size=${per_worker:96}"
PROBLEMS_BATCH = "problem.minibatch_size=${per_worker:96}"


@pytest.mark.parametrize("divided", [BATCH, PROBLEMS_BATCH])
def test_the_run_on_one_worker_has_the_whole_batch(divided):
    run = setup("algorithm=all_reduce", *DIGITS, FOUR, divided)
    assert run.algorithm.batch_size == 24
    assert keep_one_worker(run).algorithm.batch_size == 96


def test_the_baseline_is_that_of_the_same_command_with_one_worker():
    chosen = ["algorithm=all_reduce", "problem=mnist1d", "problem.samples=500", "hardware=sim_ethernet", BATCH]
    chosen += ["algorithm/optimizer=adam", "algorithm.learning_rate=0.01"]
    four = make_baseline(setup(*chosen, FOUR)).algorithm
    assert four == make_baseline(setup(*chosen, "hardware.num_workers=1")).algorithm
    assert four.batch_size == 96


@pytest.mark.parametrize("problem", ["problem=digits_mlp", "problem=mnist1d problem.samples=500"])
def test_the_baseline_has_the_whole_batch_of_the_problem(problem):
    chosen = ["algorithm=all_reduce", *problem.split(), "hardware=sim_ethernet", PROBLEMS_BATCH]
    four = make_baseline(setup(*chosen, FOUR)).algorithm
    assert four == make_baseline(setup(*chosen, "hardware.num_workers=1")).algorithm


def test_any_setting_of_the_algorithm_is_divided_anew():
    divided = ["algorithm.period=${per_worker:8}", "algorithm.schedule.warmup_epochs=${per_worker:4}"]
    alone = keep_one_worker(setup("algorithm=local_sgd", *DIGITS, FOUR, *divided)).algorithm
    assert (alone.period, alone.schedule.warmup_epochs) == (8, 4)


@pytest.mark.parametrize(
    ("chosen", "num_workers"),
    [
        (["algorithm=sgd", FOUR, BATCH], 1),
        (["algorithm=all_reduce", FOUR, BATCH], 4),
        (["algorithm=pipeline", BATCH], 2),  # the model has two layers
        (["algorithm=parameter_server", "hardware=sim_edges", PROBLEMS_BATCH], 3),  # the server takes the fourth place
    ],
)
def test_workers_that_do_not_train_get_no_part(chosen, num_workers):
    run = setup(*DIGITS, *chosen)
    assert (run.num_workers, run.algorithm.batch_size) == (num_workers, 96 // num_workers)
