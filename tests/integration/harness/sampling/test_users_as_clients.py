"""Clients and workers can have the samples of the data's own users, or those of a partition that a user has written."""

from collections import namedtuple
from dataclasses import dataclass

import numpy as np
import pytest
import torch
from composed import checked, execution, setup, unchecked

from harness.data_files.ratings import read_with_notes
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


Row = namedtuple("Row", "site x label")


def build_samples(form):
    """Return samples whose labels alternate, and whose users are 7 and 8."""
    rows = [Row((7, 7.0, 8)[index % 3], torch.tensor([float(index)]), index % 2) for index in range(6)]
    forms = {
        "named": rows,
        "dict": [row._asdict() for row in rows],
        "last": [(row.x, row.label, row.site) for row in rows],
        "bare": [(row.x, row.label) for row in rows],
        "missing": [(row.x, row.label, user) for row, user in zip(rows, [1, 1, None, 2, np.nan, ""], strict=True)],
        "tensors": torch.utils.data.TensorDataset(
            *torch.utils.data.default_collate([(*row[1:], row[0]) for row in rows])
        ),
    }
    return forms[form]


def name_site(sample):
    *_, site = sample
    return f"site {site:g}"


def drop_sites(samples):
    return torch.utils.data.default_collate([sample[1:] for sample in samples])


def custom(form, *overrides):
    named = [f"problem.model={__name__}.build_model", "problem.loss=torch.nn.CrossEntropyLoss"]
    dataset = f"+problem.dataset={{_target_:{__name__}.build_samples,form:{form}}}"
    return [*CLIENTS, "problem=custom", *named, dataset, "algorithm.learning_rate=0.01", *overrides]


@pytest.mark.parametrize(
    ("form", "overrides"),
    [
        ("last", ["problem.user=2"]),
        ("tensors", ["problem.user=-1"]),
        ("dict", ["problem.user=site"]),
        ("named", ["problem.user=site", f"+problem.test_dataset={{_target_:{__name__}.build_samples,form:bare}}"]),
        ("named", ["problem.user=0", f"problem.collate_fn={__name__}.drop_sites"]),
    ],
)
def test_a_part_of_the_sample_names_the_clients_and_is_neither_input_nor_target(form, overrides):
    run = setup(*custom(form, *overrides))
    assert list_clients(run) == [[0, 1, 3, 4], [2, 5]]
    inputs, labels = run.problem.gather(torch.arange(6))
    assert (inputs.flatten().tolist(), labels.tolist()) == ([*range(6)], [0, 1] * 3)


@pytest.mark.parametrize(
    ("form", "overrides", "words"),
    [
        ("last", [f"problem.user={__name__}.name_site"], r"set problem\.user=2.*problem\.target"),
        ("last", ["problem.user=3"], r"problem\.user must name a part of a sample \(0, 1, 2\).*got 3"),
        ("dict", ["problem.user=shop"], r"\(site, x, label\).*got 'shop'"),
        ("last", ["problem.user=2", "problem.target=2"], r"problem\.user must not .*problem\.target"),
        ("missing", ["problem.user=2"], "3 of 6 are without a user, first sample 2"),
    ],
)
def test_a_doubtful_user_is_refused(form, overrides, words):
    with pytest.raises(UserError, match=words):
        setup(*custom(form, *overrides))


def test_users_of_a_table_are_read_as_people_save_them(table, tmp_path):
    cells = ["7", "7.0", '"7,0"', " 7 ", "Ann", "ann", "", "NA", "#N/A", "Nan"]
    rows = "".join(f"{cell},{index},{index % 2}\n" for index, cell in enumerate(cells))
    (tmp_path / "rows.csv").write_text(f"writer,size,kind\n{rows}")
    run, notes = checked(*CLIENTS, *table, "problem.user=writer", "algorithm.learning_rate=0.01")
    assert run.problem.user_of_sample.tolist() == ["7"] * 4 + ["Ann", "ann", "NA", "#N/A", "Nan"]
    assert run.problem.num_samples == 9
    assert any("without a user" in note and "1 of 10" in note and "line 8" in note for note in notes)
    assert any("'Ann' and 'ann'" in note for note in notes)
    as_stored = setup(*CLIENTS, *table, "problem.user=writer", "problem.na_is_missing=true").problem
    assert as_stored.user_of_sample.tolist() == ["7"] * 4 + ["Ann", "ann", "Nan"]


def test_similar_users_of_ratings_are_noted(tmp_path):
    (tmp_path / "ratings.csv").write_text("user,item,rating\nAnn,1,3\nann,2,4\n7,1,2\n7.0,2,5\n")
    notes = read_with_notes(tmp_path / "ratings.csv")[1]
    assert len(notes) == 1 and "'Ann' and 'ann' count as two:" in notes[0]


def test_the_preface_of_a_play_belongs_to_no_speaker(tmp_path):
    (tmp_path / "play").write_text(f"{'So. ' * 16}\n\nROMEO:\n{'Ay. ' * 150}\n")
    problem = unchecked("algorithm=sgd", "problem=transformer", f"problem.path={tmp_path}/play").problem
    assert problem.user_of_sample[1] != problem.user_of_sample[2] == "ROMEO"
