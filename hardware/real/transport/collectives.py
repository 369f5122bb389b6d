"""The algorithms of the collectives, as generators that yield whenever they must wait for other ranks.

In a round, each rank fills its slot of the `Board`, waits for the others, and reads their slots. Data that is larger
than a slot takes several rounds. Empty data takes one too, in which the ranks compare their labels. Every element is
reduced in the order of the ranks, whatever the size of its tensor, so all ranks get equal bits.
"""

import math
from collections.abc import Iterator, Sequence

from hardware.real.cores.segment import round_up
from hardware.real.transport.board import SLOT_BYTES, Board, Wait, make_label
from hardware.real.transport.buffers import MANY_TERMS, TypedReduction
from hardware.real.transport.messages import Channel, MessageOperation, PendingMessages

Steps = Iterator[Wait]  # a running collective
ROUND_BYTES = 128 << 10  # reading this many bytes takes about as long as a further round
_ALIGNMENT = 64  # a cache line, which is a multiple of every element's size


def takes_one_round(num_ranks: int, size_bytes: int) -> bool:
    """Return whether an all-reduce is so small that each rank reduces all of the data itself, in one round."""
    extra_bytes = (num_ranks - 2) * size_bytes  # in one round a rank reads the data once per rank, in two rounds twice
    return size_bytes <= SLOT_BYTES and extra_bytes <= ROUND_BYTES


def label_all_reduce(reduction: TypedReduction, size_bytes: int) -> bytes:
    """Return the label of an all-reduce's rounds."""
    return make_label(f"all_reduce ({reduction.name}, {size_bytes} bytes)")


def all_reduce(board: Board, data: memoryview, reduction: TypedReduction) -> Steps:
    """Reduce data in place.

    A small chunk takes one round, after which every rank reduces the chunks of all ranks itself. A large chunk takes
    two, like a reduce-scatter and an all-gather: each rank reduces only one part, and then copies the other parts.
    """
    if board.size == 1:
        return
    label = label_all_reduce(reduction, len(data))
    for begin in range(0, len(data) or 1, SLOT_BYTES):  # empty data takes one round too
        chunk = data[begin : begin + SLOT_BYTES]
        length = len(chunk)
        board.get_next_slot()[:length] = chunk
        side = board.next_side  # after the round, `board.tables[side]` has all chunks, shape (ranks, bytes)
        slots = yield from board.exchange(label)
        if not takes_one_round(board.size, length):
            # Reduce this rank's part into rank 0's next slot. After a second round, that slot has all parts.
            part_bytes = round_up(math.ceil(length / board.size), _ALIGNMENT)
            part = slice(board.rank * part_bytes, min((board.rank + 1) * part_bytes, length))
            total = board.slots[board.next_side][0]
            reduction.reduce_rows(board.tables[side, :, part], total[part])
            yield from board.exchange(label)
            chunk[:] = total[:length]
        elif board.size >= MANY_TERMS:  # one call for all ranks is faster than a call for each
            reduction.reduce_rows(board.tables[side, :, :length], chunk)
        else:
            terms = [slot[:length] for slot in slots]
            if board.rank < 2:  # the first step overwrites `chunk`, so it can serve only as the first or second term
                terms[board.rank] = chunk  # it equals this rank's slot, and an update in place touches less memory
            reduction.reduce(terms, chunk)


def all_gather(board: Board, results: Sequence[memoryview], data: memoryview) -> Steps:
    """Copy the data of every rank r into `results[r]`."""
    label = make_label(f"all_gather ({len(data)} bytes)")
    for begin in range(0, len(data) or 1, SLOT_BYTES):
        chunk = data[begin : begin + SLOT_BYTES]
        length = len(chunk)
        board.get_next_slot()[:length] = chunk
        slots = yield from board.exchange(label)
        for result, slot in zip(results, slots, strict=True):
            result[begin : begin + length] = slot[:length]


def reduce_scatter(board: Board, result: memoryview, parts: Sequence[memoryview], reduction: TypedReduction) -> Steps:
    """Reduce `parts[r]` of all ranks into the `result` of rank r. The parts have equal sizes."""
    label = make_label(f"reduce_scatter ({reduction.name}, {len(result)} bytes)")
    chunk_bytes = SLOT_BYTES // board.size // _ALIGNMENT * _ALIGNMENT  # a slot holds one aligned chunk of every part
    for begin in range(0, len(result) or 1, chunk_bytes):
        chunk = result[begin : begin + chunk_bytes]
        length = len(chunk)
        slot = board.get_next_slot()
        for rank, part in enumerate(parts):
            slot[rank * length : (rank + 1) * length] = part[begin : begin + length]
        side = board.next_side
        yield from board.exchange(label)
        reduction.reduce_rows(board.tables[side, :, board.rank * length : (board.rank + 1) * length], chunk)


def broadcast(messages: PendingMessages, channel: Channel, ranks: Sequence[int], place: int, data: memoryview) -> Steps:
    """Pass data down a binomial tree of messages. As with gloo, a rank waits only for its parent and its children.

    Args:
        ranks: the group's ranks in the run, rotated so that the root is first.
        place: this rank's index in `ranks`.
    """
    # Clearing the highest bit of an index gives its parent. So 1 gets the data from 0, and sends it to 3, 5, 9...
    level = place.bit_length()
    if place > 0:
        receive = MessageOperation(data, ranks[place - 2 ** (level - 1)], channel)
        messages.receive(receive)
        yield receive.list_awaited
        if receive.error is not None or receive.copied_bytes != len(data):
            sizes = f"rank {ranks[place]} has {len(data)} bytes, and rank {receive.peer} has not"
            raise RuntimeError(f"ranks disagree on a broadcast: {sizes}; give all the same size and dtype")
    children = [place + 2**exponent for exponent in range(level, len(ranks).bit_length())]
    sends = [MessageOperation(data, ranks[child], channel) for child in children if child < len(ranks)]
    for send in sends:
        messages.send(send)
    for send in sends:
        yield send.list_awaited
