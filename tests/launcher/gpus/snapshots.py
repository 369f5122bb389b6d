"""Train with loader processes, pinned memory and float16, save a snapshot, and evaluate: snapshots.py FILE."""

import os
import sys

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader, TensorDataset
from torch.utils.data.distributed import DistributedSampler


def batches(size):
    x = torch.randn(size, 8, generator=torch.Generator().manual_seed(size))
    data = TensorDataset(x, x.sum(1, keepdim=True))
    return DataLoader(data, batch_size=8, pin_memory=True, num_workers=2, sampler=DistributedSampler(data))


def epoch(loader, model, optimizer=None):
    losses = []
    for x, y in loader:
        with torch.set_grad_enabled(optimizer is not None), torch.amp.autocast("cuda", torch.float16):
            loss = nn.functional.mse_loss(model(x.cuda(non_blocking=True)), y.cuda())
        if optimizer is not None:
            optimizer.zero_grad()
            scaler.scale(loss).backward()
            scaler.step(optimizer)
            scaler.update()
        losses.append(loss.item())
    return losses


rank = int(os.environ["LOCAL_RANK"])
torch.cuda.set_device(rank)
dist.init_process_group("nccl")
torch.manual_seed(0)
ddp, scaler = DistributedDataParallel(nn.Linear(8, 1).cuda(), device_ids=[rank]), torch.amp.GradScaler("cuda")
steps, training, test = torch.optim.SGD(ddp.parameters(), lr=0.1), batches(64), batches(16)
for number in (1, 2):
    trained = epoch(training, ddp, steps)
    if number == 1:
        print("began", trained[0])
    if rank == 0:
        torch.save({"model": ddp.module.state_dict(), "epoch": number}, sys.argv[1])
    evaluated = epoch(test, ddp)
print("trained", trained[-1])
print("evaluated", evaluated[-1])
dist.destroy_process_group()
