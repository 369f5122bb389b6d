"""AD-PSGD: pairs keep their sum, nobody waits for a straggler, and a real run is repeated in virtual time."""

from dataclasses import replace
from functools import cache
from itertools import product

import numpy as np
import pytest
import torch
from composed import execution, setup
from rich.console import Console
from simulated_ranks import execute
from torch.nn.utils import vector_to_parameters

from algorithms.ad_psgd import Averager
from algorithms.parts.mixing.graphs import Complete, Ring, Star, Torus
from algorithms.parts.mixing.pairs import assign_sides, expected_exchange
from harness.errors import UserError
from harness.runner.execute import execute_setup
from harness.runner.identity import describe_run
from harness.runner.program.making import make_program
from harness.terminal.progress import Progress

SMALL = ["problem=least_squares", "problem.samples=240", "problem.features=10", "problem.condition=10.0"]
SMALL += ["problem.dtype=float64", "budget.epochs=2", "budget.observations=2", "algorithm.learning_rate=0.1"]
SMALL += ["algorithm.batch_size=6"]


@pytest.mark.parametrize(("workers", "said"), [(4, []), (9, ["1 of 9 edges"])])
def test_graph_edges_that_ad_psgd_cannot_use_get_a_note(workers, said):
    run = setup("algorithm=ad_psgd", "hardware=sim_ethernet", f"hardware.num_workers={workers}", *SMALL)
    assert [note.partition(" of algorithm")[0] for note in run.preflight.notes] == said


def test_pairwise_averaging_keeps_the_sum_and_converges_to_the_mean():
    workers, size = 5, 4
    start = torch.randn(workers, size, dtype=torch.float64, generator=torch.Generator().manual_seed(0))
    models = {}

    def average(worker):
        known = start[worker.rank].clone()
        pair = Averager(worker, known.clone(), Ring("metropolis"))
        for _ in range(60):
            pair.ask(known)
            pair.wait()
            with worker.asynchronous.turn():
                pair.move(known)
                known.copy_(pair.weights)
        pair.leave()
        models[worker.rank] = pair.weights  # others may go on averaging with it

    assert execute(average, workers).failure is None
    ends = torch.stack([models[rank] for rank in range(workers)])
    torch.testing.assert_close(ends.mean(dim=0), start.mean(dim=0), rtol=1e-12, atol=1e-13)
    assert (ends - start.mean(dim=0)).norm() < 1e-3 * (start - start.mean(dim=0)).norm()


@pytest.mark.parametrize("workers", [1, 2, 3, 5, 8, 9])
@pytest.mark.parametrize("mixing", [Ring("metropolis"), Star("metropolis"), Torus("metropolis"), Complete("uniform")])
def test_active_passive_edges_connect_all_workers(mixing, workers):
    (matrix,) = mixing.matrices(workers)
    side = np.array(assign_sides(matrix))
    crossing = (matrix > 0) & (side[:, None] != side)
    assert (np.linalg.matrix_power(crossing + np.eye(workers), workers) > 0).all()


def pair_of(active, passive, workers):
    """What their exchange multiplies the models by."""
    matrix = np.eye(workers)
    matrix[np.ix_([active, passive], [active, passive])] = 0.5
    return matrix


@pytest.mark.parametrize("mixing", [Complete("metropolis"), Star("metropolis"), Torus("metropolis")])
def test_the_expected_mixing_matrix_is_the_mean_of_sampled_ones(mixing):
    (matrix,) = mixing.matrices(6)
    active = [rank for rank, side in enumerate(assign_sides(matrix)) if side == 1]
    passive = [rank for rank in range(6) if rank not in active]
    mean = np.zeros((6, 6))
    for rank in active:
        chances = matrix[rank, passive] / matrix[rank, passive].sum()
        mean += sum(chance * pair_of(rank, peer, 6) for chance, peer in zip(chances, passive, strict=True))
    np.testing.assert_allclose(expected_exchange(matrix), mean / len(active), rtol=1e-12, atol=1e-15)


def test_the_spectral_gap_is_that_of_pairwise_averaging():
    """Two pairs of four, all of whose edges are as likely: eigenvalues of the mean are 1, 3/4, 3/4 and 1/2."""
    run = setup("algorithm=ad_psgd", "algorithm/mixing=complete", *SMALL)
    answers = [run.algorithm.preflight(run.problem, workers, 2.0) for workers in (1, 2, 4)]
    gaps = [answer.metrics["mixing/spectral_gap"] for answer in answers]
    assert gaps == pytest.approx([1.0, 1.0, 0.25])


def test_the_summary_says_how_many_batches_each_worker_took():
    options = ["hardware=sim_ethernet", "hardware.num_workers=4", "hardware.stragglers={3: 9.0}", "tracking=none"]
    composed = setup("algorithm=ad_psgd", *SMALL, *options)
    done = execute_setup(composed, describe_run(composed, {}, None), "", Progress(Console(quiet=True)))
    batches = done.summary["async/worker_batches"]
    assert sum(batches) == 80 and min(batches) == batches[3] < 10


def test_a_straggler_delays_no_other_worker():
    def run_s(algorithm):
        slow = ["hardware=sim_ethernet", "hardware.num_workers=4", "++hardware.stragglers={1: 20.0}", "tracking=none"]
        done = execution(f"algorithm={algorithm}", *SMALL, *slow)
        assert done.failure is None
        return done.run_s

    assert run_s("ad_psgd") < 0.5 * run_s("gossip")


