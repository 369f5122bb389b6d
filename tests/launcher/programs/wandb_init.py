"""W&B waits for a process of its own, in rank 0; offline, so that nothing is sent."""

import tempfile

import torch.distributed as dist
import wandb

dist.init_process_group("gloo")
if dist.get_rank() == 0:
    with tempfile.TemporaryDirectory() as folder:
        wandb.init(project="case", mode="offline", dir=folder)
        print("initialised")
        wandb.finish()
dist.barrier()
