"""A rank leaves without any tidying."""

import os

import torch.distributed as dist

dist.init_process_group("gloo")
dist.barrier()
print("done", dist.get_rank(), flush=True)
os._exit(0)
