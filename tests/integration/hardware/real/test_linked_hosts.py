"""hardware=netns4: hosts that are network namespaces, with links of a given latency and bandwidth."""

import os
import socket
import subprocess
import sys
import threading
import time

import composed
import pytest
from composed import setup
from omegaconf import OmegaConf
from patience import PATIENCE_S

from hardware.real import delay_line, linked_hosts
from hardware.real.namespaces import FRAME_BYTES, Links
from harness.errors import UserError

MLP = ["problem=digits_mlp", "problem.dtype=float64", "budget.epochs=0.2", "budget.observations=3", "tracking=none"]


def test_real_and_simulated_hosts_read_the_same_link_settings():
    real, simulated = (composed.node(f"hardware/{name}") for name in ("netns4", "sim_netns4"))
    links = OmegaConf.load(composed.CONF / "hardware/network/namespaces.yaml")
    assert real.num_workers == simulated.num_workers == 4
    for name in ("latency_s", "bandwidth_bytes_per_s"):
        assert real.network[name] == simulated.network[name] == links[name]


@pytest.mark.parametrize(
    ("override", "sentence"),
    [
        ("hardware.network.latency_s=-1", r"hardware\.network\.latency_s.*-1\.0"),
        ("hardware.network.bandwidth_bytes_per_s=0", r"hardware\.network\.bandwidth_bytes_per_s.*0\.0"),
        ("hardware.num_workers=null", r"hardware\.num_workers.*null"),
        ("hardware.timeout_s=0", r"hardware\.timeout_s.*0\.0"),
    ],
)
def test_impossible_link_and_host_settings_are_refused(override, sentence):
    with pytest.raises(UserError, match=sentence):
        setup("algorithm=all_reduce", "hardware=netns4", override, *MLP)


@pytest.mark.linux("network namespaces")
def test_missing_permissions_are_reported_with_the_fix(monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    with pytest.raises(UserError, match=r"^hardware=netns4.*root.*hardware=sim_netns4$"):
        setup("algorithm=all_reduce", "hardware=netns4", *MLP)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(linked_hosts.shutil, "which", lambda program: None)
    with pytest.raises(UserError, match=r"^hardware=netns4.*iproute2"):
        setup("algorithm=all_reduce", "hardware=netns4", *MLP)


@pytest.mark.parametrize("bandwidth", [1e6, 1.25e7, 1.25e8, 1.25e10])
@pytest.mark.parametrize("latency_s", [0.0, 0.01])
def test_a_links_burst_size_holds_at_least_two_packets(bandwidth, latency_s):
    """It may send a second packet at once; with room for one alone, every delay would be lost to the link."""
    links = Links(latency_s, bandwidth)
    assert FRAME_BYTES <= links.packet_bytes <= links.burst_bytes / 2


@pytest.mark.linux("packet sockets")
def test_the_delay_process_keeps_packets_whole_and_in_order_and_ends_with_its_parent():
    """The kernel's side of the device is a socket here, which keeps packets apart too."""
    kernel, device = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    device.setblocking(False)
    program = [sys.executable, "-IS", delay_line.__file__, str(device.fileno()), "0.05"]
    with kernel, device, subprocess.Popen(program, pass_fds=[device.fileno()], stdin=subprocess.PIPE) as process:
        kernel.settimeout(PATIENCE_S)
        sent, begin_s = [bytes([number]) * (1 + 100 * number) for number in range(20)], time.monotonic()
        sender = threading.Thread(target=lambda: [kernel.send(packet) for packet in sent])
        sender.start()
        assert [kernel.recv(delay_line.PACKET_BYTES) for _ in sent] == sent
        assert time.monotonic() - begin_s >= 0.05  # busy cores make it longer, never shorter
        sender.join()
        process.stdin.close()
        assert process.wait(PATIENCE_S) == 0
