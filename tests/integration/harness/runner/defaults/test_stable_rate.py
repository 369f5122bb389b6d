"""On data that a problem's rates were not measured on, trial steps find a stable default. Plain PyTorch judges it."""

import math
import random

import pytest
import torch
from composed import setup, unchecked

from harness.errors import UserError
from harness.runner.defaults import stable_rate

RATE = "algorithm.learning_rate"
CLUSTER = ["algorithm=all_reduce", "hardware=sim_ethernet", "hardware.num_workers=2"]


@pytest.fixture
def ratings(tmp_path):
    """The settings of 40 users who rate 40 of 100 items each."""
    generator = random.Random(0)
    lines = ["userId,movieId,rating"]
    for user in range(40):
        lines += [f"{user},{item},{1 + item % 4 + user % 2}" for item in generator.sample(range(100), 40)]
    (tmp_path / "ratings.csv").write_text("\n".join(lines))
    return ["problem=movielens", f"problem.path={tmp_path / 'ratings.csv'}", "problem.minibatch_size=512"]


@pytest.fixture
def text(tmp_path):
    """The settings of a text whose few words follow Zipf's law."""
    generator = random.Random(0)
    words = [f"w{rank}" for rank in range(1, 101)]
    chances = [1 / rank for rank in range(1, 101)]
    lines = [" ".join(generator.choices(words, chances, k=20)) for _ in range(300)]
    (tmp_path / "text.txt").write_text("\n".join(lines))
    small = ["problem.vector_size=8", "problem.minibatch_size=256", "problem.recipe.critical_batch=256"]
    return ["problem=word2vec", f"problem.path={tmp_path / 'text.txt'}", *small]


def compare_losses(run, rate):
    """Return the loss after many more steps of torch's SGD than a trial has, over the initial loss."""
    problem = run.problem
    model = problem.build_model(torch.device("cpu"), seed=5)
    optimizer = torch.optim.SGD(model.parameters(), lr=rate)
    generator = torch.Generator().manual_seed(5)
    everything = torch.arange(problem.num_samples)
    initial = problem.loss(model, everything).item()
    for _ in range(5 * stable_rate.STEPS):
        optimizer.zero_grad()
        problem.loss(model, torch.randint(problem.num_samples, (run.step_samples,), generator=generator)).backward()
        optimizer.step()
    final = problem.loss(model, everything).item()
    return final / initial if math.isfinite(final) else math.inf


@pytest.mark.slow(except_for=["ratings"], all_cases=True)
@pytest.mark.parametrize("data", ["ratings", "text"])
def test_the_default_rate_trains_where_the_problems_own_blows_up(data, request):
    unscaled = ["problem.training_hints.scaling.critical_batch=512"] if data == "ratings" else []  # as the text has it
    run = setup(*CLUSTER, *request.getfixturevalue(data), *unscaled)
    assert "trial steps" in run.suited[RATE]
    assert compare_losses(run, run.algorithm.learning_rate) < 0.9
    assert compare_losses(run, run.problem.minibatch_learning_rate) > 1


def test_logistic_regression_on_other_rows_gets_a_rate_near_the_limit_of_gradient_descent():
    run = unchecked(*CLUSTER, "problem.synthetic_samples=600", "problem.synthetic_features=200", "problem.l2=1e-2")
    rows = run.problem.rows
    dense = torch.zeros(len(rows), 200)
    dense[torch.repeat_interleave(rows.indptr.diff()), rows.indices.long()] = rows.values
    limit = 2 / (float(torch.linalg.eigvalsh(dense.T @ dense / len(rows) / 4)[-1]) + 1e-2)
    assert limit / 4 < run.algorithm.learning_rate <= limit  # a factor of two is the margin, and one the grid


def test_users_as_clients_get_a_rate_for_their_few_ratings(ratings):
    run = setup(*CLUSTER, *ratings, "algorithm=federated", "algorithm/partition=by_user")
    assert run.algorithm.learning_rate < setup(*CLUSTER, *ratings).algorithm.learning_rate / 4


def test_stale_updates_share_the_stable_rate(ratings):
    synchronous = setup(*CLUSTER, *ratings).algorithm.learning_rate
    stale = setup(*CLUSTER, *ratings, "algorithm=parameter_server").algorithm.learning_rate
    assert stale == pytest.approx(synchronous / 2, rel=0.01)  # rates have three digits


@pytest.mark.parametrize("chosen", ["algorithm.learning_rate=99", "problem.minibatch_learning_rate=99"])
def test_a_chosen_rate_needs_no_trial(chosen, ratings, monkeypatch):
    monkeypatch.delattr(stable_rate, "_Trials")
    assert unchecked(*CLUSTER, *ratings, "hardware.num_workers=1", chosen).algorithm.learning_rate == 99


def test_a_rate_that_the_user_gives_the_problem_is_kept_and_grows_only_while_it_is_stable(ratings):
    chosen = [*CLUSTER, *ratings, "hardware.num_workers=8"]
    assert unchecked(*chosen, "problem.minibatch_learning_rate=99").algorithm.learning_rate == 99
    assert unchecked(*chosen, "problem.minibatch_learning_rate=0.125").algorithm.learning_rate == 1


@pytest.mark.parametrize("hint", ["l2=[]", "l2=[a,b]", "l2=[0,null]", "nothing=1"])
def test_a_mistake_in_the_hints_is_refused(hint):
    with pytest.raises(UserError, match=r"problem\.training_hints\.measured_on\."):
        unchecked(*CLUSTER, f"++problem.training_hints.measured_on.{hint}")


def test_trials_are_kept_until_the_data_change(ratings, tmp_path, monkeypatch):
    first = unchecked(*CLUSTER, *ratings).algorithm.learning_rate
    with monkeypatch.context() as without_training:
        without_training.delattr(stable_rate._Trials, "_train")
        assert unchecked(*CLUSTER, *ratings, "seed=1").algorithm.learning_rate == first
    file = tmp_path / "ratings.csv"
    header, *lines = file.read_text().splitlines()
    file.write_text("\n".join([header, *(f"{line}0" for line in lines)]))  # ratings from 10 to 50
    assert unchecked(*CLUSTER, *ratings).algorithm.learning_rate < first


def test_the_regulariser_of_a_file_follows_its_size_unless_it_is_chosen(ratings):
    assert unchecked("algorithm=hogwild", "hardware=sim_cpu", *ratings).problem.l2 == pytest.approx(9 / 1440, rel=0.02)
    assert unchecked("algorithm=hogwild", "hardware=sim_cpu", *ratings, "problem.l2=1e-5").problem.l2 == 1e-5
