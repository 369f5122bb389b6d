"""Graphs of networkx and of files, judged by products of networkx's own matrices."""

import random
from dataclasses import dataclass

import networkx as nx
import numpy as np
import pytest
from composed import execution, setup

from algorithms.parts.mixing.any_graph import EdgeFile, Networkx
from algorithms.parts.mixing.graphs import Ring
from algorithms.parts.mixing.matrices import Mixing, spectral_gap
from harness.errors import UserError

GOSSIP = ["algorithm=gossip", "problem=least_squares", "problem.samples=200", "hardware=sim_ethernet", "budget.steps=4"]
PATH = [{1}, {0, 2}, {1, 3}, {2}]


def generated(generator, graphs=1, weighting="metropolis", **arguments):
    return Networkx(weighting, graphs, 0, generator, arguments)


def read(folder, content, graphs=1, directed=False, weighting="metropolis"):
    (folder / "edges.txt").write_bytes(content if isinstance(content, bytes) else content.encode())
    return EdgeFile(weighting, graphs, 0, str(folder / "edges.txt"), directed)


def test_a_fixed_graph_has_metropolis_weights():
    graph = nx.karate_club_graph()
    expected = np.zeros((34, 34))
    for one, other in graph.edges:
        expected[one, other] = expected[other, one] = 1 / (1 + max(graph.degree[one], graph.degree[other]))
    expected += np.diag(1 - expected.sum(axis=1))
    mixing = generated("karate_club_graph")
    np.testing.assert_allclose(mixing.matrices(34), [expected], atol=1e-15)
    assert mixing.preflight(34).metrics["mixing/spectral_gap"] == pytest.approx(1 - np.linalg.eigvalsh(expected)[-2])
    assert "weights" in mixing.notices(34)[0]
    assert mixing.receivers(1, 0) == [set()]


def test_fresh_regular_graphs_shrink_the_consensus_distance_by_the_closed_form():
    matrices = generated("random_regular_graph", 400, d=4).matrices(16)
    vector = np.random.default_rng(0).normal(size=16)
    vector -= vector.mean()
    factors = [np.square(matrix @ vector).sum() / np.square(vector).sum() for matrix in matrices]
    assert np.mean(factors) == pytest.approx((1 - 4 / 15) / 5, abs=4 * np.std(factors) / 20)  # 4 standard errors


def test_the_gap_of_shuffled_rings_is_that_of_their_product():
    mixing = generated("cycle_graph", 60)
    product = np.eye(16)
    for step in range(60):
        graph = nx.Graph(dict(enumerate(mixing.receivers(16, step))))
        product = ((nx.to_numpy_array(graph, range(16)) + np.eye(16)) / 3 - 1 / 16) @ product
    expected = 1 - np.abs(np.linalg.eigvals(product)).max() ** (1 / 60)
    assert 0.3 < expected < 0.6
    assert mixing.preflight(16).metrics["mixing/spectral_gap"] == pytest.approx(expected, rel=1e-9)


def test_repeating_a_graph_keeps_its_gap_even_where_the_product_underflows():
    for mixing in (Ring("metropolis"), generated("star_graph", weighting="uniform", n=4)):
        (matrix,) = mixing.matrices(5)
        assert spectral_gap([matrix] * 3000) == pytest.approx(spectral_gap([matrix]), rel=1e-9)


def test_a_subclass_may_give_matrices_of_its_own():
    @dataclass(frozen=True)
    class Lazy(Mixing):
        def receivers(self, num_workers, step):
            pair = set(random.Random(step).sample(range(num_workers), 2))
            return [pair - {rank} if rank in pair else set() for rank in range(num_workers)]

        def matrices(self, num_workers):
            return [(matrix + np.eye(num_workers)) / 2 for matrix in super().matrices(num_workers)]

    (row,) = Lazy("metropolis").rows(2, 0)
    assert (row.own, row.receives, row.sends) == (0.75, {1: 0.25}, (1,))


@pytest.mark.parametrize(
    "content",
    [
        "0 1\n1 2\n2 3",
        "\ufeff# a path\r\n1,2\r\n\r\n3, 2  # back\r\n3;4\r\n",
        "4\n0\t1\n1\t0\n1\t2\n2\t3\n3\t3\n",
        '% from a spreadsheet\n"source","target"\n"1","2"\n2,3,\n3,4\n',
        "0 1 {}\n1 2 {}\n2 3 {}\n",
        "0.0e+00 1.0e+00\n1.0e+00 2.0e+00\n2.0e+00 3.0e+00\n",
        "4\r\n1 2\r\n2 3\r\n3 4\r\n".encode("utf-16"),
        "# Zürich\n0 1\n1 2\n2 3".encode("latin-1"),
    ],
)
def test_edge_files_are_read_as_people_save_them(tmp_path, content):
    mixing = read(tmp_path, content)
    assert mixing.receivers(4, 0) == PATH and not mixing.notices(4)


