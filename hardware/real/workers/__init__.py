"""Runs workers as processes of this machine.

The *parent* is the process that starts the workers, and does not train. A worker starts with a `Launch`, which has the
`Crew`, the packed program and the shared memory. It sends its messages over a `ManagerLine`, which is a pipe here.

The `_Parent` records which workers have arrived at a barrier, finished or failed, and collects the snapshots. A
worker's `ProcessPlace` has its clock and its records. Counters, locks and the flag for pauses lie in shared memory.

processes.py       the parent's side: starts the workers, and collects their results
worker_process.py  the child's side: joins `torch.distributed`, and trains
messages.py        what the two sides send over their pipe
rank_place.py      the `Place` of any rank that is a process; process_place.py completes it for this machine
crew.py            describes the workers of a run
fork_server.py     forks workers from a process that has imported what fork_server_preload.py lists
early_server.py    brings a fork server that has started early up to date
parcel.py          sends the program to all workers at once
rendezvous.py      the file through which the workers find each other
loaders.py         the processes that read a worker's batches ahead
snapshot_log.py    carries snapshots to the parent
output.py          redirects what workers print in a job of a sweep
conclusion.py      completes the run's `Execution`
"""
