"""Collectives and messages through shared memory, for worker processes on the CPUs of one host.

- `choice`: the setting `hardware.transport`, and where shared memory is safe.
- `group`: what a process group calls. It returns a `handle`, or leaves the operation to gloo.
- `collectives`: their algorithms, in rounds on a group's `board`. `short_sum` is a shortcut for one of them.
- `messages`: sends and receives, which announce their chunks through `mail`.
- `progress`: which thread moves an `operation` on, and how it waits. Ranks wake each other with `doorbells`.
- `buffers`: tensors as bytes, and the arithmetic of reductions.

An `Operation` is a collective or a message that has begun, and each process has one `ProgressEngine` with all that are
pending. A group's `Board` has *slots* for each rank. In a *round*, every rank fills its slot, and then reads those of
the others. A message passes through the slots of its sender's *outbox*. Slots, mail and doorbells are shared, and the
objects of these names are only one rank's access to them.

No existing library does this job. Gloo's own version (its pull request 458) had only all-reduce, and was reverted
(490). Torch's wheels are built without MPI, whose ranks would also need MPI's launcher in place of our fork server.
DeepSpeed's version is a C++ extension, which needs a compiler. This one is Python and numpy, so nothing is compiled
when a run starts.

All memory is in one `Segment`: the size of /dev/shm does not limit it, and it disappears with the processes. A page
exists only once its owner has written to it, which puts it on that worker's NUMA node. A worker has at most 8 MiB for
messages, 2 KiB for each rank that it sends to, and 1 MiB for each of its groups.
"""
