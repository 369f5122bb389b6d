"""Messages between simulated GPUs: NCCL's order, batches, and the route through the host."""

from dataclasses import replace

import pytest
import torch
import torch.distributed as dist
from composed import execution
from simulated_ranks import NCCL, machine, program

from algorithms.parts.mixing.matrices import begin_messages
from hardware.simulated.costs.compute import Fixed
from hardware.simulated.devices.streams import StreamDevice
from hardware.simulated.network.topologies import Rails
from harness.core.declarations.headers import copy_in_background
from harness.core.declarations.preflight import Preflight, ring_pairs

GPU = Fixed("none", streams=True, seconds_per_sample=1.0)
HOSTS = Rails({}, {}, 3, 0.0, 4.0, 0.0, 0.25)  # an element takes 1 s inside a host of three GPUs, 16 s between hosts


def run(body, ranks=2, direct=True, buffer_bytes=0):
    protocol = replace(NCCL, buffer_bytes=buffer_bytes, host_latency_s=0.0, host_bytes_per_s=1.0)
    preflight = Preflight(direct_pairs=ring_pairs(ranks) if direct else frozenset())
    return machine(ranks, GPU, HOSTS, protocol).execute(replace(program(body), preflight=preflight), lambda _: None)


def crossing(*calls, tag=0):
    def body(worker):
        for work in [call(torch.ones(1), 1 - worker.rank, tag=tag) for call in calls]:
            work.wait()

    return body


@pytest.mark.parametrize(("calls", "buffer_bytes"), [((dist.irecv, dist.isend), 4), ((dist.isend, dist.irecv), 3)])
def test_unbatched_sends_in_opposite_directions_deadlock(calls, buffer_bytes):
    failure = str(run(crossing(*calls), buffer_bytes=buffer_bytes).failure)
    assert "deadlock" in failure and "into one batch_isend_irecv" in failure


def test_a_small_send_does_not_hold_up_a_receive():
    assert run(crossing(dist.isend, dist.irecv), buffer_bytes=4).run_s == pytest.approx(1)


def test_the_messages_of_a_batch_travel_together():
    def body(worker):
        peer, received = 1 - worker.rank, torch.zeros(1)
        begin_messages({peer: torch.tensor([5.0 + worker.rank])}, {peer: received})[1].wait()
        assert received.item() == 5 + peer

    done = run(body)
    assert done.run_s == pytest.approx(1) and "comm/host_bytes_total" not in done.metrics


def test_a_batched_message_does_not_match_an_unbatched_one():
    def body(worker):
        (begin_messages({0: torch.ones(1)}, {})[0] if worker.rank else dist.irecv(torch.ones(1), 1)).wait()

    assert "batch both sides, or neither" in str(run(body).failure)


def test_a_receive_from_any_rank_is_refused_where_it_would_miss_messages():
    assert "name the sender" in str(run(lambda worker: dist.recv(torch.ones(1))).failure)


def test_tagged_messages_pass_through_the_host():
    done = run(crossing(dist.irecv, dist.isend, tag=1))
    assert done.failure is None and done.metrics["comm/host_bytes_total"] == 8


@pytest.mark.parametrize(("senders", "expected_s"), [([1], 2 + 4 + 2), ([1, 2], 2 + 4 + 4 + 2), ([3], 2 + 16 + 2)])
def test_the_host_route_pays_for_copies_sockets_and_the_network(senders, expected_s, monkeypatch):
    """A copy takes 2 s, and the receiver's sockets 4 s for each message."""
    monkeypatch.setattr(StreamDevice, "copy_bytes_per_s", 2.0)

    def body(worker):
        if worker.rank in senders:
            dist.send(torch.ones(1), 0)
        elif worker.rank == 0:
            for work in [dist.irecv(torch.ones(1)) for _ in senders]:
                work.wait()

    assert run(body, ranks=4, direct=False).run_s == pytest.approx(expected_s)


@pytest.mark.parametrize(("later_s", "expected_s"), [(0.0, 3 + 5 + 5 + 4 + 5), (30.0, 3 + 30)])
def test_background_copies_follow_earlier_kernels_and_overlap_later_ones(later_s, expected_s, monkeypatch):
    """After kernels of 3 s, two messages each take 5 s to the host, 4 s in the sockets, and 5 s to the other GPU."""
    monkeypatch.setattr(StreamDevice, "pinned_bytes_per_s", 0.8)

    def body(worker):
        call = dist.isend if worker.rank else dist.irecv
        worker._place.timelines.charge(0.0, 3.0)
        works = [call(copy_in_background(torch.ones(1)), 1 - worker.rank) for _ in range(2)]
        worker._place.timelines.charge(0.0, later_s)
        for work in works:
            work.wait()

    assert run(body, direct=False).run_s == pytest.approx(expected_s)


@pytest.mark.slow(except_for=["4-algorithm=pipedream", "4-algorithm=stochastic_gradient_push"])
@pytest.mark.parametrize(
    ("workers", "words"),
    [
        (3, "algorithm=pipeline algorithm/pipeline_schedule=one_f_one_b"),
        (2, "algorithm=pipeline algorithm/pipeline_schedule=interleaved"),
        (4, "algorithm=pipeline algorithm/pipeline_schedule=zero_bubble"),
        (2, "algorithm=pipeline algorithm/pipeline_schedule=zero_bubble_v"),
        (4, "algorithm=pipedream algorithm.batch_size=4"),
        (4, "algorithm=pipedream"),  # fewer batches than stages
        (4, "algorithm=stochastic_gradient_push"),
    ],
)
def test_pipelines_and_gossip_send_in_the_order_that_nccl_requires(workers, words):
    small = "problem=digits_mlp problem.hidden_sizes=[4,4,4] budget.epochs=0.02 tracking=none"
    strict = f"hardware=sim_dgx hardware.protocol.buffer_bytes=0 hardware.num_workers={workers}"
    done = execution(*f"{small} {strict} {words}".split())
    assert done.failure is None and "comm/host_bytes_total" not in done.metrics
