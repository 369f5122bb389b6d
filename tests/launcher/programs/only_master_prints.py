"""All ranks but one silence `print`, as many examples do."""

import builtins

import torch.distributed as dist

dist.init_process_group("gloo")
loud, is_master = builtins.print, dist.get_rank() == 0
builtins.print = lambda *words, **options: loud(*words, **options) if is_master else None
dist.barrier()
print("loss 0.5 on rank", dist.get_rank())
dist.barrier()
