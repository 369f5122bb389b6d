"""Steps on sparse embeddings give plain PyTorch's weights, and their cost does not grow with the table."""

from dataclasses import dataclass, replace
from functools import cache

import numpy as np
import pytest
import torch
from own_models import assert_equal, by_twinclock, checked, execute_checked, executed
from sparse_models import Centred, Lookups, Mixed, OnlyTables, SometimesWhole, TiedHead, make_problem, train_plainly

from algorithms.all_reduce import AllReduce
from algorithms.parts.sparse.model import flatten_sparsely_
from hardware.simulated.shared_memory.spans import list_spans
from harness.core.checkpoints.attempt import Attempt
from harness.core.checkpoints.folder import CheckpointFolder
from harness.errors import UserError
from harness.runner.program.making import make_program
from harness.runner.program.sparse_tables import find_sparse_tables

SGD = "algorithm=sgd"
HOGWILD = "algorithm=hogwild hardware=sim_cpu"
ALL_REDUCE = "algorithm=all_reduce"
DDP = "algorithm=ddp"
SERVER = "algorithm=parameter_server"
SERVERS = f"{SERVER} algorithm.consistency=synchronous algorithm.num_servers=3"
MAX_NORM = 0.2  # below the norms of most gradients here


@cache
def share_problem(kind: type = Mixed) -> Lookups:
    """Return one problem for all cases, so that its dry runs are made once."""
    return make_problem(kind)


def choose_optimizer(name):
    return [] if name == "SGD" else ["algorithm/optimizer=torch", f"algorithm.optimizer.name=torch.optim.{name}"]


def run_program(setup, **changes):
    """Return the final weights of a setup's program with these changes."""
    execution = setup.machine.execute(replace(make_program(setup), **changes), lambda samples: None)
    assert execution.failure is None, (execution.failure, getattr(execution.failure, "details", ""))
    return execution.observations[-1].parameters


@pytest.mark.parametrize(
    ("settings", "workers", "kind", "optimizer"),
    [
        pytest.param(SGD, 1, Mixed, "SGD", marks=pytest.mark.slow),
        (SGD, 1, Mixed, "SparseAdam"),
        (SGD, 1, SometimesWhole, "Adagrad"),
        (HOGWILD, 1, Mixed, "SGD"),
        (ALL_REDUCE, 2, Mixed, "Adagrad"),
        (ALL_REDUCE, 3, SometimesWhole, "SGD"),
        pytest.param(ALL_REDUCE, 12, OnlyTables, "SparseAdam", marks=pytest.mark.slow),
        pytest.param(DDP, 2, Mixed, "SparseAdam", marks=pytest.mark.slow),
        (DDP, 2, OnlyTables, "SGD"),
        (DDP, 2, TiedHead, "Adagrad"),
        (SERVER, 1, OnlyTables, "SparseAdam"),
        pytest.param(SERVERS, 2, Mixed, "Adagrad", marks=pytest.mark.slow),
        (SERVERS, 3, Mixed, "SparseAdam"),
        (f"{SERVERS} algorithm.num_servers=7", 2, Mixed, "SGD"),
        (f"{DDP} hardware=sim_dgx", 2, Mixed, "Adagrad"),
        (f"{SERVERS} hardware=sim_dgx", 2, Mixed, "SGD"),
        ("algorithm=hogwild hardware=cpu", 1, Mixed, "SGD"),
        pytest.param(f"{ALL_REDUCE} hardware=cpu", 2, Mixed, "SGD", marks=pytest.mark.slow),
        (f"{DDP} hardware=cpu", 2, Mixed, "SparseAdam"),
        (f"{SERVERS} hardware=cpu algorithm.num_servers=2", 2, Mixed, "Adagrad"),
    ],
)
def test_accumulated_and_clipped_steps_equal_the_plain_loop(settings, workers, kind, optimizer):
    problem = share_problem(kind)
    chosen = [*settings.split(), *choose_optimizer(optimizer), f"algorithm.max_grad_norm={MAX_NORM}"]
    setup, _ = checked(problem, *chosen, "algorithm.accumulate=2", workers=workers)
    assert find_sparse_tables(setup)
    found = execute_checked(problem, setup)[1][0].state_dict()
    assert_equal(found, train_plainly(problem, optimizer, MAX_NORM))


