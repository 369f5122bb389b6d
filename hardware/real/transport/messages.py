"""Sends and receives, with gloo's rules.

The sender copies a message, chunk by chunk, into slots of its outbox, and announces each chunk by mail. The receiver
copies the chunk out once it has a matching receive, and gives the slot back.

As with gloo, a send ends only after its receive was posted. So no sender runs ahead, and asynchronous algorithms keep
their staleness. Messages of one sender and tag keep their order, and a buffer may be longer than its message.

A sender learns of the receive when its first slot comes back. A receiver that posts first saves it that wait: it leaves
a "sign" in shared memory, the hash of the channel and of the number of the last message that it has seen from this
sender. If the sender computes the same hash, no earlier message is under way, so the receive is for its next message.
"""

import mmap
from collections.abc import Sequence
from itertools import count
from typing import override

from hardware.real.transport.doorbells import AT_ONCE, NEVER, ON_DEMAND
from hardware.real.transport.mail import Mail
from hardware.real.transport.operation import Operation

CHUNK_BYTES = 256 << 10
NUM_SLOTS = 32
OUTBOX_BYTES = NUM_SLOTS * CHUNK_BYTES
RESERVED_SLOTS = 16  # only messages whose receive is posted get these, so that other messages cannot block them
WINDOW = 8  # the most slots that one message holds
NO_SLOT = -1  # stands for a chunk without data, which only announces its message
# A mail's note is (kind, message number, slot, message size, group, tag). A `_TAKEN` note has 0 for the last three.
_CHUNK, _TAKEN = range(2)  # the kinds: the sender has filled a slot, or the receiver has emptied it

Channel = tuple[int, int]  # the number of a group, and a tag


class MessageOperation(Operation):
    """A send or a receive.

    Args:
        data: the bytes to send, or the buffer.
        peer: the other side's rank in the run; None for a receive from any rank, until it is matched.

    Attributes:
        copied_bytes: how much has been copied to or from an outbox.
        num_chunks: the chunks of a send that the receiver has not taken yet.
    """

    copied_bytes = 0
    num_chunks = 0

    def __init__(self, data: memoryview, peer: int | None, channel: Channel) -> None:
        self.data = data
        self.peer = peer
        self.channel = channel

    @override
    def list_awaited(self) -> Sequence[int]:
        return () if self.is_done or self.peer is None else (self.peer,)


class _Arrival:
    """A message of another rank that has been announced and not yet read to its end."""

    receive: MessageOperation | None = None

    def __init__(self, source: int, number: int, size_bytes: int) -> None:
        self.source = source
        self.number = number
        self.size_bytes = size_bytes
        self.slots: list[int] = []


