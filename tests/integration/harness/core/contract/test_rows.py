"""Rows that are moved: parts, copies in another order, and whose memory they lie in."""

from dataclasses import replace

import pytest
import torch
from composed import execution, setup

from hardware.real.cores.topology import read_topology
from harness.errors import UserError
from harness.kernels.sparse_linear import LOGISTIC, SparseLinearKernel
from harness.problems.built_in.synthetic import sparse_rows
from harness.runner.program.making import make_program
from harness.sampling.policies import Partitioned

SAMPLES, FEATURES = 60, 40
ROWS = ["problem=logistic_regression", "problem.synthetic_samples=1000", "problem.synthetic_features=300"]
ONCE = ["budget.epochs=3", "budget.observations=3", "tracking=none", "problem.dtype=float64"]
PER_NODE = ["sharded_per_node", "replicated_per_node"]


@pytest.fixture(scope="module")
def kernel():
    return SparseLinearKernel(*sparse_rows(SAMPLES, FEATURES, 5, 0.1, 0), LOGISTIC, l2=0.1)


def trained(kernel, samples):
    weights = torch.zeros(FEATURES, dtype=torch.float64)
    kernel(weights, torch.as_tensor(samples, dtype=torch.int32), 0.2)
    return weights


def test_a_copied_subset_of_rows_trains_like_the_original(kernel):
    part = kernel.over(kernel.row_data.part(20, 50))
    assert len(part.row_data) == 30 and part.row_data.indptr[0] == 0
    assert torch.equal(trained(part, range(30)), trained(kernel, range(20, 50)))


