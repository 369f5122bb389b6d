"""Federated runs end with a whole round, and `budget.rounds` counts rounds exactly."""

import pytest
import torch
from composed import execution, setup
from lasting import outcome_of, weights_of

from harness.errors import UserError
from harness.records.record import Record
from harness.runner.baselines.setups import make_baseline

SQUARES = ["problem=least_squares", "problem.dtype=float64", "problem.samples=120", "problem.features=4"]
SQUARES += ["hardware=sim_ethernet", "hardware.num_workers=3", "tracking=none", "budget.observations=2"]
SQUARES += ["algorithm.num_clients=10", "algorithm.local_epochs=1", "algorithm.learning_rate=0.1"]
FEDERATED = ["algorithm=federated", "algorithm.participation=0.5", *SQUARES]  # a round has 60 samples
FEDBUFF = ["algorithm=fedbuff", "algorithm.buffer_size=5", *SQUARES]
BOTH = pytest.mark.parametrize("chosen", [FEDERATED, FEDBUFF], ids=["federated", "fedbuff"])
UNEQUAL = ["problem=digits_mlp", "hardware=sim_ethernet", "tracking=none", "budget.observations=2"]
UNEQUAL += ["algorithm/partition=dirichlet", "algorithm.partition.alpha=0.05", "algorithm.local_epochs=1"]


def find_end(*overrides):
    done = execution(*overrides)
    assert done.failure is None, done.failure
    return max(done.observations, key=lambda observation: observation.samples)


@BOTH
def test_the_round_in_which_the_budget_ends_is_finished(chosen):
    whole = find_end(*chosen, "budget.epochs=1.5")
    for budget in (f"budget.epochs={121 / 120}", "budget.rounds=3"):
        end = find_end(*chosen, budget)
        assert (end.samples, end.updates) == (180, 3)
        assert torch.equal(end.parameters, whole.parameters)


@pytest.mark.slow(all_cases=True, except_for=["federated algorithm.dropout=0.5"])
@pytest.mark.parametrize(
    "case", ["federated algorithm.dropout=0.5", "federated algorithm/availability=periodic", "fedbuff"]
)
def test_rounds_of_unequal_clients_are_counted_exactly(case):
    chosen = [*f"algorithm={case}".split(), *UNEQUAL, "budget.rounds=3"]
    ends = [find_end(*chosen, f"seed={seed}") for seed in range(2)]
    assert [end.updates for end in ends] == [3, 3]
    assert ends[0].samples != ends[1].samples


@pytest.mark.parametrize(("epochs", "rounds"), [(0.9, 2), (5, 3)])
def test_the_first_limit_ends_the_run(epochs, rounds):
    assert find_end(*FEDERATED, "budget.rounds=3", f"budget.epochs={epochs}").updates == rounds


def test_a_schedule_and_the_baseline_get_the_length_of_the_rounds():
    cosine = [*FEDERATED, "algorithm/schedule=cosine"]
    by_epochs = find_end(*cosine, "budget.epochs=2")
    assert torch.equal(find_end(*cosine, "budget.rounds=4").parameters, by_epochs.parameters)
    assert make_baseline(setup(*cosine, "budget.rounds=4")).epochs == 2


def test_rounds_replace_the_default_of_epochs():
    assert setup(*FEDERATED, "budget.rounds=50").epochs == 25


def test_an_algorithm_without_rounds_refuses_them():
    with pytest.raises(UserError, match=r"budget\.rounds=3.*algorithm=all_reduce.*budget\.steps"):
        setup("algorithm=all_reduce", "problem=digits_mlp", "hardware=sim_ethernet", "budget.rounds=3")


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("seed", [0, 1])
def test_a_resume_adds_rounds(seed, tmp_path):
    chosen = ["algorithm=federated", *UNEQUAL, "tracking=files", "checkpoint.keep=1", f"seed={seed}"]
    outcome_of(setup(*chosen, "budget.rounds=3"), tmp_path / "parts").keep(Record(tmp_path / "parts"))
    with pytest.raises(UserError, match=r"budget\.rounds=2 leaves nothing to do"):
        outcome_of(setup(*chosen, "budget.rounds=2"), tmp_path / "parts")
    resumed = outcome_of(setup(*chosen, "budget.rounds=4"), tmp_path / "parts")
    whole = outcome_of(setup(*chosen, "budget.rounds=4"), tmp_path / "whole")
    assert resumed.summary["progress/update"] == whole.summary["progress/update"] == 4
    assert weights_of(resumed, tmp_path / "parts") == weights_of(whole, tmp_path / "whole")