class PendingMessages:
    """The pending messages of one rank, in all its groups. `memory` has the outboxes of all ranks. No method waits."""

    def __init__(self, memory: mmap.mmap, mail: Mail, rank: int) -> None:
        self._outboxes = memoryview(memory)
        self._mail = mail
        # A slot is an offset in the memory. The slot that was freed last is used first, so few pages are touched.
        self._free = [rank * OUTBOX_BYTES + index * CHUNK_BYTES for index in reversed(range(NUM_SLOTS))]
        self._numbers = count(1)
        self._last_sent: dict[int, int] = {}  # the number of the last message, by receiver
        self._last_seen: dict[int, int] = {}  # the same, by sender
        self._sends: dict[int, MessageOperation] = {}  # the unfinished sends, by the serial number of their message
        self._flowing_out: dict[int, MessageOperation] = {}  # those of them whose receive is known to be posted
        self._arrivals: dict[tuple[int, int], _Arrival] = {}  # by sender and number
        self._num_flowing_in = 0  # the number of arrivals that are matched with a receive
        self._unmatched_arrivals: dict[Channel, list[_Arrival]] = {}
        self._unmatched_receives: dict[Channel, list[MessageOperation]] = {}

    def find_need(self) -> int:
        """Return when to wake the progress thread (`doorbells.NEED`): at once if a transfer depends on this rank."""
        if self._flowing_out or self._num_flowing_in or self._mail.backlog:
            return AT_ONCE
        return ON_DEMAND if self._sends or self._unmatched_receives else NEVER

    def send(self, message: MessageOperation) -> None:
        """Begin a send."""
        target = message.peer
        assert target is not None
        sign_if_posted = hash((message.channel, self._last_sent.get(target, 0)))
        number = self._last_sent[target] = next(self._numbers)
        self._write_chunks(number, message, spared_slots=RESERVED_SLOTS)
        if not message.num_chunks:  # the message is empty, or no slot is free for it
            self._announce_chunk(number, message, NO_SLOT)
        if message.copied_bytes == len(message.data) and self._mail.read_sign(target) == sign_if_posted:
            message.finish()
        else:
            self._sends[number] = message

    def receive(self, message: MessageOperation) -> None:
        """Begin a receive."""
        for arrival in self._unmatched_arrivals.get(message.channel, ()):
            if message.peer in (None, arrival.source):
                _remove(self._unmatched_arrivals, message.channel, arrival)
                self._match(arrival, message)
                return
        self._unmatched_receives.setdefault(message.channel, []).append(message)
        if message.peer is not None:
            self._mail.show_sign(message.peer, hash((message.channel, self._last_seen.get(message.peer, 0))))

    def advance(self) -> None:
        """Read the mail, and copy all that can be copied now."""
        if self._mail.backlog:
            self._mail.send_backlog()
        for _, source, kind, number, slot, size_bytes, group, tag in self._mail.collect():
            if kind == _TAKEN:
                self._free_slot(number, slot)
            else:
                self._accept_chunk(source, number, slot, size_bytes, (group, tag))
        for number, message in list(self._flowing_out.items()):
            self._write_chunks(number, message, spared_slots=0)  # its receive is posted, so it may use all slots
            if message.copied_bytes == len(message.data):
                del self._sends[number], self._flowing_out[number]
                message.finish()

    def _write_chunks(self, number: int, message: MessageOperation, spared_slots: int) -> None:
        """Copy further chunks of a send into the outbox and announce them, leaving `spared_slots` slots free."""
        data = message.data
        while message.copied_bytes < len(data) and message.num_chunks < WINDOW and len(self._free) > spared_slots:
            slot = self._free.pop()
            chunk = data[message.copied_bytes : message.copied_bytes + CHUNK_BYTES]
            self._outboxes[slot : slot + len(chunk)] = chunk
            message.copied_bytes += len(chunk)
            self._announce_chunk(number, message, slot)

    def _announce_chunk(self, number: int, message: MessageOperation, slot: int) -> None:
        assert message.peer is not None
        message.num_chunks += 1
        self._mail.send(message.peer, (_CHUNK, number, slot, len(message.data), *message.channel))

    def _free_slot(self, number: int, slot: int) -> None:
        """Take back a slot that the receiver has read, which also shows that its receive is posted."""
        if slot != NO_SLOT:
            self._free.append(slot)
        message = self._sends.get(number)
        if message is not None:
            message.num_chunks -= 1
            self._flowing_out[number] = message

    def _accept_chunk(self, source: int, number: int, slot: int, size_bytes: int, channel: Channel) -> None:
        """Note an announced chunk, and read it if its message has a receive. A first chunk looks for that receive."""
        arrival = self._arrivals.get((source, number))
        if arrival is not None:  # this is not the first chunk
            arrival.slots.append(slot)
            if arrival.receive is not None:
                self._read_chunks(arrival, arrival.receive)
            return
        self._last_seen[source] = number
        arrival = self._arrivals[source, number] = _Arrival(source, number, size_bytes)
        arrival.slots.append(slot)
        for message in self._unmatched_receives.get(channel, ()):
            if message.peer in (None, source) and not message.is_done:
                _remove(self._unmatched_receives, channel, message)
                self._match(arrival, message)
                return
        self._unmatched_arrivals.setdefault(channel, []).append(arrival)

    def _match(self, arrival: _Arrival, message: MessageOperation) -> None:
        arrival.receive = message
        message.peer = arrival.source
        self._num_flowing_in += 1
        if arrival.size_bytes > len(message.data):
            sizes = f"rank {arrival.source} sends {arrival.size_bytes} bytes to a tensor of {len(message.data)} bytes"
            message.finish(RuntimeError(f"ranks disagree on a message: {sizes}; give both the same size and dtype"))
        self._read_chunks(arrival, message)

    def _read_chunks(self, arrival: _Arrival, message: MessageOperation) -> None:
        """Copy the announced chunks into the receive's buffer, give their slots back, and end it after the last one."""
        for slot in arrival.slots:
            if slot != NO_SLOT:
                begin = message.copied_bytes
                length = min(CHUNK_BYTES, arrival.size_bytes - begin)
                if not message.is_done:  # a receive that has failed only gives the slots back
                    message.data[begin : begin + length] = self._outboxes[slot : slot + length]
                message.copied_bytes += length
            self._mail.send(arrival.source, (_TAKEN, arrival.number, slot, 0, 0, 0))
        arrival.slots.clear()
        if message.copied_bytes == arrival.size_bytes:
            del self._arrivals[arrival.source, arrival.number]
            self._num_flowing_in -= 1
            message.finish()


def _remove(queues: dict[Channel, list], channel: Channel, entry: object) -> None:
    queues[channel].remove(entry)
    if not queues[channel]:
        del queues[channel]
