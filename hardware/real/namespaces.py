"""Makes hosts on this machine: Linux network namespaces, each with one link to a router.

    host 0: eth0 ---- port0 \\
    host 1: eth0 ---- port1  router, also a namespace; with a latency, packets go through `delay_line` there
    host 2: eth0 ---- port2 /

Both ends of a link limit the rate at which they send (tc's token bucket filter). No namespace has a name: the kernel
removes it with its interfaces as soon as no process has it open, so that a killed run leaves nothing behind.
"""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from hardware.real import delay_line
from hardware.real.cores.network_namespace import enter, enter_new
from harness.errors import UserError
from harness.rules import Component, NonNegative, Positive

# a full Ethernet frame: the size that tc counts, and the size with preamble, checksum and gap
FRAME_BYTES = 1514
WIRE_BYTES = 1538
LARGEST_BYTES = 2**16  # the largest packet that a host can send
QUEUE_BYTES = 2**26  # the queue of a link, long enough never to drop packets
BURST_S = 3e-4  # an idle link may send this many seconds of traffic in one burst, to catch up when the kernel is late
FRAMES = 3  # the smallest burst, in frames


@dataclass(frozen=True)
class Links(Component):
    """The links of hosts on one switch: each host has one full-duplex link.

    Args:
        latency_s: the latency between hosts, one way, in addition to this machine's own latency.
        bandwidth_bytes_per_s: the bandwidth of a link in each direction, in bytes on an Ethernet cable.
    """

    latency_s: NonNegative
    bandwidth_bytes_per_s: Positive

    @property
    def burst_bytes(self) -> int:
        """The bytes that an idle link may send in one burst.

        With a latency the burst grows to a tenth of the bytes in flight, so that `delay_line` handles few large
        packets.
        """
        return max(FRAMES * FRAME_BYTES, round(self.bandwidth_bytes_per_s * max(BURST_S, self.latency_s / 10)))

    @property
    def packet_bytes(self) -> int:
        """The size of the largest packet. A link whose burst held only one packet could never catch up."""
        return min(self.burst_bytes // 2, LARGEST_BYTES)

    def limit(self, device: str) -> str:
        """Return the `tc` command that limits the sending rate of a network interface."""
        rate = self.bandwidth_bytes_per_s * FRAME_BYTES / WIRE_BYTES
        return f"qdisc add dev {device} root tbf rate {rate:.0f}bps burst {self.burst_bytes} limit {QUEUE_BYTES}"


def address(host: int) -> str:
    """Return the IP address of a host.

    >>> address(0), address(300)
    ('10.0.0.2', '10.1.44.2')
    """
    return f"10.{host // 256}.{host % 256}.2"


@contextmanager
def connected(num_hosts: int, links: Links) -> Iterator[list[str]]:
    """Make hosts that reach each other and nothing else, until the context ends.

    Yields:
        the path of each host's network namespace, for `enter`.

    Raises:
        UserError: if this process may not create namespaces, or the kernel lacks a necessary feature.
    """
    with ExitStack() as stack:
        router, *hosts = (stack.enter_context(_make_namespace()) for _ in range(num_hosts + 1))
        for host, namespace in enumerate(hosts):
            _connect(router, host, namespace, links)
        _set_ipv4_option(router, "ip_forward", "1")
        if links.latency_s:
            stack.enter_context(_delay_packets(router, links.latency_s))
        yield hosts


def _connect(router: str, host: int, namespace: str, links: Links) -> None:
    """Connect a host with the router."""
    port = f"port{host}"
    host_address = address(host)
    gateway = f"{host_address[:-1]}1"
    _configure(router, "ip", [f"link add {port} type veth peer name eth0 netns {namespace}"])
    _configure(router, "ip", [f"address add {gateway}/24 dev {port}", f"link set {port} up"])
    unsplit = f"gso_max_size {links.packet_bytes}"  # tc would cut longer packets into frames, which takes CPU time
    commands = ["link set lo up", f"address add {host_address}/24 dev eth0", f"link set eth0 {unsplit} up"]
    _configure(namespace, "ip", commands)
    _configure(namespace, "ip", [f"route add default via {gateway}"])
    # CUBIC mistakes the jitter of a busy machine for a full queue, and then uses a fraction of the link for seconds
    _set_ipv4_option(namespace, "tcp_congestion_control", "reno")
    _set_ipv4_option(namespace, "tcp_slow_start_after_idle", "0")
    # otherwise one connection fills the link's queue, and all other connections wait behind it
    _set_ipv4_option(namespace, "tcp_limit_output_bytes", str(links.burst_bytes))
    _configure(router, "tc", [links.limit(port)])
    _configure(namespace, "tc", [links.limit("eth0")])


@contextmanager
def _delay_packets(router: str, latency_s: float) -> Iterator[None]:
    """Delay all packets between hosts, until the context ends."""
    try:
        device = _call_inside(router, delay_line.open_device)
    except OSError as error:
        reason = f"needs {delay_line.DEVICE}, which this machine does not offer ({error.strerror})"
        raise UserError(f"hardware.network.latency_s={latency_s} {reason}: load the module tun, or set 0") from error
    try:
        program = [sys.executable, "-IS", delay_line.__file__, str(device), str(latency_s)]
        process = subprocess.Popen(program, pass_fds=[device], stdin=subprocess.PIPE, process_group=0)
    finally:
        os.close(device)
    try:
        name = delay_line.NAME
        # packets that come from the delay line go to their host; all other packets go to the delay line
        rules = [f"rule add pref 1 iif {name} lookup main", "rule add pref 2 lookup 2"]
        commands = [f"link set {name} txqueuelen 10000 up", f"route add default dev {name} table 2", *rules]
        _configure(router, "ip", commands)
        # otherwise the kernel drops packets that do not arrive from their sender's port
        for interface in ("all", name):
            _set_ipv4_option(router, f"conf/{interface}/rp_filter", "0")
        yield
    finally:
        with process:  # leaving the block waits for the process to end
            process.kill()


@contextmanager
def _make_namespace() -> Iterator[str]:
    """Make a network namespace; yield the path by which other processes enter it."""

    def make() -> int:
        enter_new()
        return os.open("/proc/thread-self/ns/net", os.O_RDONLY)

    try:
        opened = _call_in_thread(make)
    except OSError as error:
        reason = f"the system does not let this process make network namespaces ({error.strerror})"
        raise UserError(f"{reason}: run it as root, in a container with --privileged") from error
    try:
        yield f"/proc/{os.getpid()}/fd/{opened}"
    finally:
        os.close(opened)


def _configure(namespace: str, program: str, commands: Sequence[str]) -> None:
    """Run commands of `ip` or `tc` in a namespace."""
    lines = "\n".join(commands)

    def run() -> subprocess.CompletedProcess[str]:
        return subprocess.run([program, "-batch", "-"], input=lines, capture_output=True, text=True, check=False)

    done = _call_inside(namespace, run)
    if done.returncode:
        reason = " ".join(done.stderr.split())
        raise UserError(f"{program} cannot connect hosts on this machine ({reason}), at: {'; '.join(commands)}")


def _set_ipv4_option(namespace: str, setting: str, value: str) -> None:
    """Change a setting of IPv4 in a namespace."""
    _call_inside(namespace, lambda: Path("/proc/sys/net/ipv4", setting).write_text(value, encoding="ascii"))


def _call_inside[Result](namespace: str, work: Callable[[], Result]) -> Result:
    """Call `work` inside a namespace, and return its result."""

    def enter_and_work() -> Result:
        enter(namespace)
        return work()

    return _call_in_thread(enter_and_work)


def _call_in_thread[Result](work: Callable[[], Result]) -> Result:
    """Call `work` in a new thread, which may leave this process's namespace, and return its result."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(work).result()
