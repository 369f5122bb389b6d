"""The links of messages between GPUs that pass through their hosts, over gloo. The devices charge the copies."""

from collections.abc import Callable

import numpy as np

from hardware.simulated.engine.engine import Engine
from hardware.simulated.network.links import LinkTraffic, SharedLinks
from hardware.simulated.network.protocol import Gloo, Nccl
from hardware.simulated.network.topologies import Switch

# The protocol of these messages. It adds no overheads to the latency and bandwidth of the links.
GLOO = Gloo({}, segment_bytes=2**20, segments=2, in_flight=2, setup_s=0.0, overhead_s=0.0, efficiency=1.0)


class HostRoute:
    """The sockets of all ranks. One core serves a rank's sockets, which limits the rank's send and receive rates.

    Attributes:
        latency_s: the latency between the sockets of two ranks.
        links: the link of each rank in each direction.
    """

    def __init__(self, engine: Engine, protocol: Nccl, num_ranks: int) -> None:
        self.latency_s = protocol.host_latency_s
        self.links = SharedLinks(Switch({}, {}, self.latency_s, protocol.host_bytes_per_s), engine, num_ranks)

    def traffic(self) -> dict[str, LinkTraffic]:
        """Return what each link has carried, by names such as `gloo3.up`."""
        return {name.replace("host", "gloo"): traffic for name, traffic in self.links.traffic().items()}


def after_both(ended: Callable[[np.ndarray], None]) -> Callable[[np.ndarray], None]:
    """Return a callback for the two transfers of a message, which ends a side once both transfers have ended there."""
    counts = np.zeros(2, np.int64)  # the transfers that have ended for the sender and for the receiver

    def count(sides: np.ndarray) -> None:
        counts[sides] += 1
        ended(sides[counts[sides] == 2])

    return count
