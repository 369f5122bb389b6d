"""Runs the native kernels of real threads with no Python on the run's clock.

    clock       stands still                        | runs      | stands still
    worker 0    counts, takes a snapshot, fills the | trains in | counts, ...
                queue with the next chunks          | compiled  |
    others      wait                                | code      | wait

Python runs in one thread at a time, so a return to it after each chunk would keep many cores from gaining anything.
The workers train in *stretches* instead (`harness/kernels/stretch.py`). The clock runs from the common start of a
stretch until the last worker has stopped, so no sample is trained off the clock, or while a snapshot is copied.

A chunk in a queue is always trained on. So the queues get shorter as a checkpoint, a fault or an end comes near.
"""

import os
import threading
from collections.abc import Hashable, Iterator
from typing import Any

import numpy as np
import torch

from hardware.real.workers.messages import Arrived
from harness.core.contract.kernel_job import Chunk, KernelJob, Merge
from harness.kernels.access import abandon_locks, lock_words, open_mutex
from harness.kernels.lanes import APART, CHUNK, LANE, START_NS, STOP, TICKETS
from harness.kernels.merge import check_mergeable
from harness.kernels.stretch import compile_advance
lazy from hardware.real.thread_place import ThreadPlace
lazy from hardware.real.threads import _ThreadedRun

STRETCH_S = 0.25  # the queues have chunks for at most this long, so that the progress bar moves
NEVER = 2**62  # a number of samples that no stretch reaches

_NO_INDICES = torch.empty(0, dtype=torch.int32)
MOST_CHUNKS = 2**14  # limits the memory of a queue of very small chunks


class ChunkQueue:
    """The chunks that have been taken from the run's budget, and that no worker has claimed yet.

    Attributes:
        ranks: the workers that claim from it. The first of them fills it.
        table: the chunks as compiled code reads them.
        indices: the sample indices of each chunk. The table has only their addresses, so this keeps them alive.
        has_more: whether further chunks may follow those of the table.
    """

    def __init__(self, chunks: Iterator[Chunk]) -> None:
        self._chunks = chunks
        self.ranks: list[int] = []
        self.table = np.empty(0, CHUNK)
        self.indices: list[torch.Tensor] = []
        self.has_more = True

    def drop(self, count: int) -> None:
        """Remove the first chunks, which workers have claimed."""
        self.table = self.table[count:]
        del self.indices[:count]

    def fill(self, samples: float) -> None:
        """Add chunks until the queue has this many samples, and at least one chunk for each of its workers."""
        missing = samples - int(self.table["samples"].sum())
        rows = []
        while self.has_more and len(self.indices) < (MOST_CHUNKS if missing > 0 else len(self.ranks)):
            chunk = next(self._chunks, None)
            if chunk is None:
                self.has_more = False
                break
            indices = chunk.indices.int().contiguous()
            self.indices.append(indices)
            rows.append((indices.data_ptr(), len(indices), chunk.samples, chunk.updates, chunk.learning_rate))
            missing -= chunk.samples
        self.table = np.concatenate([self.table, np.array(rows, CHUNK)])


