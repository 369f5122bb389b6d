"""Checks where the meter sees waits of C++, on a gloo group of this process alone: see test_exposed_time.py."""

import os

import numpy as np
import torch
import torch.distributed as dist
from torch.distributed import _functional_collectives as functional
from torch.nn.parallel import DistributedDataParallel

from hardware.launcher.real.collectives import Collectives
from hardware.real.timing.meter import ASIDE, BLOCKED, RELEASED, STALLS, STARTED, CommunicationMeter


def read_tables():
    return meter.collectives[dist.group.WORLD.group_name].table(), meter.collectives[STALLS].table()


def check_ddp_stalls_once_after_its_last_bucket_has_started():
    model = DistributedDataParallel(torch.nn.Sequential(*(torch.nn.Linear(4, 4) for _ in range(3))), bucket_cap_mb=1e-6)
    for _ in range(2):
        loss = model(torch.ones(4)).sum()
        begin_s = meter.stopwatch.now()
        loss.backward()
    buckets, (stall,) = (table[table[:, STARTED] > begin_s] for table in read_tables())
    assert buckets[:, BLOCKED].tolist() == [ASIDE] * 6
    assert buckets[:, STARTED].max() < stall[BLOCKED] < stall[RELEASED]


def check_a_stall_spans_the_final_callbacks_of_a_backward_pass():
    waited_s = []

    def start_bucket(gradient):
        dist.all_reduce(gradient.clone(), async_op=True)
        torch.autograd.Variable._execution_engine.queue_callback(lambda: waited_s.append(meter.stopwatch.now()))

    weight = torch.ones((), requires_grad=True)
    weight.register_hook(start_bucket)
    weight.backward()
    _, (*_, stall) = read_tables()
    assert stall[BLOCKED] < waited_s[0] < stall[RELEASED]


def check_a_wait_without_a_handle_is_a_stall(kind):
    if kind == "future":
        pending = dist.all_reduce(torch.ones(2), async_op=True).get_future()
    else:
        pending = functional.all_reduce(torch.ones(2), "sum", dist.group.WORLD)
    computed_s = meter.stopwatch.now()
    pending.wait()
    (*_, operation), (*_, stall) = read_tables()
    assert np.isinf(operation[BLOCKED]) and stall[BLOCKED] > computed_s


os.environ["GLOO_SOCKET_IFNAME"] = "lo"
dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)
meter = CommunicationMeter()
collectives = Collectives(meter, 0, lambda tensors: None)
check_ddp_stalls_once_after_its_last_bucket_has_started()
check_a_stall_spans_the_final_callbacks_of_a_backward_pass()
check_a_wait_without_a_handle_is_a_stall("future")
check_a_wait_without_a_handle_is_a_stall("functional")
dist.barrier()
collectives.detach()
dist.destroy_process_group()
