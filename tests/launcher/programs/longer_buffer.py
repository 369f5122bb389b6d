"""Over gloo a message may be shorter than the buffer that receives it."""

import torch
import torch.distributed as dist

dist.init_process_group("gloo")
if dist.get_rank() == 0:
    dist.send(torch.arange(4.0), 1)
else:
    buffer = torch.zeros(6)
    dist.recv(buffer, 0)
    print(buffer.tolist())
dist.barrier()
