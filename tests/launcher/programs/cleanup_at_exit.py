"""A rank tidies up with atexit, while it still has its process group."""

import atexit

import torch.distributed as dist


def leave():
    print("rank", dist.get_rank(), "leaves")
    dist.destroy_process_group()


dist.init_process_group("gloo")
atexit.register(leave)
dist.barrier()
