"""The time of a round depends on its clients' work, and not on their state, their numbers or the workers offered."""

import numpy as np
import pytest
import torch
from composed import checked, execution, setup

from hardware.real.cores.segment import Segment
from hardware.real.cores.shared_values import SharedValues
from hardware.simulated.execution.memory_place import MemoryPlace
from harness.runner.identity import describe_run
from harness.sampling.splits import IID

SMALL = ["algorithm=federated", "problem=least_squares", "problem.dtype=float64", "problem.samples=60"]
SMALL += ["problem.features=4", "tracking=none", "budget.observations=1", "budget.epochs=2", "algorithm.local_epochs=1"]
SMALL += ["algorithm.num_clients=12", "algorithm.participation=0.25", "algorithm.batch_size=30"]
# A client's five samples take 5 s, beside which messages take less than a thousandth. There are eight rounds.
TIMED = [*SMALL, "hardware=sim_ethernet", "hardware/compute=fixed", "hardware.compute.seconds_per_sample=1"]
STATE = ["algorithm.control_variates=true", "algorithm/compression=top_k", "algorithm.compression.fraction=0.5"]
TWO = "hardware.num_workers=2"
QUEUE = "algorithm.queue_clients=true"


@pytest.mark.parametrize("state", [[], STATE], ids=["stateless", "stateful"])
@pytest.mark.parametrize(("workers", "turns"), [([TWO], 1), (["hardware.num_workers=4"], 1), ([TWO, QUEUE], 2)])
def test_clients_work_side_by_side_unless_they_are_told_to_queue(workers, turns, state):
    assert execution(*TIMED, *workers, *state).run_s == pytest.approx(8 * 5 * turns, rel=1e-3)


@pytest.mark.parametrize("hardware", ["cpu", "sim_numa2", "sim_ethernet hardware.cores=2"])
def test_a_machine_and_its_twin_keep_their_workers(hardware):
    assert setup(*SMALL, *f"hardware={hardware}".split(), TWO).num_workers == 2


def test_a_network_without_room_for_all_clients_gets_a_note():
    composed, notes = checked(*SMALL, "hardware=sim_torus", "hardware.network.shape=[3]", TWO)
    assert composed.num_workers == 2
    assert any("3 sampled clients queue for 2 workers" in each for each in notes)


def time_clients(monkeypatch, sizes, *overrides):
    """Return the time of two rounds in which clients of these sizes all take part."""
    monkeypatch.setattr(IID, "split", lambda *_: np.split(np.arange(60, dtype=np.int32), np.cumsum(sizes)[:-1]))
    return execution(*TIMED, TWO, "algorithm.participation=1", f"algorithm.num_clients={len(sizes)}", *overrides).run_s


@pytest.mark.parametrize("sizes", [[25, 5, 25, 5], [5, 5, 25, 25]])
def test_the_numbering_of_clients_does_not_change_their_queues(monkeypatch, sizes):
    assert time_clients(monkeypatch, sizes, QUEUE) == pytest.approx(2 * 30, rel=1e-3)


@pytest.mark.parametrize("rank", [0, 1])
def test_no_rank_always_gets_the_largest_client(monkeypatch, rank):
    found_s = time_clients(monkeypatch, [50, 10], f"+hardware.stragglers={{{rank}:2.0}}")
    assert found_s == pytest.approx(100 + 50, rel=1e-3)


def test_state_follows_clients_between_real_workers():
    real = execution(*SMALL, *STATE, "hardware=cpu", TWO)
    alone = execution(*TIMED, *STATE, "hardware.num_workers=1")
    assert real.failure is None
    torch.testing.assert_close(real.observations[-1].parameters, alone.observations[-1].parameters, rtol=1e-12, atol=0)


def test_clients_keep_their_state_on_hardware_whose_ranks_share_no_values(monkeypatch):
    expected = execution(*TIMED, *STATE, TWO).observations[-1].parameters
    monkeypatch.delattr(MemoryPlace, "put_value")
    monkeypatch.delattr(MemoryPlace, "get_value")
    assert torch.equal(execution(*TIMED, *STATE, TWO).observations[-1].parameters, expected)


def test_a_simulated_run_with_queues_is_the_twin_of_a_real_one():
    twins = setup(*SMALL, "hardware=cpu", TWO), setup(*TIMED, TWO, QUEUE)
    assert len({describe_run(each, {}, None).pair_id for each in twins}) == 1


def test_shared_values_grow_only_when_a_length_changes():
    segment = Segment()
    one = SharedValues(segment)
    other = SharedValues(segment)
    one.put("a", b"12")
    other.put("b", b"3")
    size = len(segment.map())
    other.put("a", b"45")
    assert (one.get("a"), one.get("c"), len(segment.map())) == (b"45", None, size)
    one.put("a", b"678")
    assert (other.get("a"), other.get("b")) == (b"678", b"3")
