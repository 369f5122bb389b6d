"""Lowers the default number of workers of a simulated cluster, if an algorithm cannot run on all of them."""

from dataclasses import replace

from algorithms.base import Algorithm
from hardware.base import Hardware
from harness.errors import UserError
from harness.runner.settings import WORKERS
from harness.settings.defaults import Defaults


def suit_workers_(defaults: Defaults, algorithm: Algorithm, hardware: Hardware, num_servers: int) -> Hardware:
    """Return the hardware with workers that the algorithm can use, and write their number into the configuration."""
    offered = hardware.num_workers
    if offered is None or hardware.known_settings.network is None or not defaults.has(WORKERS):
        return hardware
    if algorithm.needs_shared_memory and not hardware.shares_memory and hardware.how_to_share_memory:
        num_workers = hardware.hosts.count(hardware.hosts[0])
        defaults.replace_(WORKERS, num_workers, "only the GPUs of one host share memory")
    elif 0 < num_servers < offered and not _can_connect(hardware, offered + num_servers):
        num_workers = offered - num_servers
        defaults.replace_(WORKERS, num_workers, "the network has no further place for a server")
    else:
        return hardware
    return replace(hardware, num_workers=num_workers)


def _can_connect(hardware: Hardware, num_ranks: int) -> bool:
    try:
        hardware.known_settings.network.check(num_ranks)
    except UserError:
        return False
    return True
