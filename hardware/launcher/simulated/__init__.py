"""Runs a user's training script on a simulated machine, as torchrun would start it.

run.py, rank.py  run the script: in the launcher's process, and in that of each rank
script_costs.py  lets the work of a script cost virtual time
gpu_opening.py   gives a rank its GPUs as soon as its script asks for them
ranks/           connects the ranks' processes with the engine in the launcher's
spawns/          the ranks that a script starts itself
cuda/            simulated CUDA devices
fake/            large tensors without values, for `--fake`
timing/          the virtual time of data loaders, `torch.compile` and the profiler
"""
