"""Collectives and messages through shared memory, for worker processes on the CPUs of one host.

- `choice`: the setting `hardware.transport`, and where shared memory is safe.
- `group`: what a process group calls. It returns a `handle`, or leaves the operation to gloo.
- `collectives`: their algorithms, in rounds on a group's `board`. `short_sum` is a shortcut for one of them.
- `messages`: sends and receives, which announce their chunks through `mail`.
- `progress`: which thread moves an `operation` on, and how it waits. Ranks wake each other with `doorbells`.
- `buffers`: tensors as bytes, and the arithmetic of reductions.

No existing library does this job. Gloo's own version (its pull request 458) had only all-reduce, and was reverted
(490). Torch's wheels are built without MPI, whose ranks would also need MPI's launcher in place of our fork server.
DeepSpeed's version is a C++ extension, which needs a compiler. This one is Python and numpy, so nothing is compiled
when a run starts.

All memory is in one `Segment`: the size of /dev/shm does not limit it, and it disappears with the processes. A page
exists only once its owner has written to it, which puts it on that worker's NUMA node. A worker has at most 8 MiB for
messages, 2 KiB for each rank that it sends to, and 1 MiB for each of its groups.
"""
