"""Hydra is initialised once in each rank."""

import hydra
import torch
import torch.distributed as dist


@hydra.main(version_base=None, config_path=None)
def main(settings):
    dist.init_process_group("gloo")
    one = torch.ones(1)
    dist.all_reduce(one)
    print("sum", one.item())
    dist.destroy_process_group()


main()