def test_weights_in_a_file_get_a_notice(tmp_path):
    assert "algorithm.mixing.weighting" in read(tmp_path, "0 1 0.5\n1 2 {'weight': 2}\n").notices(3)[0]


def test_shuffling_connects_what_one_graph_does_not(tmp_path):
    gap = read(tmp_path, "8\n0 1\n", graphs=600).preflight(8).metrics["mixing/spectral_gap"]
    # The mean square distance and the mean both shrink by 6/7 in a step. Samples of 600 steps scatter by 0.01.
    assert 1 - (6 / 7) ** 0.5 - 0.03 < gap < 1 / 7


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("0 1\n2 3\n", "no path from worker 0 to worker 2.*add edges"),
        ("0 1\n1 2\n", "3 nodes, but 4 workers.*hardware.num_workers"),
        ("3\n0 1\n1 2\n2 3\n", "count of 3 nodes.*0 to 3"),
        ("0 1\n1 b\n", "line 2 of algorithm.mixing.path=.*'1 b'"),
        ("0 1\n-1 2\n", "line 2"),
        ("0 1\n2\n", "line 2"),
        ("# nothing\n", "has no edge"),
    ],
)
def test_bad_files_are_refused(tmp_path, content, message):
    with pytest.raises(UserError, match=message):
        read(tmp_path, content).matrices(4)


def test_a_directed_graph_needs_paths_both_ways_and_weights_that_keep_the_average(tmp_path):
    with pytest.raises(UserError, match="from worker 1 to worker 0"):
        read(tmp_path, "0 1\n1 2\n", directed=True, weighting="uniform").matrices(3)
    uneven = "0 1\n1 2\n2 0\n0 2\n"
    with pytest.raises(UserError, match=r"algorithm\.mixing\.weighting must be uniform"):
        read(tmp_path, uneven, directed=True).matrices(3)
    (matrix,) = read(tmp_path, uneven, directed=True, weighting="uniform").matrices(3)
    np.testing.assert_allclose(matrix.T, [[1 / 3, 1 / 3, 1 / 3], [0, 0.5, 0.5], [0.5, 0, 0.5]])


@pytest.mark.parametrize(
    ("mixing", "message"),
    [
        (generated("no_such_graph"), "algorithm.mixing.generator must name a function.*no_such_graph"),
        (generated("random_regular_graph"), r"\(d, n\) as \+algorithm.mixing.arguments"),
        (generated("hypercube_graph"), r"\(n\) as \+algorithm.mixing.arguments"),
        (generated("star_graph"), "65 nodes, but 64 workers"),
        (generated("empty_graph", 3), "no path"),
        (generated("gnp_random_graph", p=0.5, seed=1), "set algorithm.mixing.seed"),
    ],
)
def test_bad_generators_are_refused(mixing, message):
    with pytest.raises(UserError, match=message):
        mixing.matrices(64)


def test_a_cycle_of_networkx_trains_as_the_ring_does():
    ring, cycle = (
        execution(*GOSSIP, "hardware.num_workers=4", f"algorithm/mixing={name}") for name in ("ring", "networkx")
    )
    assert cycle.failure is None and cycle.run_s == ring.run_s
    assert cycle.observations[-1].parameters.equal(ring.observations[-1].parameters)


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("algorithm", ["ad_psgd", "choco_sgd"])
def test_algorithms_for_fixed_graphs_refuse_changing_ones(algorithm):
    with pytest.raises(UserError, match=r"algorithm\.mixing\.graphs=1"):
        setup(*GOSSIP[1:], f"algorithm={algorithm}", "algorithm/mixing=networkx", "algorithm.mixing.graphs=2")


def draw_connected(n):
    """Draws from the global generators of Python and NumPy, as networkx does without a seed."""
    graph = nx.gnp_random_graph(n, 0.3)
    nx.add_cycle(graph, np.random.permutation(n).tolist())
    return graph


def test_a_users_function_draws_from_seeded_global_generators():
    def draw(seed):
        return np.array(Networkx("metropolis", 2, seed, f"{__name__}.draw_connected", {}).matrices(8))

    before = random.getstate()
    first = draw(0)
    assert random.getstate() == before
    random.random()
    assert np.array_equal(first, draw(0))
    assert not np.array_equal(first, draw(1)) and not np.array_equal(*first)


def test_a_users_mixing_draws_from_seeded_global_generators():
    class Drawn(Mixing):
        def receivers(self, num_workers, step):
            graph = draw_connected(num_workers)
            return [set(graph[node]) for node in range(num_workers)]

    assert Drawn("metropolis").rows(8, 0) == Drawn("metropolis").rows(8, 0)