@pytest.mark.parametrize("workers", [1, 2, 3, 7, 61])
@pytest.mark.parametrize(("first", "stop"), [(0, SAMPLES), (20, 50)])
def test_gathered_rows_in_storage_order_train_like_the_permutation(kernel, workers, first, stop):
    data, count = kernel.row_data, stop - first
    rows = first + torch.randperm(count, generator=torch.Generator().manual_seed(1), dtype=torch.int32)
    target = data.apply(lambda name, tensor: tensor.clone())
    for worker in reversed(range(workers)):
        data.gather_into(target, rows, count * worker // workers, count * (worker + 1) // workers, first)
    found = trained(kernel.over(target), range(first, stop))
    assert torch.equal(found, trained(kernel, rows)) and not torch.equal(found, trained(kernel, range(first, stop)))


def test_bytes_of_a_row_are_those_of_its_arrays(kernel):
    assert kernel.row_data.sample_bytes == 8 + 8  # where it begins, and its label, of float64
    assert kernel.row_data.nonzero_bytes == 4 + 8


def run(*overrides):
    done = execution("algorithm=hogwild", *ROWS, *ONCE, *overrides)
    assert done.failure is None
    return done


@pytest.mark.slow(except_for=["sharded_per_node-cpu"])
@pytest.mark.parametrize("hardware", ["cpu", "sim_numa2"])
@pytest.mark.parametrize("data", ["partitioned", *PER_NODE])
def test_one_worker_gets_the_same_weights_under_any_placement(hardware, data):
    one = ["hardware.num_workers=1", f"hardware={hardware}"]
    expected = run(*one).observations
    for order in ("index", "permuted"):
        found = run(*one, f"data={data}", f"data.order={order}").observations
        for mine, theirs in zip(found, expected, strict=True):
            assert torch.equal(mine.parameters, theirs.parameters)


def test_sequential_sgd_gets_the_same_weights_under_any_placement():
    one = ["algorithm=sgd", "hardware=cpu", "tracking=none"]
    first, second = (execution(*ROWS, *ONCE, *one, f"data.order={order}") for order in ("index", "permuted"))
    assert torch.equal(first.observations[-1].parameters, second.observations[-1].parameters)


@pytest.mark.slow(
    except_for=[
        "numa2-2-2.5-partitioned-permuted",
        "numa2-3-0.3-sharded_per_node-permuted",
        "numa2-2-2.5-replicated_per_node-index",
        "sim_numa2-3-0.3-partitioned-index",
        "sim_numa2-5-2.5-sharded_per_node-index",
        "sim_numa2-5-2.5-replicated_per_node-permuted",
    ]
)
@pytest.mark.parametrize(
    ("hardware", "workers", "epochs", "data", "order"),
    [
        (hardware, *case)
        for hardware in ("numa2", "sim_numa2")
        for case in (
            (2, 2.5, "partitioned", "permuted"),
            (3, 0.3, "partitioned", "index"),
            (3, 0.3, "sharded_per_node", "permuted"),
            (5, 2.5, "sharded_per_node", "index"),
            (5, 2.5, "replicated_per_node", "permuted"),
            (2, 2.5, "replicated_per_node", "index"),
        )
    ],
)
def test_many_workers_spend_the_budget_exactly_under_any_placement(hardware, workers, epochs, data, order):
    many = [f"hardware={hardware}", f"hardware.num_workers={workers}", f"budget.epochs={epochs}"]
    done = run(*many, f"data={data}", f"data.order={order}")
    assert done.observations[-1].samples == round(epochs * 900)
    assert done.observations[-1].parameters.abs().sum() > 0


def test_simulated_workers_visit_the_rows_of_their_node_each_once_an_epoch(monkeypatch):
    from harness.core.worker.kernels import KernelRunner

    visited, run_kernel = {}, KernelRunner.run

    def remember(kernels, kernel, model, samples, *others):
        labels = kernel.rows.values[kernel.indptr[samples.long()]]  # of float64: no two rows begin alike
        visited.setdefault(kernels._place.node, []).extend(labels.tolist())
        run_kernel(kernels, kernel, model, samples, *others)

    monkeypatch.setattr(KernelRunner, "run", remember)
    seen = []
    for order in ("index", "permuted"):
        visited.clear()
        run("hardware=sim_numa2", "data=sharded_per_node", f"data.order={order}")
        assert {node: len(rows) for node, rows in visited.items()} == {0: 3 * 450, 1: 3 * 450}
        assert not set(visited[0]) & set(visited[1])
        for rows in visited.values():
            assert {rows.count(row) for row in set(rows)} == {3}
        seen.append({node: set(rows) for node, rows in visited.items()})
    assert seen[0] == seen[1]


@pytest.mark.parametrize(
    ("overrides", "words"),
    [
        (
            ["data.order=permuted", "algorithm=all_reduce"],
            "data.order=permuted.*native.*algorithm=all_reduce.*data.order=",
        ),
        (
            ["data=sharded_per_node", "algorithm.batch_size=2"],
            "algorithm=hogwild.*algorithm.batch_size=1.*2.*data=partitioned",
        ),
        (["data=sharded_per_node", "algorithm=svrg"], "algorithm=svrg.*data=partitioned"),
        (
            ["data.order=permuted", "algorithm=dual_coordinate_descent", "problem.l2=0.1"],
            "algorithm=dual_coordinate_descent.*data.order=index",
        ),
        (
            ["data.order=permuted", "algorithm=coordinate_descent", "problem.l2=0.1"],
            "algorithm=coordinate_descent.*data.order=index",
        ),
        (
            ["data=sharded_per_node", "algorithm=sgd", "hardware=sim_ethernet"],
            r"data=sharded_per_node .*hardware=sim_ethernet.*"
            r"use data=partitioned, or hardware=cpu\|numa2\|sim_cpu\|sim_epyc\|sim_here\|sim_numa2\|sim_numa4",
        ),
        (["data=replicated", "data.order=permuted"], "data.order"),
    ],
)
def test_rows_that_cannot_be_moved_are_refused(overrides, words):
    with pytest.raises(UserError, match=words):
        setup(*ROWS, "algorithm=hogwild", "hardware=cpu", *overrides)


@pytest.mark.parametrize(
    ("algorithm", "words"),
    [
        ("hogwild", "problem=matrix_completion"),
        ("sgld", "algorithm=sgld.*problem=matrix_completion"),
    ],
)
def test_moving_the_data_of_matrix_completion_is_refused(algorithm, words):
    chosen = [f"algorithm={algorithm}", "algorithm.batch_size=1", "hardware=cpu", "data=sharded_per_node"]
    with pytest.raises(UserError, match=words):
        setup("problem=matrix_completion", *chosen)


def test_the_worker_also_refuses_to_move_rows_that_a_kernel_cannot_copy():
    unchecked = setup(*ROWS, *ONCE, "algorithm=dual_coordinate_descent", "problem.l2=0.1", "hardware=sim_numa2")
    done = unchecked.hardware.execute(
        make_program(replace(unchecked, data=Partitioned("permuted"))), lambda samples: None
    )
    assert isinstance(done.failure, UserError)
    assert "the kernel dual_coordinate_descent has no rows" in str(done.failure)


@pytest.mark.parametrize("sharing", ["shared", "replica_per_worker"])
@pytest.mark.parametrize(("locking", "known"), [("none", False), ("atomic", True)])
def test_lost_updates_are_unknown_if_coordinate_descent_writes_outside_its_model(sharing, locking, known):
    done = run(
        "algorithm=dual_coordinate_descent",
        "problem.l2=0.1",
        "hardware=cpu",
        "hardware.num_workers=2",
        "data=replicated",
        f"algorithm.sharing={sharing}",
        f"algorithm.locking={locking}",
    )
    assert ("async/lost_frac" in done.metrics) == known


@pytest.mark.parametrize(
    ("algorithm", "names"),
    [
        ("svrg", ["part of the full gradient of worker 0", "model of worker 0", "rows: values"]),
        ("dual_coordinate_descent", ["dual", "model of worker 0", "rows: values"]),
        ("coordinate_descent", ["weights", "margins", "columns: values"]),
    ],
)
def test_the_manifest_names_the_data_of_kernels(algorithm, names):
    replicas = [] if algorithm == "coordinate_descent" else ["algorithm.sharing=replica_per_worker"]
    chosen = [f"algorithm={algorithm}", "problem.l2=0.1", "hardware.num_workers=2", "budget.epochs=2", *replicas]
    placed = run("hardware=cpu", *chosen).facts["placement"]
    assert {*names} <= {name.replace("worker 1", "worker 0") for name in placed}  # one worker may take all samples
    rows = names[-1].partition(":")[0]
    assert run("hardware=sim_numa2", *chosen).facts["placement"][rows] == {"policy": "interleave"}


@pytest.mark.slow(except_for=["shared-models1"])
@pytest.mark.parametrize(
    ("sharing", "models"), [("replica_per_worker", ["model of worker 0", "model of worker 1"]), ("shared", [])]
)
def test_the_manifest_says_where_private_replicas_and_loaded_rows_lie(sharing, models):
    if len({core.node for core in read_topology().cores}) > 1:
        pytest.skip("needs a machine with 1 NUMA node: on others rows are copied")
    # long enough that a worker whose thread starts late gets its part of the budget too
    chosen = [f"algorithm.sharing={sharing}", "algorithm.merge_every=100", "budget.epochs=300"]
    done = run("hardware=cpu", "hardware.num_workers=2", *chosen)
    placement = done.facts["placement"]
    assert [name for name in placement if name.startswith("model of")] == models
    for name in (*models, "rows: indptr", "rows: indices", "rows: values", "rows: labels"):
        assert placement[name]["policy"] == "first_touch"
    indices = setup(*ROWS, *ONCE).problem.rows.indices
    pages = placement["rows: indices"]["pages_by_node"]
    assert list(pages) == ["0"] and pages["0"] == pytest.approx(indices.nbytes / 4096, abs=2)


@pytest.mark.parametrize("data", PER_NODE)
@pytest.mark.parametrize("order", ["index", "permuted"])
@pytest.mark.linux("memory that is bound to a node")
def test_rows_of_virtual_sockets_are_bound_to_their_physical_numa_node(data, order):
    done = run("hardware=numa2", "hardware.num_workers=2", f"data={data}", f"data.order={order}")
    placement = done.facts["placement"]
    buffers = ["rows"] + ["permuted rows of even epochs", "permuted rows of odd epochs"] * (order == "permuted")
    for name in buffers:
        for node in (0, 1):
            for part in ("indptr", "indices", "values", "labels"):
                assert placement[f"{name} of node {node}: {part}"]["node"] == node
    nonzeros = setup(*ROWS, *ONCE).problem.rows.indices
    pages = [sum(placement[f"rows of node {node}: indices"]["pages_by_node"].values()) for node in (0, 1)]
    expected = 4 * len(nonzeros) / 4096 / (2 if data == "sharded_per_node" else 1)
    assert pages == pytest.approx([expected] * 2, rel=0.1, abs=1)


def test_the_manifest_lists_the_placement_of_rows_whether_or_not_they_were_copied():
    names = list(run("hardware=cpu", "hardware.num_workers=2").facts["placement"])
    assert names == ["model", *(f"rows: {part}" for part in ("indptr", "indices", "values", "labels"))]


NODES = ["hardware=numa2", "hardware.num_workers=2", "hardware.strict=true"]


@pytest.mark.numa
@pytest.mark.parametrize("order", ["index", "permuted"])
@pytest.mark.parametrize("data", PER_NODE)
def test_each_of_two_numa_nodes_holds_its_own_rows(data, order):
    placement = run(*NODES, f"data={data}", f"data.order={order}").facts["placement"]
    rows = {name: each for name, each in placement.items() if "rows of" in name}
    assert len(rows) == 2 * 4 * (3 if order == "permuted" else 1)
    for name, each in rows.items():
        node = int(name.partition("of node ")[2][0])
        assert each["policy"] == f"bind:{node}" and not each["virtual_socket"]
        assert list(each["pages_by_node"]) == [str(node)]


@pytest.mark.numa
@pytest.mark.parametrize(("policy", "share"), [("interleave", [0.5, 0.5]), ("bind:1", [0.0, 1.0])])
def test_rows_without_a_node_follow_the_memory_policy(policy, share):
    placement = run(*NODES, f"hardware.memory_policy={policy}").facts["placement"]
    pages = placement["rows: indices"]["pages_by_node"]
    total = sum(pages.values())
    assert placement["rows: indices"]["policy"] == policy
    assert [pages.get(str(node), 0) / total for node in (0, 1)] == pytest.approx(share, abs=0.02)
