"""With `by_user`, a trace names users by their ids, and a run says where numbers are ranks or clients instead."""

import json

import pytest
import torch
from commands import command
from composed import checked, setup
from safetensors.torch import load_file

from algorithms.parts.federation.clients import ClientTrainer
from harness.errors import UserError
from harness.records.record import Record
from harness.runner.program.making import make_program
from harness.runner.users import record_users

NUMBERS = ["1", "2", "4", "10", "11", "30"]
WORDS = ["ann", "Bo Li", "cy", "shop #4", "007", "#7"]
SIMULATED = ["hardware=sim_ethernet", "hardware/compute=fixed", "algorithm.learning_rate=0.1"]
CLIENTS = ["algorithm/partition=by_user", "algorithm.local_epochs=1", *SIMULATED]
ROUNDS = ["algorithm=federated", "algorithm.participation=1", *CLIENTS]
BUFFERED = ["algorithm=fedbuff", "algorithm.buffer_size=2", "hardware.num_workers=2", *CLIENTS]


def write_table(folder, users):
    """Return the overrides for a table in which the k-th user has k + 2 rows."""
    rows = [f"{user},{row},{row % 2}\n" for number, user in enumerate(users) for row in range(number + 2)]
    (folder / "rows.csv").write_text("user,size,kind\n" + "".join(rows))
    table = ["problem=table", f"problem.path={folder}/rows.csv", "problem.label=kind"]
    return [*table, "problem.user=user", "problem.test_fraction=0"]


def write_trace(folder, users, header=""):
    (folder / "online.csv").write_text(header + "".join(f"{user},0,100\n" for user in users))
    return ["algorithm/availability=trace", f"algorithm.availability.path={folder}/online.csv"]


def list_online_samples(run):
    seed = run.settings.seed
    parts = run.algorithm.divide_samples(run.problem, seed)
    return [parts[client] for client in run.algorithm.make_timetable(run.problem, seed).clients]


@pytest.mark.parametrize(
    ("algorithm", "users", "online", "samples"),
    [(ROUNDS, NUMBERS, ["1", "1.0e+01"], {2, 5}), (BUFFERED, WORDS, ["Bo Li", "shop #4", '"#7"'], {3, 5, 7})],
    ids=["federated", "fedbuff"],
)
def test_only_the_users_of_a_trace_train(algorithm, users, online, samples, tmp_path, monkeypatch):
    trained = set()
    train = ClientTrainer.train
    monkeypatch.setattr(ClientTrainer, "train", lambda *given: trained.add(given[2].samples) or train(*given))
    run = setup(*algorithm, *write_table(tmp_path, users), *write_trace(tmp_path, online), "budget.epochs=2", "seed=3")
    assert run.machine.execute(make_program(run), lambda samples: None).failure is None
    assert trained == samples


@pytest.mark.parametrize("users", [NUMBERS, WORDS[:3]], ids=["numbers", "words"])
def test_users_of_ratings_have_the_ids_of_their_file(users, tmp_path):
    rows = [f"{user},{item},{number}\n" for number, user in enumerate(users) for item in range(3)]
    (tmp_path / "ratings.csv").write_text("user,item,rating\n" + "".join(rows))
    ratings = ["problem=matrix_completion", f"problem.path={tmp_path}/ratings.csv", "problem.center=false"]
    run = setup(*ROUNDS, *ratings, *write_trace(tmp_path, [users[2]]))
    (samples,) = list_online_samples(run)
    assert set(run.problem.values[samples].tolist()) == {2}


def test_a_trace_may_name_users_whose_rows_are_all_held_out(tmp_path):
    run = setup(*ROUNDS, *write_table(tmp_path, NUMBERS), "problem.test_fraction=0.8", *write_trace(tmp_path, NUMBERS))
    assert len(list_online_samples(run)) == run.algorithm.num_clients < len(NUMBERS)


