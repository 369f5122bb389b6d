"""Hosts that are network namespaces: what travels between them, how long it takes at least, what is left of them."""

import os
import signal
import socket
import sys
import time
from pathlib import Path

import pytest
import torch
from commands import ROOT, command
from composed import execution, setup
from leftovers import links
from patience import PATIENCE_S, started, wait_for
from worlds import clean_environment, parameters

from hardware.real import delay_line
from hardware.real.namespaces import Links, _call_inside, address, connected
from harness.compare.grouping.cells import cells
from harness.compare.grouping.twins import twins
from harness.compare.reading.runs import read_runs
from harness.errors import UserError

pytestmark = [
    pytest.mark.linux("network namespaces"),
    pytest.mark.netns,
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to make network namespaces"),
]
MLP = ["problem=digits_mlp", "problem.dtype=float64", "budget.epochs=0.2", "budget.observations=3", "tracking=none"]
TWO = ["algorithm.batch_size=12", "algorithm.learning_rate=0.1", "hardware.num_workers=2", *MLP]
LITTLE = ["problem=least_squares", "problem.samples=200", "problem.features=5", "baseline=none", "tracking=files"]
FAST = Links(latency_s=0.0, bandwidth_bytes_per_s=1.25e8)


def test_namespaced_hosts_train_the_same_weights_as_local_processes():
    hosts = execution("algorithm=all_reduce", "hardware=netns4", *TWO)
    assert hosts.failure is None and hosts.facts["addresses"] == ["10.0.0.2", "10.0.1.2"]
    near = execution("algorithm=all_reduce", "hardware=cpu", *TWO)
    # the order of sums may differ between a ring's directions; measured differences are 0
    torch.testing.assert_close(parameters(hosts), parameters(near), rtol=1e-12, atol=1e-13)


def test_messages_take_the_latency_and_the_bandwidth_of_the_links():
    """Lower bounds, which hold on busy cores too: nothing arrives before the links have carried it."""
    chosen = ["experiment=primitives", "algorithm.sizes_bytes=[4,125000]", "algorithm.repetitions=1"]
    chosen += ["hardware=netns4", "hardware.num_workers=2", "tracking=none"]
    links = ["hardware.network.latency_s=0.02", "hardware.network.bandwidth_bytes_per_s=1.25e6"]
    measured = execution(*chosen, *links).metrics
    # the barrier before lets one of two go up to a latency early; a message waits for a notice, a latency more
    assert measured["primitives/all_reduce/4_bytes/sync_s_max"] >= 0.02
    assert measured["primitives/push/125000_bytes/sync_s_max"] >= 0.1


def test_a_host_has_a_loopback_of_its_own():
    with (
        socket.create_server(("127.0.0.1", 0)) as ours,
        connected(1, FAST) as (host,),
        pytest.raises(ConnectionRefusedError),
    ):
        _call_inside(host, lambda: socket.create_connection(ours.getsockname(), PATIENCE_S).close())


def test_concurrent_runs_do_not_interfere():
    with connected(2, FAST) as some, connected(2, FAST) as others:
        for hosts in (some, others):  # each pair has the same addresses
            with _call_inside(hosts[1], lambda: socket.create_server((address(1), 5000))) as server:
                _call_inside(hosts[0], lambda: socket.create_connection((address(1), 5000), PATIENCE_S).close())
                server.accept()[0].close()


def test_missing_kernel_features_are_refused_in_a_sentence(monkeypatch):
    monkeypatch.setattr(delay_line, "DEVICE", "/dev/net/none")
    with pytest.raises(UserError, match=r"hardware\.network\.latency_s=0\.1.*/dev/net/none.*0$"):
        setup("algorithm=all_reduce", "hardware=netns4", "hardware.network.latency_s=0.1", *MLP)


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT, signal.SIGTERM])
def test_an_ended_run_leaves_nothing_behind(tmp_path, number):
    much = ["budget.epochs=100000", "hardware.network.latency_s=0.001", f"runs_dir={tmp_path}"]
    chosen = ["algorithm=all_reduce", "hardware=netns4", "hardware.num_workers=2", *LITTLE, *much]
    run = [sys.executable, str(ROOT / "run.py"), *chosen]
    with started(run, stdout=-3, stderr=-3, env=clean_environment()) as process:
        own, inhabited = os.readlink("/proc/self/ns/net"), set()
        while len(inhabited) < 2 and process.poll() is None:
            time.sleep(0.05)
            members = {process.pid, *descendants(process.pid)}
            inhabited = {namespace(pid) for pid in members} - {own, None}
        assert len(inhabited) == 2
        process.send_signal(number)
        process.wait(PATIENCE_S)
    wait_for(lambda: not alive(members) | holders(inhabited))


def test_a_real_run_and_its_twin_are_compared(tmp_path):
    chosen = ["algorithm=all_reduce,gossip", "hardware=netns4,sim_netns4", "hardware.num_workers=2", *LITTLE]
    done = command("-m", *chosen, "budget.epochs=1", runs_dir=tmp_path)
    assert done.returncode == 0, done.stderr
    pairs = twins(cells(read_runs([tmp_path])[0]))
    assert [[cell.kind for cell in pair.cells] for pair in pairs] == [["real", "simulated"]] * 2


def namespace(pid):
    """The network namespace of a process; None once it is gone."""
    try:
        return os.readlink(f"/proc/{pid}/ns/net")
    except OSError:
        return None


def descendants(pid):
    for path in Path(f"/proc/{pid}/task").glob("*/children"):
        try:
            children = path.read_text().split()
        except OSError:  # the thread has ended
            continue
        for child in children:
            yield int(child)
            yield from descendants(int(child))


def alive(pids):
    return {pid for pid in pids if namespace(pid) is not None}


def holders(inhabited):
    """Processes that are in one of these namespaces, or have it open."""
    pids = [int(path.name) for path in Path("/proc").glob("[0-9]*")]
    return {pid for pid in pids if inhabited & {namespace(pid), *links(pid)}}
