"""A model of a machine or cluster: real values in virtual time. `machine.py` is the `Hardware`; read it first.

The folders are layers, and each imports only from those listed before it:

engine/         lets ranks take turns, and advances virtual time
torch_tools/    groups torch's operators, replaces its functions for some threads, and compiles against it
watchdog/       ends a run whose ranks wait for each other's real locks
network/        the time of transfers
costs/          the time of operators
communication/  matches the ranks' collectives and messages, computes their values, and hands them to the network
devices/        a rank's core or GPU, with its streams, its memory, and the account of its time
shared_memory/  the time of updates to a model that cores share
torch_backend/  the `torch.distributed` backend, through which ranks call the earlier layers
execution/      builds these parts from the settings, and runs a program on them
prediction/     the time and memory of a step with fake tensors
timed_as/       trains a small model with the predicted times of a large one
tapes/          records a training, and times it on other machines
machine.py      chooses between training, a prediction and `timed_as`

An ordinary run imports none of `prediction/`, `timed_as/` and `tapes/`.
"""
