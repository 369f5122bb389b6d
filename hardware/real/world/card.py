"""The host, cores, devices and address that each rank of a world reports before the run."""

import fcntl
import os
import platform
import socket
import struct
from collections.abc import Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path

import torch

from hardware.real.cores import cuda, nccl_memory
from hardware.real.cores.idle_cores import put_idle_cores_first
from hardware.real.cores.topology import Topology, read_topology
from hardware.real.world.world import LOOPBACK, World
from harness.environment.system import require_linux
from harness.errors import UserError

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")  # equal for all processes of one running kernel
TIME_NAMESPACE = Path("/proc/self/ns/time")  # a time namespace may shift the kernel's monotonic clock
SIOCGIFADDR = 0x8915  # the ioctl that reads the address of a network interface; see netdevice(7)


@dataclass(frozen=True)
class Card:
    """The host, the cores and the device that one rank reports about itself before the run.

    Args:
        host: the host's name, for messages.
        machine: equal for ranks that share cores.
        clock: equal for ranks that read the same monotonic clock.
        address: the address at which others reach it.
        cores: the cores on which it may run.
        device: the number of its CUDA device, or None if it has none.
        device_id: an identifier of that device that is unique in the world.
        device_facts: a description of that device.
        shared_bytes: the free space in its /dev/shm; None if unknown.
    """

    host: str
    pid: int
    machine: str
    clock: str
    address: str
    cores: Topology
    device: int | None
    device_id: str | None
    device_facts: cuda.CudaDevice | None
    shared_bytes: int | None = None


def own_card(world: World) -> Card:
    """Return the host, cores and device of this rank."""
    require_linux("hardware=torchrun")
    boot = BOOT_ID.read_text().strip()
    devices = cuda.devices()
    device: int | None = world.local_rank
    if world.local_rank >= len(devices):  # if the launcher shows each rank only one device, it is number 0 for all
        device = 0 if len(devices) == 1 else None
    interface_address = _read_interface_address(os.environ.get("GLOO_SOCKET_IFNAME"))
    return Card(
        host=platform.node(),
        pid=os.getpid(),
        machine=boot,
        clock=f"{boot} {os.readlink(TIME_NAMESPACE) if TIME_NAMESPACE.is_symlink() else ''}",
        address=interface_address or (LOOPBACK if world.is_one_host else address_towards(world.address)),
        cores=put_idle_cores_first(read_topology()),
        device=device,
        device_id=None if device is None else str(torch.cuda.get_device_properties(device).uuid),
        device_facts=None if device is None else devices[device],
        shared_bytes=nccl_memory.read_free_bytes(),
    )


def address_towards(host: str) -> str:
    """Return the address from which this host reaches another host.

    Raises:
        UserError: if it cannot reach the other host.
    """
    try:
        family, kind, _, _, target = socket.getaddrinfo(host, 9, type=socket.SOCK_DGRAM)[0]
        with closing(socket.socket(family, kind)) as probe:
            probe.connect(target)  # connecting a UDP socket sends nothing, but chooses the local address
            return str(probe.getsockname()[0])
    except OSError as error:
        raise UserError(f"MASTER_ADDR={host} is no host that this one can reach ({error.strerror})") from error


def _read_interface_address(interface: str | None) -> str | None:
    """Return the address of the network interface that the user has chosen for gloo, or of the first of several."""
    if not interface:
        return None
    with closing(socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as probe:
        request = struct.pack("256s", interface.split(",")[0].encode()[:15])  # `struct ifreq` begins with the name
        try:  # the reply has the IPv4 address in bytes 20 to 23
            return socket.inet_ntoa(fcntl.ioctl(probe.fileno(), SIOCGIFADDR, request)[20:24])
        except OSError as error:
            raise UserError(f"GLOO_SOCKET_IFNAME={interface} has no address here ({error.strerror})") from error


def addresses(cards: Sequence[Card]) -> list[str]:
    """Return the address at which each rank listens.

    Rank 0's host may know itself by a loopback address, which no other host reaches; another address replaces it.
    """
    outside = [card.address for card in cards if not ip_address(card.address).is_loopback]
    if not outside:
        return [card.address for card in cards]
    return [address_towards(outside[0]) if ip_address(card.address).is_loopback else card.address for card in cards]


def seats(cards: Sequence[Card], threads: int, policy: str) -> list[tuple[int, ...]]:
    """Return the hardware threads of each rank. The ranks of a machine divide them, unless the launcher has done so."""
    assigned: dict[int, tuple[int, ...]] = {}
    for ranks in together(card.machine for card in cards):
        if len({every_cpu(cards[rank]) for rank in ranks}) > 1:  # the launcher has given the ranks different cores
            assigned |= {rank: every_cpu(cards[rank]) for rank in ranks}
            continue
        cores = cards[ranks[0]].cores  # under a CPU quota, each rank has put them in another order
        assigned |= zip(ranks, (seat.cpus for seat in cores.seats(len(ranks), threads, policy)), strict=True)
    return [assigned[rank] for rank in range(len(cards))]


def every_cpu(card: Card) -> tuple[int, ...]:
    """Return all hardware threads on which a rank may run."""
    return card.cores.list_cpus()


def together(keys: Iterable[str]) -> list[list[int]]:
    """Return groups of ranks with equal keys, in the order of their first ranks.

    >>> together(["here", "there", "here"])
    [[0, 2], [1]]
    """
    groups: dict[str, list[int]] = {}
    for rank, key in enumerate(keys):
        groups.setdefault(key, []).append(rank)
    return list(groups.values())
