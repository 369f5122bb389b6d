"""The order of samples is the same however much of it is in memory at a time, and no clock sees it drawn."""

import threading
from contextlib import contextmanager
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from composed import execution

from harness.sampling.local_policies import ByLabel, Sharded
from harness.sampling.order import Order
from harness.sampling.policies import Partitioned, Replicated, ReplicatedPerNode, ShardedPerNode
from tests.unit.harness.sampling.test_policies import SAMPLES, SGD, Claiming, sampled

LABELLED = SimpleNamespace(
    is_fake=False,
    has_rows=False,
    training_stream=None,
    runs_user_code=False,
    num_samples=SAMPLES,
    labels=torch.tensor([0, 1, 2] * (SAMPLES // 3)),
)
POLICIES = [Partitioned("index"), Partitioned("storage"), Replicated("index"), ShardedPerNode("index")]
POLICIES += [ReplicatedPerNode("index"), Sharded("index"), ByLabel("storage", 1)]
EPOCHS = 5
FEW = ["problem.synthetic_samples=50", "problem.synthetic_features=20", "problem.synthetic_nonzeros_per_sample=5"]
FEW += ["tracking=none", "budget.epochs=4"]


@pytest.mark.parametrize("algorithm", [SGD, Claiming])
@pytest.mark.parametrize("nodes", [(0,), (0, 0), (0, 1, 0), (0, 1, 1, 0)])
@pytest.mark.parametrize("data", POLICIES, ids=repr)
def test_a_sample_order_drawn_in_blocks_equals_one_drawn_at_once(data, nodes, algorithm, monkeypatch):
    def dealt():
        batches = sampled(data, len(nodes), 7, EPOCHS * SAMPLES, algorithm, nodes=nodes, problem=LABELLED)
        return [batch.tolist() for batch in batches]

    whole = dealt()
    for block in (1, 2 * SAMPLES):
        monkeypatch.setattr("harness.core.worker.samples.orders.BLOCK", block)
        assert dealt() == whole


def test_one_worker_gets_one_permutation_per_epoch(monkeypatch):
    monkeypatch.setattr("harness.core.worker.samples.orders.BLOCK", 1)
    dealt = torch.cat(sampled(Partitioned("index"), 1, 5, EPOCHS * SAMPLES, Claiming, seed=3)).tolist()
    permutations = [np.random.default_rng([3, epoch]).permutation(SAMPLES) for epoch in range(EPOCHS)]
    assert dealt == np.concatenate(permutations).tolist()


@pytest.mark.slow(except_for=["sharded_per_node"])
@pytest.mark.parametrize("data", ["partitioned", "sharded_per_node"])
def test_drawing_the_order_in_blocks_does_not_change_training_on_permuted_rows(data, monkeypatch):
    chosen = ["algorithm=hogwild", "hardware=sim_numa2", "hardware.num_workers=3", *FEW, f"data={data}"]

    def trained():
        return execution(*chosen, "data.order=permuted").observations[-1].parameters

    whole = trained()
    monkeypatch.setattr("harness.core.worker.samples.orders.BLOCK", 1)
    assert torch.equal(trained(), whole)


class Pauses:
    """Counts the blocks that no clock sees, and what is drawn in them."""

    def __init__(self):
        self.paused, self.drawn = False, []

    @contextmanager
    def __call__(self):
        self.paused = True
        yield
        self.paused = False

    def draw(self, epoch, length):
        self.drawn.append((epoch, self.paused))
        return torch.arange(10 * epoch, 10 * epoch + length, dtype=torch.int32)


def order(pauses, length, block):
    return Order(pauses.draw, 10, length, length, block, torch.device("cpu"), pauses)


def test_blocks_are_drawn_lazily_and_off_the_clock():
    pauses = Pauses()
    rows = order(pauses, 75, block=20)
    assert pauses.drawn == [(0, False)]  # before there is a clock
    assert [rows.rows(start, start + 5).tolist()[0] for start in range(0, 75, 5)] == [*range(0, 75, 5)]
    assert pauses.drawn[1:] == [(2, True), (4, True), (6, True)]


def test_batches_may_span_blocks():
    rows = order(Pauses(), 75, block=20)
    assert rows.rows(15, 75).tolist() == [*range(15, 75)]
    assert rows.rows(15, 25).tolist() == [*range(15, 25)]
    assert rows.rows(40, 40).tolist() == []


def test_a_worker_that_lags_reuses_the_previous_block(monkeypatch):
    """As workers do at a data server."""
    pauses = Pauses()
    rows = order(pauses, 80, block=20)
    for start in (20, 0, 25, 10, 39):
        assert rows.rows(start, start + 1).tolist() == [start]
    assert len(pauses.drawn) == 2


def test_no_more_than_two_blocks_are_in_memory():
    pauses = Pauses()
    rows = order(pauses, 100_000, block=20)
    for start in range(0, 100_000, 20):
        rows.rows(start, start + 20)
    assert sum(block.nbytes for block in vars(rows)["_blocks"].values()) <= 2 * 20 * 4


def test_a_long_epoch_is_freed_halfway_through_the_next(monkeypatch):
    monkeypatch.setattr("harness.sampling.order.LONG_EPOCH", 9)
    rows = order(Pauses(), 30, block=10)
    for start, kept in ((12, [0, 1]), (16, [1])):
        assert rows.rows(start, start + 1).tolist() == [start]
        assert [*vars(rows)["_blocks"]] == kept


def test_runs_of_different_lengths_share_the_order_of_a_long_epoch(monkeypatch):
    policy = Partitioned("index")
    share = policy.share(1000, 1000, 0, (0,))
    expected = policy.sequence(share, 30, 0)
    monkeypatch.setattr("harness.sampling.policies.LONG_EPOCH", 999)
    short = policy.sequence(share, 30, 0)
    assert torch.equal(short, expected) and short.data_ptr() == policy.sequence(share, 1000, 0).data_ptr()


def test_concurrent_threads_draw_a_block_once(monkeypatch):
    drawn, share = [], Partitioned("index").share(1000, 1000, 0, (0, 0))
    monkeypatch.setattr(
        "harness.sampling.policies._Sequence._draw_visits", lambda sequence: drawn.append(sequence) or torch.zeros(1)
    )
    threads = [threading.Thread(target=Partitioned("index").sequence, args=(share, 1000, 987654)) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(drawn) == 1
