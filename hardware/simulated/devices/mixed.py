"""Clusters with several kinds of devices: `hardware.compute`, and `hardware.compute_from_rank` for later ranks.

Each rank has the rates and the memory of its kind, and the MFU is relative to the sum of their peaks. All hosts have
the links of `hardware.network`. `algorithm.balance` cuts pipeline stages without regard to the speed of their GPUs.
"""

from collections.abc import Mapping

from hardware.simulated.costs.compute import Compute
from harness.errors import require


def device_of(rank: int, first: Compute, from_rank: Mapping[int, Compute]) -> Compute:
    """Return the device of a rank."""
    first_ranks = [first_rank for first_rank in from_rank if first_rank <= rank]
    return from_rank[max(first_ranks)] if first_ranks else first


def check_kinds(first: Compute, from_rank: Mapping[int, Compute]) -> None:
    """Refuse kinds of devices that one protocol cannot connect, and an entry that hides `hardware.compute`."""
    for rank, device in from_rank.items():
        rule = "must name ranks above 0, which has hardware.compute"
        require(rank > 0, "hardware.compute_from_rank", rule, rank)
        are_gpus = first.streams and device.streams and type(device) is type(first)
        rule = "must be a GPU, as hardware.compute must: use hardware.stragglers for CPUs of different speeds"
        require(are_gpus, f"hardware.compute_from_rank.{rank}", rule, type(device).__name__)