@pytest.mark.parametrize(
    ("users", "online", "more", "message"),
    [
        (NUMBERS, ["1", "0"], [], r"line 2 .* a user of the data.*names_users=false.*'0,0,100'"),
        (WORDS, ["ann", "#7"], [], "line 2 .* comment or a user.*quotes"),
        (WORDS, ["ann"], ["algorithm.num_clients=2"], "line 1 .* each user a client"),
        (NUMBERS, ["1"], ["algorithm.num_clients=2", "algorithm.availability.names_users=true"], "must be false"),
    ],
)
def test_a_trace_that_names_no_user_is_refused(users, online, more, message, tmp_path):
    with pytest.raises(UserError, match=message):
        setup(*ROUNDS, *write_table(tmp_path, users), *write_trace(tmp_path, online), *more)


@pytest.mark.parametrize(("users", "more"), [(NUMBERS, ["algorithm.num_clients=2"]), (WORDS[:3], [])])
def test_a_note_says_if_the_numbers_of_a_trace_are_clients(users, more, tmp_path):
    _, notes = checked(*ROUNDS, *write_table(tmp_path, users), *write_trace(tmp_path, [1]), *more)
    assert any("algorithm.availability.path are clients, not users" in note for note in notes)


@pytest.mark.parametrize("header", ["client,begin_s,end_s\n", ""], ids=["client", "none"])
def test_numbers_of_which_none_is_a_user_are_clients(header, tmp_path):
    run, notes = checked(*ROUNDS, *write_table(tmp_path, NUMBERS), *write_trace(tmp_path, [0, 3, 5], header))
    assert run.algorithm.make_timetable(run.problem, 0).clients.tolist() == [0, 3, 5]
    assert any("are clients, not users" in note for note in notes)


def test_unknown_numbers_are_refused_if_the_header_calls_them_users(tmp_path):
    with pytest.raises(UserError, match="must name a user of the data"):
        setup(*ROUNDS, *write_table(tmp_path, NUMBERS), *write_trace(tmp_path, [0, 3], "UserID,begin_s,end_s\n"))


def test_ranks_are_said_to_be_no_users_and_their_users_are_recorded(tmp_path):
    (tmp_path / "edges").write_text("0 1\n1 2\n")
    (tmp_path / "present").write_text("0,0,9\n1,0,9\n2,0,9\n")
    plain = ["algorithm=gossip", "data=by_user", "hardware.num_workers=3", *SIMULATED, *write_table(tmp_path, NUMBERS)]
    assert not any("not users" in note for note in checked(*plain)[1])
    named = ["algorithm/mixing=edge_file", f"algorithm.mixing.path={tmp_path}/edges", "+hardware.stragglers={1:2.0}"]
    named += ["faults/availability=trace", f"faults.availability.path={tmp_path}/present"]
    run, notes = checked(*plain, *named, "seed=2")
    (note,) = [note for note in notes if "ranks, not users" in note]
    assert all(word in note for word in ("stragglers", "mixing.path", "faults.availability.path", "users.json"))
    record_users(run, Record(tmp_path))
    ranks = json.loads((tmp_path / "users.json").read_text())["ranks"]
    for rank, part in enumerate(make_program(run).parts(3)):
        assert set(ranks[str(rank)]) == set(run.problem.user_of_sample[part].tolist())


@pytest.mark.slow
def test_a_run_from_before_traces_named_users_resumes_with_its_clients(tmp_path):
    run = [*ROUNDS, *write_table(tmp_path, NUMBERS), *write_trace(tmp_path, [1, 2]), "baseline=none", "tracking=files"]
    run += ["checkpoint.every_epochs=1", "checkpoint.keep=1"]
    earlier = "algorithm.availability.names_users=false"
    for name, rounds in (("whole", 4), ("half", 2)):
        more = [earlier, f"budget.rounds={rounds}", f"hydra.run.dir={tmp_path / name}"]
        assert command(*run, *more, runs_dir=tmp_path).returncode == 0
    manifest = Record(tmp_path / "half").manifest()
    manifest["arguments"].remove(earlier)
    del manifest["config"]["algorithm"]["availability"]["names_users"]
    Record(tmp_path / "half").amend(manifest)
    done = command(f"resume={tmp_path / 'half'}", "budget.rounds=4")
    assert done.returncode == 0, done.stderr
    whole, half = (load_file(tmp_path / name / "model.safetensors") for name in ("whole", "half"))
    torch.testing.assert_close(half, whole, rtol=0, atol=0)
    assert len(json.loads((tmp_path / "whole/users.json").read_text())["clients"]) == len(NUMBERS)
