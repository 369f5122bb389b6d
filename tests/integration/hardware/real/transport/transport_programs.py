"""Programs whose ranks exchange tensors through shared memory: `python transport_programs.py NAME RANKS [NUMBER]`.

It prints the exit codes of the ranks.
"""

import gc
import multiprocessing
import os
import random
import signal
import sys
import threading
from datetime import timedelta
from functools import reduce
from multiprocessing.connection import wait

import pytest
import torch
import torch.distributed as dist

from hardware.real.backend.metered_group import init_metered_group
from hardware.real.transport.board import SLOT_BYTES
from hardware.real.transport.buffers import DTYPES
from hardware.real.transport.mail import CAPACITY
from hardware.real.transport.messages import OUTBOX_BYTES
from hardware.real.transport.progress import ProgressEngine, create_segment
from hardware.real.workers.rendezvous import Rendezvous

KINDS = ("all_reduce", "gather_list", "gather", "scatter_list", "scatter", "broadcast", "barrier", "ring", "all_to_all")
LONG = OUTBOX_BYTES // 4 + 1000  # so many float32 do not fit into any buffer
Op = dist.ReduceOp


def start_random_operation(seed, group, may_stride):
    """Start the operation that a seed stands for. Return its handles, and the tensors that it may write."""
    common = random.Random(seed)
    rank = group.rank()
    size = group.size()
    own = random.Random(f"{seed} {rank}")
    kind = common.choice(KINDS)
    dtype = common.choice([*DTYPES])
    more = [Op.AVG] if dtype.is_floating_point else [Op.BAND, Op.BOR, Op.BXOR]
    op = common.choice([Op.SUM, Op.PRODUCT, Op.MIN, Op.MAX, *more])
    rows = common.choice([0, 1, 1, 7, 7, 1000, SLOT_BYTES // dtype.itemsize // 2 + 3])
    how = {"group": group, "async_op": own.random() < 0.5}
    generator = torch.Generator().manual_seed(own.getrandbits(32))

    def draw(times=1):  # small integers, whose sums and products are exact in any order
        values = torch.randint(3, (times * rows, 2), generator=generator).to(dtype)
        layout = own.randrange(4) if may_stride and kind not in ("ring", "all_to_all") else None
        if layout == 0:
            return values.T.contiguous().T
        return values.repeat(1, 2)[:, :2] if layout == 1 else values

    one = draw()
    whole = draw(size)
    parts = [draw() for _ in range(size)]
    if kind == "ring" and size > 1:
        tag = common.randrange(3)
        send = dist.isend(one, group=group, group_dst=(rank + 1) % size, tag=tag)
        return [send, dist.irecv(whole, group=group, group_src=(rank - 1) % size, tag=tag)], [one, whole]
    calls = {
        "all_reduce": lambda: dist.all_reduce(one, op, **how),
        "gather_list": lambda: dist.all_gather(parts, one, **how),
        "gather": lambda: dist.all_gather_single(whole, one, **how),
        "scatter_list": lambda: dist.reduce_scatter(one, [*map(torch.clone, parts)], op, **how),
        "scatter": lambda: dist.reduce_scatter_single(one, whole, op, **how),
        "broadcast": lambda: dist.broadcast(one, group_src=common.randrange(size), **how),
        "all_to_all": lambda: dist.all_to_all_single(whole, draw(size), **how),
    }
    work = calls.get(kind, lambda: dist.barrier(**how))()
    return [work] if work else [], [one, whole, *parts]


def run_random_operations(seeds, groups, may_stride):
    """Start several operations in random groups, wait for them in a random order, and return their tensors."""
    works = []
    tensors = {}
    for seed in seeds:
        group = random.Random(-seed - 0.5).choice(groups)
        if group != dist.GroupMember.NON_GROUP_MEMBER:
            started, tensors[seed] = start_random_operation(seed, group, may_stride)
            works += started
    random.Random(seeds[0] + dist.get_rank()).shuffle(works)
    for work in works:
        work.wait()
    return tensors


def random_operations_equal_gloos(rank, size, count=96):
    members = [[*range(size)], [*range(1, size)], [0, size - 1]]
    ours = [dist.new_group(each) for each in members]
    gloos = [dist.new_group.__wrapped__(each, backend="gloo") for each in members]  # groups of torch's own
    for first in range(1000 * size, 1000 * size + count, 8):
        seeds = range(first, first + 8)
        found = run_random_operations(seeds, ours, may_stride=True)
        for seed, expected in run_random_operations(seeds, gloos, may_stride=False).items():
            assert all(map(torch.equal, found[seed], expected, strict=True)), seed


def a_rank_is_killed(rank, size, seed):
    draws = random.Random(seed)
    victim = draws.randrange(size)
    last = draws.randrange(20)
    with pytest.raises(RuntimeError, match=r"Connection (closed|reset) by|Broken pipe"):
        for step in range(20):
            works, _ = start_random_operation(100 * seed + step, dist.group.WORLD, may_stride=True)
            if (rank, step) == (victim, last):
                os.kill(os.getpid(), signal.SIGKILL)
            for work in works:
                work.wait()
        dist.barrier()


def sums_follow_the_order_of_ranks(rank, size):
    for dtype in (torch.float32, torch.bfloat16):
        for length in (3, SLOT_BYTES // 2 + 5):
            terms = torch.randn(size, length, generator=torch.Generator().manual_seed(0)).to(dtype)
            terms[:, 0] = -0.0  # marks an unused parameter
            terms[:, 1] = torch.finfo(dtype).max  # overflows without a warning
            total = terms[rank].clone().requires_grad_()
            dist.all_reduce(total)
            assert torch.equal(total.detach().view(torch.uint8), reduce(torch.add, terms).view(torch.uint8))
            assert total._version == 0


def operations_go_on_while_a_rank_is_elsewhere(rank, size):
    elsewhere = dist.new_group.__wrapped__(backend="gloo")  # a group of torch's own
    for length in (1, LONG):
        for absent in range(2):
            message = torch.full([length], float(rank))
            total = torch.ones(length)
            for is_message in (True, False):
                post = dist.isend if rank else dist.irecv
                work = post(message, 1 - rank) if is_message else dist.all_reduce(total, async_op=True)
                if rank != absent:
                    work.wait()
                dist.barrier(elsewhere)
                work.wait()
            assert message.eq(1).all() and total.eq(2).all()


def unreceived_messages_block_no_others(rank, size):
    tags = range(4 * CAPACITY)
    tensors = [torch.full([LONG if tag < 2 else 5], float(tag * rank)) for tag in tags]
    works = [dist.isend(tensors[tag], 0, tag=tag) for tag in tags if rank]
    dist.barrier()
    assert not any(work.is_completed() for work in works)  # no sender runs ahead of its receiver
    dist.barrier()
    for tag in reversed(tags):
        (works[tag] if rank else dist.irecv(tensors[tag], 1, tag=tag)).wait()
        assert tensors[tag].eq(tag).all()


def an_early_receive_ends_only_its_own_send(rank, size):
    message = torch.ones(1)
    for tags in ([0, 0], [1, 0]):
        early = None if rank else dist.irecv(message, 1)
        dist.barrier()
        if rank:
            works = [dist.isend(message, 0, tag=tag) for tag in tags]
            works.pop(tags.index(0)).wait()
            assert not works[0].is_completed()
        dist.barrier()
        for work in works if rank else [early, dist.irecv(message, 1, tag=tags[0])]:
            work.wait()


def coalesced_collectives_fill_all_outputs(rank, size):
    group = dist.group.WORLD
    parts = [torch.full([length], 1.0 + rank) for length in (1, 2)]
    wholes = [torch.zeros(size * length) for length in (1, 2)]
    group.all_gather_single_coalesced(wholes, parts).wait()
    assert [each.tolist() for each in wholes] == [[1, 2], [1, 1, 2, 2]]
    group.allreduce_coalesced(wholes).wait()
    group.reduce_scatter_single_coalesced(parts, wholes).wait()
    assert torch.cat(parts).eq(4 + 4 * rank).all()


def any_source_receives_the_oldest_message(rank, size):
    group = dist.new_group([*range(1, size)])
    senders = [3, 2, 2, 3]
    works = []
    for number, sender in enumerate(senders):
        if rank == sender:
            works.append(dist.isend(torch.tensor([number]), 1, group))
        dist.barrier()
    if rank == 1:
        message = torch.tensor([-1])
        for number, sender in enumerate(senders):
            assert dist.recv(message, group=group) == sender
            assert message == number
    for work in works:
        work.wait()


def threads_communicate_at_once(rank, size, count=100):
    def answer():
        question = torch.zeros(1)
        for _ in range(count):
            sender = dist.recv(question, tag=1)
            dist.send(question + 1, sender, tag=2)

    thread = threading.Thread(target=answer, daemon=True)
    thread.start()
    number = torch.zeros(1)
    for _ in range(count):
        dist.send(number, (rank + 1) % size, tag=1)
        dist.recv(number, (rank + 1) % size, tag=2)
        dist.all_reduce(number, Op.MIN)
    thread.join()
    assert number == count


def callbacks_may_wait_for_collectives(rank, size):
    def sum_again(future):  # as torch's hook for PowerSGD does
        return dist.all_reduce(future.value()[0], async_op=True).get_future().wait()

    for _ in range(20):
        future = dist.all_reduce(torch.ones(3), async_op=True).get_future()
        assert future.then(sum_again).then(sum_again).wait()[0].eq(size**3).all()


def a_barrier_follows_what_gloo_runs(rank, size):
    received = torch.zeros(size, LONG // size)
    dist.all_to_all_single(received, torch.ones_like(received), async_op=True)
    dist.barrier()
    assert received.all()


def mistakes_are_errors(rank, size):
    with pytest.raises(RuntimeError, match=r"rank 0 calls all_reduce .* 4 bytes.*rank 1 calls all_reduce .* 8 bytes"):
        dist.all_reduce(torch.ones(1 + rank), group=dist.new_group())
    with pytest.raises(RuntimeError, match=r"float32.*int32"):
        dist.all_reduce(torch.ones(1, dtype=[torch.float32, torch.int32][rank]), group=dist.new_group())
    with pytest.raises(RuntimeError, match="BAND"):
        dist.all_reduce(torch.ones(1), Op.BAND)
    with pytest.raises(RuntimeError, match="contiguous"):
        dist.send(torch.ones(2, 2).T, 1 - rank)
    group = dist.new_group()
    if rank:
        dist.send(torch.ones(3), 0)
        dist.broadcast(torch.ones(1), 1, group)
        return
    with pytest.raises(RuntimeError, match="12 bytes to a tensor of 8"):
        dist.recv(torch.ones(2), 1)
    with pytest.raises(RuntimeError, match="disagree on a broadcast"):
        dist.broadcast(torch.ones(2), 1, group)


def waits_time_out(rank, size):
    group = dist.new_group()
    options = dist.AllreduceOptions()
    options.timeout = timedelta(milliseconds=20)
    if rank:
        with pytest.raises(RuntimeError, match="Timed out waiting 20ms"):
            group.allreduce([torch.ones(1)], options).get_future().wait()
        with pytest.raises(RuntimeError, match="Timed out waiting 20ms"):
            dist.irecv(torch.ones(1)).wait(options.timeout)


def memory_is_bounded_and_freed(rank, size):
    def measure_bytes():
        dist.barrier()
        used = os.fstat(SEGMENT.fd).st_blocks * 512
        dist.barrier()
        return used

    before = measure_bytes()
    group = dist.new_group()
    dist.all_reduce(torch.ones(LONG), group=group)
    during = measure_bytes()
    assert 0 < during - before < 4 * LONG
    dist.destroy_process_group(group)
    del group
    gc.collect()
    assert measure_bytes() < during


def run_rank(name, rank, size, rendezvous, numbers):
    torch.set_num_threads(1)
    # One rank spins, and the others sleep.
    progress = ProgressEngine(SEGMENT, rank, size, has_own_core=lambda: rank == 0)
    store = dist.FileStore(rendezvous.path, size)
    init_metered_group(store, rank, size, 200.0, torch.device("cpu"), "gloo", progress=progress)
    dist.barrier()
    globals()[name](rank, size, *numbers)
    if name != "a_rank_is_killed":
        dist.barrier()


if __name__ == "__main__":
    SIZE, *NUMBERS = map(int, sys.argv[2:])
    SEGMENT = create_segment(SIZE)
    RENDEZVOUS = Rendezvous()
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    gc.freeze()
    Process = multiprocessing.get_context("fork").Process
    RANKS = [Process(target=run_rank, args=(sys.argv[1], rank, SIZE, RENDEZVOUS, NUMBERS)) for rank in range(SIZE)]
    for process in RANKS:
        process.start()
    while running := multiprocessing.active_children():
        wait([each.sentinel for each in running])
    print(sorted(each.exitcode for each in RANKS))