class Stretches:
    """The state that the threads of one run share for their stretches.

    Attributes:
        stop_s: the host time at which the last stretch ended; 0 before the first.
    """

    def __init__(self, run: _ThreadedRun) -> None:
        num_workers = run.crew.num_workers
        self._run = run
        self.stop_s = 0.0
        self._lanes = np.zeros(num_workers, LANE)  # one record for each worker; see harness/kernels/lanes.py
        # The counters and flags that all workers share in compiled code. Torch allocates them, since it aligns memory.
        self._words = torch.zeros(TICKETS + APART * num_workers, dtype=torch.int64).numpy()
        self._merge_lock = lock_words("global_mutex", 0)
        open_mutex(self._merge_lock)
        self._pipe_out, self._pipe_in = os.pipe()  # the barrier of compiled code; `_barrier` is that of Python
        self._barrier = threading.Barrier(num_workers)
        self._jobs: dict[int, KernelJob] = {}
        self._queues: dict[Hashable, ChunkQueue] = {}
        self._samples = 0  # the samples that the current job has counted
        self._seconds = 0.0  # and its run time
        self._ahead_samples = 0.0  # how many samples all queues should have together
        self._has_work = False  # whether some worker is not done with its last chunk
        self._spare_workers = max(0, num_workers - len(set().union(*run.crew.cpus)))  # beyond one for each CPU

    def train(self, place: ThreadPlace, job: KernelJob) -> int:
        """Run one worker's job to its end, and return the number of indices that it has visited.

        All workers call this, with their clocks paused.
        """
        lane = self._lanes[place.rank]
        self._jobs[place.rank] = job
        self._run.meet(place.rank, Arrived("kernel"))
        self._open_lane(place.rank, job)
        if place.rank == 0:
            self._open_queues()
        self._wait()
        queue = self._queues[job.queue]
        current = [_NO_INDICES]  # keeps the indices of an unfinished chunk alive after the queue has dropped it
        while self._prepare_stretch(place.rank, queue):
            with place.clock.stopped():
                self._run_stretch(place, job)
                if lane["ticket"] >= 0:  # the position in the queue of the last chunk that the worker has claimed
                    current[0] = queue.indices[lane["ticket"]]
                if place.rank == 0:
                    self._conclude_stretch(place, job)
                self._wait()
        if job.merge is not None:
            job.merge.samples = int(lane["unmerged_samples"])
            job.merge.updates = int(lane["unmerged_updates"])
        return int(lane["visits"])

    def abort(self) -> None:
        """Make all workers return from compiled code, and break all barriers."""
        abandon_locks(self._merge_lock)
        if not self._barrier.broken:
            self._barrier.abort()
            self._words[STOP] = 1
            os.write(self._pipe_in, bytes(2 * len(self._lanes)))  # a byte for each worker at a stretch's two barriers

    def close(self) -> None:
        """Close the pipe. All workers must have ended."""
        os.close(self._pipe_in)
        os.close(self._pipe_out)

    def _wait(self) -> None:
        try:
            self._barrier.wait()
        except threading.BrokenBarrierError:
            self._run.leave_if_stopping()
            raise

    def _open_lane(self, rank: int, job: KernelJob) -> None:
        """Reset a worker's lane for a new job. The lane is the record that Python shares with its compiled code."""
        self._lanes[rank] = 0
        lane = self._lanes[rank]
        lane["advance"] = compile_advance().address
        lane["words"] = self._words.ctypes.data
        lane["num_workers"] = len(self._lanes)
        lane["spare_workers"] = self._spare_workers
        lane["pipe_in"] = self._pipe_in
        lane["pipe_out"] = self._pipe_out
        lane["lag"] = self._run.crew.stragglers.get(rank, 1) - 1
        lane["merge_lock"] = self._merge_lock.data_ptr()
        if job.merge is not None:
            _describe_merge_(lane, job.merge)

    def _open_queues(self) -> None:
        self._queues = {}
        for rank, job in sorted(self._jobs.items()):
            self._queues.setdefault(job.queue, ChunkQueue(job.chunks)).ranks.append(rank)
        self._samples = 0
        self._seconds = 0.0
        self._ahead_samples = 0.0  # the first stretch shows the workers' speed
        self._has_work = any(job.merge and job.merge.is_forced for job in self._jobs.values())

    def _prepare_stretch(self, rank: int, queue: ChunkQueue) -> bool:
        """Fill the queues, and return whether anything is left to do. All workers get the same answer."""
        tickets = TICKETS + APART * queue.ranks[0]  # the index of the word that counts the claims from this queue
        if rank == 0:
            self._words[:TICKETS] = 0
            self._lanes["due_samples"] = min(self._jobs[0].find_horizon().snapshot_samples, NEVER)
        if rank == queue.ranks[0]:
            queue.drop(self._words[tickets])
            self._words[tickets] = 0
            visits = self._lanes["visits"] + 1  # a queue's share of the samples follows its workers' progress so far
            queue.fill(self._ahead_samples * (visits[queue.ranks].sum() / visits.sum()))
        self._wait()
        lane = self._lanes[rank]
        lane["queue"] = queue.table.ctypes.data
        lane["queue_length"] = len(queue.table)
        lane["queue_workers"] = len(queue.ranks) if queue.has_more else 0
        lane["tickets"] = tickets
        lane["ticket"] = -1
        for name in ("counted_samples", "counted_updates", "begin_ns", "end_ns", "is_idle", "num_claim_times"):
            lane[name] = 0
        return self._has_work or any(other.indices for other in self._queues.values())

    def _run_stretch(self, place: ThreadPlace, job: KernelJob) -> None:
        """Train in compiled code, and put that time on the worker's clock."""
        lane = self._lanes[place.rank]
        claims_ns = np.empty(max(0, self._run.crew.events_kept - len(place.steps)), np.int64)
        lane["claim_times"] = claims_ns.ctypes.data
        lane["most_claim_times"] = len(claims_ns)
        address = self._lanes.ctypes.data + place.rank * LANE.itemsize
        salt = (job.salt + int(lane["visits"])) % 2**63  # where the kernel's random numbers continue
        waited_s = job.kernel(job.model, _NO_INDICES, 0.0, job.access, salt, lane=address)
        self._run.leave_if_stopping()

        start_s = int(self._words[START_NS]) / 1e9
        stop_s = int(self._lanes["end_ns"].max()) / 1e9
        place.clock.interrupt_pause(start_s, stop_s)
        place.steps.extend(claims_ns[: lane["num_claim_times"]] / 1e9)
        end_s = int(lane["end_ns"]) / 1e9
        if end_s:
            place.record_computing(int(lane["begin_ns"]) / 1e9, end_s, waited_s)
        if lane["is_idle"]:
            place.waits.add_idleness(end_s, stop_s)
        if place.rank == 0:
            self._seconds += stop_s - start_s
            self.stop_s = stop_s

    def _conclude_stretch(self, place: ThreadPlace, job: KernelJob) -> None:
        """Count the samples of all workers, decide how far to plan ahead, and let the runner evaluate."""
        run = self._run
        lanes = self._lanes
        fault_s = run.check_fault(place.clock)
        # Samples are in flight if they were trained on but not yet counted, such as those of an unfinished chunk.
        unfinished = lanes["samples"] * lanes["position"] // np.maximum(1, lanes["length"])
        in_flight = int((unfinished + lanes["unmerged_samples"] + lanes["uncounted_samples"]).sum())
        if samples := int(lanes["counted_samples"].sum()):
            job.observe(samples, int(lanes["counted_updates"].sum()), in_flight)
        self._samples += samples
        self._has_work = bool((lanes["samples"] + lanes["uncounted_samples"] + lanes["must_merge"]).any())

        # Plan for only half of the time until a checkpoint or a fault, since the workers' speeds are estimates.
        horizon = job.find_horizon()
        ahead_s = min(STRETCH_S, horizon.interval_s / 2, fault_s / 2)
        samples_per_s = (self._samples + in_flight) / max(self._seconds, 1e-9)
        self._ahead_samples = min(samples_per_s * ahead_s, horizon.interval_samples - in_flight)

        if run.flag.is_raised:  # the runner wants a pause
            run.counters.add("paused", len(lanes) - 1)  # the others wait for this worker
            run.flag.wait(run.counters, run.leave_if_stopping)


def _describe_merge_(lane: Any, merge: Merge) -> None:
    """Write into a worker's lane how its compiled code merges the replica; see `Merge`."""
    check_mergeable(merge.model, merge.known, merge.common)
    lane["model"] = merge.model.data_ptr()
    lane["known"] = merge.known.data_ptr()
    lane["common"] = merge.common.data_ptr()
    lane["num_parameters"] = len(merge.model)
    lane["parameter_bytes"] = merge.model.itemsize
    lane["share"] = merge.share
    lane["merge_every"] = min(merge.every, NEVER)
    lane["must_merge"] = merge.is_forced
    lane["turn"] = 0 if merge.turn is None else merge.turn.data_ptr()
    lane["member"] = merge.member
    lane["members"] = merge.members
    lane["unmerged_samples"] = merge.samples
    lane["unmerged_updates"] = merge.updates
