"""Servers on the workers' hosts: which links, cores and GPUs they use."""

import pytest
import torch
from composed import execution, setup
from counted_syncs import count_syncs, syncs_of
from pretended_gpus import pretend

RUN = (
    "algorithm=parameter_server algorithm.consistency=synchronous algorithm.servers_on=worker_hosts "
    "problem=digits_mlp problem.dtype=float64 tracking=none budget.steps=2 budget.observations=1"
)


def run(words):
    done = execution(*RUN.split(), *words.split())
    assert done.failure is None, getattr(done.failure, "details", done.failure)
    return done


def test_a_server_shares_the_card_of_its_host_and_reaches_its_own_worker_without_it():
    done = run("hardware=sim_ethernet hardware.num_workers=2 algorithm.num_servers=2")
    links = {name: link["payload_bytes"] for name, link in done.facts["links"].items()}
    pushed, _, answered, _ = (each.sent_bytes for each in done.workers)
    assert links["host0.up"] == links["host1.down"] == (pushed + answered) / 2
    assert (links["server0.in"], links["server0.out"]) == (pushed / 2, answered / 2)
    assert "host2.up" not in links


def test_servers_go_to_the_hosts_in_turn_and_compute_on_their_cores():
    words = "hardware=sim_dgx hardware.num_workers=4 hardware.network.devices_per_host=2 algorithm.num_servers=3"
    machine = setup(*RUN.split(), *words.split(), "data=streamed").machine
    assert machine.hosts == [0, 0, 1, 1, 0, 1, 0, 2]  # the data server has a host of its own
    assert machine.compute_from_rank[6].memory_bytes_per_s == machine.compute.gpu.host_memory_bytes_per_s
    assert machine.compute_from_rank[7] == machine.compute
    assert setup(*RUN.split(), *words.split(), "algorithm.servers_on=own_hosts").machine.hosts == [0, 0, 1, 1, 2, 3, 4]


@pytest.mark.parametrize("hardware", ["sim_torus", "sim_edges"])
def test_servers_take_no_place_of_a_full_network(hardware):
    offered = setup("algorithm=all_reduce", "problem=digits_mlp", f"hardware={hardware}").num_workers
    assert len(run(f"hardware={hardware} budget.steps=1").workers) == offered + 1


@pytest.mark.slow(except_for=["algorithm.push_buckets=2"])
@pytest.mark.linux("simulated CUDA devices")
@pytest.mark.parametrize(
    "words",
    [
        "algorithm.push_buckets=2",
        "algorithm.push_buckets=2 algorithm.max_grad_norm=1",  # the server answers whole pushes
        "algorithm/inner=fsdp algorithm.inner.num_workers=2",
    ],
)
def test_a_server_leaves_all_gpus_to_the_workers(words, monkeypatch):
    pretend(monkeypatch.setattr, count=2)
    done = run(f"hardware=gpus {words}")
    assert [each.device_peak_bytes is not None for each in done.workers] == [True, True, False]
    assert done.facts["backend"] == "nccl" and "shared-devices" not in done.tags
    twin = run(f"hardware=sim_dgx hardware.num_workers=2 {words}")
    torch.testing.assert_close(done.observations[-1].parameters, twin.observations[-1].parameters)


@pytest.mark.linux("simulated CUDA devices")
def test_no_bucket_makes_a_host_wait_for_its_gpu(monkeypatch):
    count_syncs(monkeypatch.setattr)
    done = run("hardware=gpus hardware.num_workers=1 algorithm.push_buckets=4 budget.steps=4")
    assert syncs_of(done).total() == 1  # the header, before the passes of the one step that is counted


@pytest.mark.netns
def test_servers_enter_the_namespaces_of_the_workers():
    addresses = run("hardware=netns4 hardware.num_workers=2 algorithm.num_servers=2").facts["addresses"]
    assert addresses[:2] == addresses[2:] and addresses[0] != addresses[1]
