# The ranks of a world that torchrun, or Slurm's srun, has started on one host or several.
_target_: hardware.real.torchrun.Torchrun
num_workers: null  # workers; null for the world size minus the servers
backend: gloo  # gloo: ranks compute on CPUs; nccl: each on the CUDA device of its local rank
pinning: true  # bind the ranks of a host to hardware threads of their own, unless the launcher has bound them
pin_policy: spread  # ranks round robin over the sockets of their host; fill: all cores of one socket before the next; siblings: all hardware threads of one core before the next
intra_op_threads: 1  # torch threads, and cores, per rank
timeout_s: 300.0  # timeout of the rendezvous and of a collective, in s; a rank that is silent for this long ends the run, which names it
stragglers: {}  # slowdown factor of compute time, by rank: {1: 4.0} is four times as slow; the rank sleeps for the rest
tf32: null  # true: float32 matmuls and convolutions use TF32 on tensor cores; false: neither does; null: as in torch, only convolutions
cudnn_benchmark: false  # torch.backends.cudnn.benchmark: faster convolutions if shapes do not vary, but results may differ between runs