@pytest.mark.parametrize(("settings", "workers"), [(SGD, 1), (HOGWILD, 1), (ALL_REDUCE, 2), (DDP, 2), (SERVERS, 2)])
def test_steps_with_all_defaults_equal_the_plain_loop(settings, workers):
    problem = share_problem()
    assert_equal(by_twinclock(problem, *settings.split(), workers=workers), train_plainly(problem, "SGD"))


@pytest.mark.slow(except_for=["algorithm=sgd-Adagrad", "algorithm=hogwild hardware=sim_cpu-SGD"])
@pytest.mark.parametrize(
    ("settings", "optimizer"),
    [(SGD, "Adagrad"), (HOGWILD, "SGD"), (ALL_REDUCE, "SGD"), (DDP, "SparseAdam"), (SERVER, "SGD")],
)
def test_virtual_time_and_bytes_do_not_grow_with_the_table(settings, optimizer):
    costs = []
    for rows in (160, 16_000):  # tables of both sizes begin at the same place in a cache line
        chosen = [*settings.split(), *choose_optimizer(optimizer), "budget.epochs=2", "budget.observations=2"]
        execution, _ = executed(make_problem(rows=rows), *chosen, workers=1 if settings == SGD else 2)
        first, last = execution.observations  # the first step also creates the optimizer's state
        costs.append((last.time_s - first.time_s, sum(each.sent_bytes for each in execution.workers)))
    # Hogwild's workers drift apart, so the length of their first step decides a few waits for cache lines.
    assert costs[1] == pytest.approx(costs[0], rel=1e-3 if settings == HOGWILD else 1e-9)


@pytest.mark.parametrize(
    "settings",
    [
        "algorithm.consistency=asynchronous",
        "algorithm.consistency=asynchronous algorithm.pull_every=2",
        "algorithm.consistency=backup_workers algorithm.backups=1",
    ],
)
def test_pulling_changed_rows_from_a_server_equals_pulling_all(settings, monkeypatch):
    monkeypatch.setattr("algorithms.parts.servers.sparse_server._MOST_LISTED", 2)
    setup, _ = checked(share_problem(), SERVER, *settings.split(), workers=3)
    sparse = setup.machine.execute(make_program(setup), lambda samples: None)
    dense = run_program(setup, sparse_tables=(), replay=sparse.interleavings)
    assert_equal(sparse.observations[-1].parameters, dense)


@pytest.mark.parametrize(
    ("settings", "workers", "optimizer", "was_dense"),
    [
        (SGD, 1, "SparseAdam", False),
        (HOGWILD, 1, "SGD", False),
        (DDP, 2, "SparseAdam", False),
        (ALL_REDUCE, 2, "Adagrad", True),
        pytest.param(SERVERS, 2, "SparseAdam", False, marks=pytest.mark.slow),
        (SERVERS, 2, "Adagrad", True),
        (f"{SERVER} algorithm.pull_every=3", 1, "Adagrad", False),
    ],
)
def test_a_run_resumes_also_from_the_dense_steps_of_earlier_versions(settings, workers, optimizer, was_dense, tmp_path):
    saving = ["budget.epochs=2", "checkpoint.every_epochs=0.72", "tracking=files"]
    setup, _ = checked(share_problem(), *settings.split(), *choose_optimizer(optimizer), *saving, workers=workers)
    folder = CheckpointFolder(tmp_path)
    folder.path.mkdir()
    first = Attempt(setup.settings.checkpoint, folder)
    whole = run_program(setup, attempt=first, sparse_tables=() if was_dense else find_sparse_tables(setup))
    assert 0 < folder.latest().samples < make_program(setup).budget_samples
    resumed = run_program(setup, attempt=replace(first, start=folder.latest()))
    assert_equal(resumed, whole, atol=1e-10 if was_dense else 0)


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ("algorithm=local_sgd", "algorithm=local_sgd"),
        (f"{DDP} algorithm/optimizer=adam", "algorithm/optimizer"),
        (f"{DDP} algorithm/optimizer=momentum", "algorithm/optimizer"),
        (f"{DDP} algorithm.optimizer.weight_decay=0.1", "algorithm/optimizer"),
        (f"{DDP} algorithm/schedule=torch algorithm.schedule.name=torch.optim.lr_scheduler.OneCycleLR", "momentum"),
        (f"{ALL_REDUCE} algorithm/compression=top_k", "algorithm/compression=none"),
        (f"{SERVER} algorithm.push_buckets=2", "algorithm.push_buckets=1"),
        (f"{SERVER} algorithm/inner=all_reduce", "algorithm/inner=none"),
        ("algorithm=hogwild hardware=sim_dgx", "GPU"),
        (f"{HOGWILD} algorithm.sharing=replica_per_worker", "algorithm.merge_every"),
        (f"{DDP} algorithm.optimizer.groups=[{{names:[head.weight],weight_decay:0.1}}]", None),
        (HOGWILD, None),
    ],
)
def test_one_note_says_why_a_run_goes_over_the_whole_table(settings, reason):
    _, notes = checked(share_problem(), *settings.split())
    assert [reason in note for note in notes if "sparse table words.weight" in note] == ([True] if reason else [])


