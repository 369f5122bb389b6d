"""The `torch.distributed` backend of real workers. It records each operation, whichever library carries it.

metered_group.py      the process group, which chooses shared memory, gloo or NCCL; read it first
metered_messages.py   makes that choice for its sends and receives
metered_work.py       records how long a rank waits for an asynchronous operation
arguments.py          inspects the tensors of an operation
libraries.py          creates torch's backends for gloo and NCCL
pair_gather.py        all-gathers between two hosts, by a receive and a send
staging.py            passes CUDA tensors through host memory
background_copies.py  does that for messages while the GPU computes
gloo_threads.py       keeps gloo's threads from interrupting a worker
aside.py              the unrecorded all-reduce with which workers evaluate their model
"""