@cache
def time_without_deaths(*overrides: str) -> float:
    return execution(*overrides).run_s


DYING = [
    ("complete", "sim_ethernet", {3: 0.3}),  # an active worker
    ("complete", "sim_ethernet", {0: 0.3}),  # a passive one
    ("ring", "sim_ethernet", {1: 0.2, 2: 0.6}),
    ("star", "sim_ethernet", {0: 0.4}),  # the centre, without which each worker trains alone
    ("ring", "sim_ethernet", {2: 1e-9}),  # before its first step has ended
    ("complete", "sim_dgx", {0: 0.3, 3: 0.5}),
]


@pytest.mark.parametrize(("mixing", "hardware", "fractions"), DYING)
def test_the_living_workers_train_on_and_their_average_is_the_result(mixing, hardware, fractions):
    chosen = ["algorithm=ad_psgd", f"algorithm/mixing={mixing}", *SMALL, f"hardware={hardware}"]
    chosen += ["hardware.num_workers=4", "budget.epochs=1", "tracking=none"]
    well_s = time_without_deaths(*chosen)
    chosen.append(f"hardware.deaths={ {rank: fraction * well_s for rank, fraction in fractions.items()} }")
    done = execution(*chosen)
    assert done.failure is None
    assert done.run_s < 4 * well_s  # nobody has waited for a timeout
    assert done.metrics["run/lost_samples"] <= 6 * len(fractions)  # the batches that the dead had begun
    last = [seen for seen in done.observations if seen.milestone == 1 and not (seen.is_probe or seen.has_died)]
    assert {seen.member for seen in last} == {0, 1, 2, 3} - fractions.keys()
    composed = setup(*chosen)
    model = composed.problem.build_model(torch.device("cpu"), 0)
    vector_to_parameters(torch.stack([seen.parameters for seen in last]).mean(dim=0), model.parameters())
    outcome = execute_setup(composed, describe_run(composed, {}, None), "", Progress(Console(quiet=True)))
    assert outcome.failure is None
    assert outcome.rows[-1]["train/loss"] == pytest.approx(composed.problem.evaluate(model)["train/loss"], rel=1e-9)


def test_a_death_at_any_moment_of_an_exchange_stops_no_other_worker():
    def average(worker):
        pair = Averager(worker, torch.ones(4, dtype=torch.float64), Complete("uniform"))
        for _ in range(4):
            pair.ask(pair.weights.clone())
            pair.wait()
            with worker.asynchronous.turn():
                pair.move(torch.ones(4, dtype=torch.float64))
        pair.leave()
        ends[worker.rank] = pair.weights.tolist()

    ends = {}
    well_s = execute(average, 4).run_s
    for rank, step in product((0, 1), range(1, 13)):
        ends = {}
        done = execute(average, 4, deaths={rank: well_s * step / 13})
        assert done.failure is None and done.run_s < 4 * well_s, (rank, step)
        assert [ends[each] for each in range(4) if each != rank] == [[1.0] * 4] * 3


def test_the_death_of_all_workers_is_an_error():
    chosen = ["hardware=sim_ethernet", "hardware.num_workers=2", "hardware.deaths={0: 1e-4, 1: 2e-4}", "tracking=none"]
    composed = setup("algorithm=ad_psgd", *SMALL, *chosen)
    outcome = execute_setup(composed, describe_run(composed, {}, None), "", Progress(Console(quiet=True)))
    assert "died before the end" in str(outcome.failure)


def test_a_real_run_is_replayed_in_virtual_time():
    shared = ["algorithm=ad_psgd", "algorithm/mixing=complete", *SMALL, "hardware.num_workers=3", "tracking=none"]
    real, composed = execution(*shared, "hardware=cpu"), setup(*shared, "hardware=sim_ethernet")
    assert {turn for each in real.interleavings for turn in each.turns} == {0, 1}  # both sides took part
    program = replace(make_program(composed), replay=real.interleavings)
    repeated = composed.machine.execute(program, lambda samples: None)
    torch.testing.assert_close(final_models(repeated), final_models(real), rtol=1e-12, atol=1e-13)
    assert [each.turns for each in repeated.interleavings] == [each.turns for each in real.interleavings]


def final_models(done):
    """Every worker's own, shape (workers, parameters)."""
    assert done.failure is None
    last = max(seen.milestone for seen in done.observations)
    return torch.stack([
        seen.parameters for seen in sorted(done.observations, key=lambda seen: seen.member) if seen.milestone == last
    ])  # fmt: skip


def test_directed_graphs_are_refused():
    with pytest.raises(UserError, match=r"algorithm/mixing.*symmetric"):
        setup("algorithm=ad_psgd", "algorithm/mixing=exponential", "hardware=sim_ethernet", *SMALL, "tracking=none")


def test_one_worker_follows_its_schedule_as_sequential_sgd_does():
    chosen = [*SMALL, "hardware=sim_ethernet", "hardware.num_workers=1", "algorithm/schedule=cosine", "tracking=none"]
    own, sequential = (execution(f"algorithm={name}", *chosen).observations[-1] for name in ("ad_psgd", "all_reduce"))
    torch.testing.assert_close(own.parameters, sequential.parameters, rtol=1e-12, atol=1e-14)  # float64