def test_a_table_that_is_also_the_output_layer_is_dense():
    setup, notes = checked(make_problem(TiedHead), DDP)
    assert find_sparse_tables(setup) == ("plain",)
    assert sum("sparse table words.weight" in note for note in notes) == 1


def test_ddp_broadcasts_the_buffers_of_a_model_without_dense_parameters():
    problem = make_problem(Centred)
    assert_equal(by_twinclock(problem, DDP), train_plainly(problem, "SGD"))


def test_momentum_on_dense_gradients_equals_the_plain_loop():
    problem = share_problem()
    found = by_twinclock(problem, DDP, "algorithm/optimizer=momentum", "algorithm.optimizer.momentum=0.9")
    assert_equal(found, train_plainly(problem, "SGD", momentum=0.9))


def test_sparse_adam_is_refused_without_sparse_gradients():
    with pytest.raises(UserError, match=r"algorithm.optimizer is SparseAdam.*algorithm=zero1.*torch.optim.Adam"):
        checked(share_problem(), "algorithm=zero1", *choose_optimizer("SparseAdam"))


@pytest.mark.slow(except_for=["algorithm=ddp-True", f"{SERVERS}-False"])
@pytest.mark.parametrize("is_decoupled", [False, True])
@pytest.mark.parametrize("settings", [DDP, SERVERS, f"{DDP} hardware=cpu"])
def test_dense_layers_beside_sparse_adam_take_weight_decay(settings, is_decoupled):
    problem = share_problem()
    decay = f"weight_decay:0.1,decoupled_weight_decay:{is_decoupled}"
    groups = f"algorithm.optimizer.groups=[{{names:[gate.*,rare_layer.*,head.*],{decay}}}]"
    found = by_twinclock(problem, *settings.split(), *choose_optimizer("SparseAdam"), groups)
    dense = {"weight_decay": 0.1, "decoupled_weight_decay": is_decoupled}
    assert_equal(found, train_plainly(problem, "SparseAdam", dense=dense))


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        ("weight_decay=0.1", r"weight_decay must be 0.*groups such as .*gate.weight.*weight_decay: 0.1"),
        ("groups=[{max_ndim:2,weight_decay:0.1}]", "weight_decay=0.1 to the table words.weight.*only dense"),
    ],
)
def test_sparse_adam_refuses_weight_decay_on_a_table(setting, message):
    with pytest.raises(UserError, match=message):
        checked(share_problem(), DDP, *choose_optimizer("SparseAdam"), f"algorithm.optimizer.{setting}")


def test_a_subclass_gets_dense_gradients():
    @dataclass(frozen=True)
    class Derived(AllReduce):
        pass

    setup, _ = checked(share_problem(), ALL_REDUCE)
    assert not find_sparse_tables(replace(setup, algorithm=Derived(**vars(setup.algorithm))))


@pytest.mark.parametrize("operation", [torch.sign, len, lambda gradient: gradient.sign_(), lambda each: 2 * each])
def test_an_operation_that_would_leave_out_the_tables_is_refused(operation):
    _, gradient = flatten_sparsely_(Mixed(rows=4), ["bag.weight"])
    with pytest.raises(UserError, match="supports_sparse_gradients = False"):
        operation(gradient)


def test_a_lookup_touches_the_cache_lines_of_its_rows():
    table = torch.zeros(200)[8:].view(8, 24)  # rows of 96 bytes, from byte 32 on
    assert list_spans(table, np.array([0, 3]), first_line=10, line_bytes=64) == [(10, 12), (15, 17)]
    assert list_spans(table, None, first_line=10, line_bytes=64) == [(10, 23)]
