"""Clients and workers can have the samples of the data's own users, or those of a partition that a user has written."""

from dataclasses import dataclass

import numpy as np
import pytest
import torch
from composed import execution, setup

from harness.errors import UserError
from twinclock import Split

SIZES = {"ann": 9, "bo": 5, "cy": 4, "dee": 1}
USERS = [name for name, size in SIZES.items() for _ in range(size)]
CLIENTS = ["algorithm=federated", "algorithm/partition=by_user", "hardware=sim_ethernet", "tracking=none"]


@dataclass(frozen=True)
class InTurn(Split):
    first: int = 0

    def split(self, problem, num_parts, seed):
        return [[*range(self.first + part, problem.num_samples, num_parts)] for part in range(num_parts)]


def build_model():
    return torch.nn.Linear(1, 2)


def build_dataset():
    return [(torch.tensor([float(len(name))]), index % 2) for index, name in enumerate(USERS)]


def find_user(sample):
    return sample[0]


@pytest.fixture
def table(tmp_path):
    rows = "".join(f"{name},{index},{index % 2}\n" for index, name in enumerate(USERS))
    (tmp_path / "rows.csv").write_text(f"writer,size,kind\n{rows}")
    return ["problem=table", f"problem.path={tmp_path}/rows.csv", "problem.label=kind", "problem.test_fraction=0"]


def list_clients(run):
    return sorted(
        each.tolist() for each in run.algorithm.partition.make_parts(run.problem, run.algorithm.num_clients, 0)
    )


def test_a_column_names_the_clients_and_is_no_feature(table):
    run = setup(*CLIENTS, *table, "problem.user=writer")
    assert [[USERS[sample] for sample in part] for part in list_clients(run)] == [
        [name] * size for name, size in SIZES.items()
    ]
    assert run.problem.outer_sizes == (1, 2)
    assert execution(*CLIENTS, *table, "problem.user=writer", "budget.epochs=2").failure is None


def test_a_function_of_the_sample_names_the_clients():
    named = [f"problem.model={__name__}.build_model", f"problem.dataset={__name__}.build_dataset"]
    named += ["problem.loss=torch.nn.CrossEntropyLoss", f"problem.user={__name__}.find_user"]
    assert list_clients(setup(*CLIENTS, "problem=custom", *named)) == [[*range(9), 18], [*range(9, 18)]]


def test_the_speakers_of_a_play_are_its_users(tmp_path):
    (tmp_path / "play").write_text(f"ROMEO:\n{'Ay. ' * 62}\n\nFirst Lady:\nHe said:\n{'No. ' * 100}\n")
    run = setup(*CLIENTS, "problem=transformer", f"problem.path={tmp_path}/play", "algorithm.learning_rate=0.1")
    assert run.problem.user_of_sample.tolist() == ["ROMEO"] * 8 + ["First Lady"] * 11


def test_workers_get_whole_users_in_nearly_equal_parts(table):
    run = setup(
        "algorithm=all_reduce",
        "data=by_user",
        "hardware=sim_ethernet",
        "hardware.num_workers=2",
        *table,
        "problem.user=writer",
    )
    parts = run.data.parts(run.problem, 2, seed=0)
    assert sorted(sorted({USERS[sample] for sample in part}) for part in parts) == [["ann", "dee"], ["bo", "cy"]]


def test_a_problem_without_users_is_refused(table):
    with pytest.raises(UserError, match=r"by_user needs the user of every sample.*set problem\.user"):
        setup(*CLIENTS, *table, "algorithm.num_clients=4")


def test_a_partition_of_ones_own_serves_clients_and_workers(table):
    own = f"partition._target_={__name__}.InTurn"
    assert list_clients(setup(*CLIENTS, *table, f"algorithm.{own}", "algorithm.num_clients=2"))[1] == [*range(1, 19, 2)]
    workers = ["algorithm=gossip", "hardware=sim_ethernet", "hardware.num_workers=2", "data=by_user", f"data.{own}"]
    run = setup(*workers, *table)
    assert np.array_equal(run.data.parts(run.problem, 2, seed=0)[0], range(0, 19, 2))
    with pytest.raises(UserError, match=r"InTurn\.split must return lists of integers from 0 to 18"):
        setup(*workers, *table, "+data.partition.first=-1")


@pytest.fixture
def many_users(tmp_path):
    rows = "".join(f"user{index},{index % 7},{index % 2}\n" for index in range(17_000))
    (tmp_path / "many.csv").write_text(f"writer,size,kind\n{rows}")
    return [f"problem.path={tmp_path}/many.csv", "problem.user=writer"]


def test_a_round_has_all_of_a_few_users_unless_the_participation_is_chosen(table):
    assert setup(*CLIENTS, *table, "problem.user=writer").algorithm.sampled == len(SIZES)
    assert setup(*CLIENTS, *table, "problem.user=writer", "algorithm.participation=0.5").algorithm.sampled == 2


def test_a_round_has_a_hundred_of_many_users_and_a_refusal_names_the_participation(table, many_users):
    command = [*CLIENTS, *table, *many_users, "problem.minibatch_learning_rate=0.01"]
    run = setup(*command)
    assert run.algorithm.sampled == run.num_workers == 100
    with pytest.raises(UserError, match=r"algorithm\.participation .* algorithm\.queue_clients=true"):
        setup(*command, "algorithm.participation=1")


def test_simulated_workers_do_not_each_divide_the_samples(table, monkeypatch):
    seeds = []
    split = InTurn.split
    monkeypatch.setattr(InTurn, "split", lambda *arguments: seeds.append(arguments[-1]) or split(*arguments))
    clients = [
        f"algorithm.partition._target_={__name__}.InTurn",
        "algorithm.num_clients=8",
        "algorithm.participation=1",
    ]
    assert execution(*CLIENTS, *table, *clients, "budget.rounds=1", "seed=3").failure is None
    assert seeds.count(3) == 1
