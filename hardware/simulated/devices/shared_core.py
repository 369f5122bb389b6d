"""The core of a worker on a CPU, which also runs the worker's exchanges and its background activities."""

from dataclasses import dataclass
from functools import cached_property
from typing import Self

from hardware.simulated.network.gloo import Gloo
from hardware.simulated.network.protocol import Protocol


@dataclass(frozen=True)
class SharedCore:
    """The costs of sharing a core with communication; `Gloo` describes the fields. By default all are zero."""

    call_s: float = 0.0  # to begin an exchange
    after_computing_s: float = 0.0  # more for that, if computing has evicted the library from the caches
    skew: float = 0.0  # the wait for slower ranks at a collective, as a fraction of the compute time before it
    core_share: float = 0.0  # the fraction of a collective's time for which the core cannot compute
    message_share: float = 0.0  # the same for a message
    slice_s: float = 0.0  # how long a computing worker keeps the core from a background activity that waits
    transport: str = "gloo"

    @cached_property
    def prolongs_waits(self) -> bool:
        """Whether a wait for an exchange may last beyond the exchange's end."""
        return bool(self.core_share or self.message_share or self.slice_s)

    @classmethod
    def of(cls, protocol: Protocol, num_ranks: int) -> Self:
        """Return the costs for each of `num_ranks` ranks that use the library `protocol`."""
        if not isinstance(protocol, Gloo):
            return cls()
        return cls(
            call_s=protocol.call_s,
            after_computing_s=protocol.after_computing_s,
            skew=protocol.skew if num_ranks > 1 else 0.0,
            core_share=protocol.core_share,
            message_share=protocol.core_share if protocol.message_share is None else protocol.message_share,
            slice_s=protocol.slice_s,
            transport=protocol.transport,
        )


UNSHARED = SharedCore()
