"""Times FSDP on simulated GPUs with the meter of real ones, and prints the fraction of hidden communication."""

import math
import time
from functools import partial
from types import SimpleNamespace

import numpy as np
import torch
import torch.distributed as dist
from torch.distributed.fsdp import fully_shard

from hardware.real.backend.metered_work import record_stalls
from hardware.real.timing import stopwatch
from hardware.real.timing.breakdown import Ledger, break_down
from hardware.real.timing.meter import CommunicationMeter, Log


def read_virtual_time():
    """Read the clock from this script, since Twinclock's own modules get the host's time."""
    return time.perf_counter()


def record(collective, *arguments, **options):
    """Record a collective on the caller's stream, as `MeteredGroup` does over NCCL."""
    log = meter.collectives.setdefault("world", Log())
    place = meter.start(log, 0)
    collective(*arguments, **options)
    meter.finish(log, place, log.times[place])


device = torch.device("cuda", dist.get_node_local_rank())
torch.cuda.set_device(device)
dist.init_process_group("nccl")
model = torch.nn.Sequential(*(torch.nn.Linear(64, 64, device=device) for _ in range(6)))
for module in (*model, model):
    fully_shard(module)
stopwatch.time = SimpleNamespace(perf_counter=read_virtual_time)
meter = CommunicationMeter(stopwatch.stopwatch_of(device, "nccl"))
meter.stream = torch.cuda.current_stream()
record_stalls(meter)
for name in ("all_gather_single", "reduce_scatter_single"):
    setattr(dist, name, partial(record, getattr(dist, name)))
start_s = time.perf_counter()
for _ in range(2):
    model(torch.ones(4096, 64, device=device)).sum().backward()
torch.cuda.synchronize()
tables = {name: meter.stopwatch.seconds(log.table()) for name, log in meter.collectives.items()}
ledger = Ledger(time.perf_counter(), math.inf, [], tables, np.zeros((0, 4)), np.zeros((0, 2)), 0, None)
print("hidden", break_down([ledger], start_s, [0.0]).overlap_frac)
