"""Gossip: what one worker, the complete graph and push-sum come to."""

from functools import cache
from itertools import product

import pytest
import torch
from composed import checked, execution, setup
from run_models import average_snapshots
from simulated_ranks import results

from algorithms.parts.mixing.graphs import Exponential, Star
from algorithms.parts.mixing.matrices import GossipStep
from harness.core.contract.observation import Observation
from harness.errors import UserError
from harness.runner.program.making import make_program

SMALL = ["problem=least_squares", "problem.samples=240", "problem.features=10", "problem.condition=10.0"]
SMALL += ["problem.dtype=float64", "budget.epochs=4", "budget.observations=3", "tracking=none"]
STEP = ["algorithm.learning_rate=0.1", "algorithm.batch_size=6"]
ALL = ["algorithm/mixing=complete", "algorithm.mixing.weighting=uniform", "algorithm.overlap=false"]


@cache
def models(*overrides):
    """The average model at every milestone, shape (observations, parameters), and the consensus distances."""
    composed = setup(*SMALL, *STEP, *overrides)
    done = composed.machine.execute(make_program(composed), lambda samples: None)
    assert done.failure is None
    observations, spreads = average_snapshots(done.observations, composed.num_workers)
    return torch.stack([seen.parameters for seen in observations]), spreads


@pytest.mark.slow(except_for=["sim_ethernet-stochastic_gradient_push"])
@pytest.mark.parametrize(
    ("hardware", "algorithm"),
    [*product(["cpu", "sim_ethernet"], ["gossip", "stochastic_gradient_push"])],
)
def test_the_complete_graph_with_uniform_weights_is_all_reduce_sgd(algorithm, hardware):
    there = [f"hardware={hardware}", "hardware.num_workers=3"]
    expected, _ = models("algorithm=all_reduce", *there)
    mine, spreads = models(f"algorithm={algorithm}", *ALL, *there)
    # rtol 1e-12: the order of sums differs
    torch.testing.assert_close(mine, expected, rtol=1e-12, atol=1e-13)
    assert max(spread["stat/consensus_distance"] for spread in spreads) < 1e-24  # of rounding errors


@pytest.mark.parametrize("mixing", [Star("uniform"), Exponential("uniform")], ids=["star", "exponential"])
def test_push_sum_averages_to_the_true_mean(mixing):
    workers, size = 5, 4
    start = torch.randn(workers, size, dtype=torch.float64, generator=torch.Generator().manual_seed(0))

    def push(worker):
        pushed = torch.cat([start[worker.rank], torch.ones(1, dtype=torch.float64)])
        (row,) = mixing.rows(workers, worker.rank)
        for _ in range(80):
            GossipStep(pushed, row).finish()
        return pushed[:-1] / pushed[-1], pushed[-1]

    ends = results(push, workers)
    for ratio, _ in ends:
        torch.testing.assert_close(ratio, start.mean(dim=0), rtol=1e-9, atol=1e-12)
    assert sum(weight.item() for _, weight in ends) == pytest.approx(workers, rel=1e-12)
    unequal = max(weight.item() for _, weight in ends) > 1.5
    assert unequal == isinstance(mixing, Star)  # there the sums alone would go elsewhere


COMPRESSED = ["algorithm=stochastic_gradient_push", "algorithm/compression=qsgd", "algorithm/mixing=exponential"]


def test_a_single_compressing_worker_sends_nothing():
    alone, _ = models(*COMPRESSED, "hardware=sim_ethernet", "hardware.num_workers=1")
    sequential, _ = models("algorithm=sgd", "hardware=sim_ethernet", "hardware.num_workers=1")
    torch.testing.assert_close(alone, sequential, rtol=1e-12, atol=1e-13)


def test_compressed_push_sum_refuses_a_changing_graph():
    changing = [*COMPRESSED[:2], "algorithm/mixing=one_peer_exponential", "hardware=sim_ethernet"]
    with pytest.raises(UserError, match="algorithm/mixing"):
        setup(*changing, "hardware.num_workers=4", *SMALL)
    setup(*changing, "hardware.num_workers=2", *SMALL)  # who have but one neighbour


def test_consensus_step_without_compression_gets_a_note():
    chosen = ["algorithm=stochastic_gradient_push", "algorithm.consensus_step=0.5", "hardware=sim_ethernet", *SMALL]
    notice = "algorithm.consensus_step=0.5 has no effect with algorithm/compression=none"
    assert notice in checked(*chosen)[1]
    assert notice not in checked(*chosen, "algorithm/compression=half", "hardware.num_workers=2")[1]


def test_bytes_sent_follow_the_number_of_neighbours():
    done = execution("algorithm=gossip", *SMALL, *STEP, "hardware=sim_ethernet", "hardware.num_workers=5")
    assert [report.sent_bytes for report in done.workers] == [240 * 4 // 30 * 2 * 10 * 8] * 5


def test_the_summary_has_the_spectral_gap():
    composed = setup("algorithm=gossip", *SMALL, "hardware=sim_ethernet", "hardware.num_workers=3")
    assert composed.preflight.metrics == {"mixing/spectral_gap": pytest.approx(1)}


def test_a_step_that_passes_several_evaluation_points_gives_one_snapshot_of_each_worker():
    short = "problem=least_squares hardware=sim_ethernet hardware.num_workers=2 budget.steps=3"
    done = execution("algorithm=gossip", *short.split(), *STEP)
    assert sorted(seen.samples for seen in done.observations) == [12, 12, 24, 24, 36, 36]


def test_the_models_of_many_workers_are_averaged_over_several_reads():
    models = torch.randn(50, 25_000, dtype=torch.float64, generator=torch.Generator().manual_seed(0))
    snapshots = [Observation(0.0, 0.0, 1, 1, model, rank) for rank, model in enumerate(models)]
    (average,), (spread,) = average_snapshots(snapshots, len(models))
    torch.testing.assert_close(average.parameters, models.mean(dim=0))
    assert spread["stat/consensus_distance"] == pytest.approx(float(models.var(dim=0, correction=0).sum()))
