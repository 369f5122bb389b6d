"""A tape: what a rank has told its device to do, in order, and how its memory changed meanwhile."""

from dataclasses import dataclass, field
from typing import Any, NamedTuple

from hardware.simulated.communication.values import RankCall
from hardware.simulated.devices.streams import DeviceStream


class NotRepeatable(Exception):
    """Work does something that a tape cannot hold. The message says what."""


@dataclass(frozen=True, eq=False)
class TapedCollective:
    """The arguments of a collective, with tensors that take no memory.

    Args:
        group: the position of its process group among those of a rank, so that other ranks can play it with theirs.
    """

    group: int
    call: RankCall
    kind: str
    payload_bytes: float
    root: int


@dataclass(frozen=True, eq=False)
class TapedMessage:
    """The arguments of a send or a receive, with a tensor that takes no memory; `group` is as in `TapedCollective`."""

    group: int
    arguments: tuple


class Charge(NamedTuple):
    """An operator. In all entries, the stream None stands for the one that is current when the tape is played."""

    stream: DeviceStream | None
    launch_s: float
    run_s: float


class StartCollective(NamedTuple):
    """The call of a collective."""

    stream: DeviceStream | None
    collective: TapedCollective


class PostMessage(NamedTuple):
    """The call of a send or a receive. Only the tape of a step has these."""

    stream: DeviceStream | None
    message: TapedMessage


class Wait(NamedTuple):
    """A stream waits for a collective or a message."""

    stream: DeviceStream | None
    collective: TapedCollective | TapedMessage


class RecordEvent(NamedTuple):
    """An event is recorded on a stream."""

    stream: DeviceStream | None
    event: object


class Follow(NamedTuple):
    """A stream waits for an event."""

    stream: DeviceStream | None
    event: object


class Pass(NamedTuple):
    """The tape of a pass is played. Only the tape of a step has these."""

    stream: DeviceStream | None
    tape: Tape


Entry = Charge | StartCollective | PostMessage | Wait | RecordEvent | Follow | Pass


@dataclass(eq=False)
class Tape:
    """A stretch of a rank's work.

    Attributes:
        peak_bytes: the most memory that it held, beyond that at its beginning.
        net_bytes: the memory that it held at its end, beyond that at its beginning.
        compiled: the forms in which it has been played; see bursts.py.
    """

    entries: list[Entry] = field(default_factory=list)
    peak_bytes: int = 0
    net_bytes: int = 0
    compiled: dict[tuple[bool, bool], list[Any]] = field(default_factory=dict)

    def hold(self, nbytes: int) -> None:
        """Note that memory was allocated, or freed if `nbytes` is negative."""
        self.net_bytes += nbytes
        self.peak_bytes = max(self.peak_bytes, self.net_bytes)


class TapeRecording:
    """A tape that is being written.

    Args:
        is_dry_run: whether the work only goes onto the tape, and not to the device as well.
        is_step: whether the work is a whole step, in which passes may be recorded and played.

    Attributes:
        made: the counted bytes of the storages that were made meanwhile and still exist, by their key.
        pending: the collectives that have not been waited for.
        events: the events that were recorded meanwhile, by their signal.
        spoiled: why the tape cannot be played; "" if it can.
    """

    def __init__(self, is_dry_run: bool, is_step: bool = False) -> None:
        self.tape = Tape()
        self.is_dry_run = is_dry_run
        self.is_step = is_step
        self.made: dict[int, int] = {}
        self.pending: set[TapedCollective | TapedMessage] = set()
        self.events: dict[object, object] = {}
        self.spoiled = ""

    def spoil(self, why: str) -> None:
        """Note that the work does something that a tape cannot hold. A dry run ends at once."""
        self.spoiled = self.spoiled or why
        if self.is_dry_run:
            raise NotRepeatable(why)

    def changed(self, key: int, before_bytes: int, after_bytes: int) -> None:
        """Note the new size of a storage. A dry run ignores the storages that existed before it."""
        if not before_bytes or key in self.made:
            self.made[key] = after_bytes
            if not after_bytes:
                del self.made[key]
        elif self.is_dry_run:
            return
        self.tape.hold(after_bytes - before_bytes)

    def include(self, inner: TapeRecording, net_bytes: int) -> None:
        """Append a recording that was made during this one, and whose work has kept this much memory."""
        self.tape.entries += inner.tape.entries
        self.events |= inner.events
        self.spoiled = self.spoiled or inner.spoiled
        self.tape.hold(inner.tape.peak_bytes)
        self.tape.hold(net_bytes - inner.tape.peak_bytes)

    def hand_over(self, key: int) -> bool:
        """Stop counting a storage, since the player makes a tensor in its place; return whether it was made here."""
        self.tape.net_bytes -= (nbytes := self.made.pop(key, 0))
        return nbytes > 0
