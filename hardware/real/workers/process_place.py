"""The data that a worker process starts with, and the `Place` that its `Worker` uses."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from threading import Lock
from typing import override

import torch

from hardware.real.backend.gloo_threads import has_own_core
from hardware.real.control.counters import SharedCounters
from hardware.real.control.locks import SharedLocks
from hardware.real.control.pauses import PauseFlag
from hardware.real.cores.placement import apply_policy, prove, tensor_over
from hardware.real.cores.segment import Segment
from hardware.real.cores.shared_values import SharedValues
from hardware.real.transport.progress import ProgressEngine
from hardware.real.workers.crew import Crew
from hardware.real.workers.messages import Arrived, ManagerLine, Observed, Spooled
from hardware.real.workers.parcel import Parcel
from hardware.real.workers.rank_place import RankPlace, say_failed
from hardware.real.workers.rendezvous import Rendezvous
from hardware.real.workers.snapshot_log import SnapshotLog
from harness.core.contract.observation import MeasuredNote, Observation, SentNote
from harness.core.serialization.codec import Decoder, encode
from harness.core.serialization.spool import SnapshotPacker, TensorFile

_VALUES = "the values of worker.memory.put"  # the name of the lock that guards these values
SENT_STRIDE = 16  # the ranks' counts of bytes lie this many int64 apart, so that no two share a pair of cache lines


@dataclass(frozen=True)
class Launch:
    """All the data that a worker process starts with.

    Args:
        name: the worker's name, for errors.
        environment: the parent's environment variables, which the fork server may lack.
        program: the packed `Program`.
        connection: the pipe to the parent.
        rendezvous: the file through which the ranks find each other.
        counters, locks, shared, values: common memory, for counters, locks, shared tensors and `worker.memory.put`.
        flag: tells the workers to stop for an evaluation.
        saves: whether the run saves checkpoints, also on SIGTERM.
        folder: the folder for snapshots; None for the system's temporary one.
        snapshots: the log to which this worker appends its snapshots.
        transport: the memory through which the workers exchange tensors; None if they use their library.
        sent: the memory in which each worker shows the bytes that it has sent; None if they are not shown.
    """

    rank: int
    name: str
    crew: Crew
    environment: dict[str, str]
    program: Parcel
    connection: Connection
    rendezvous: Rendezvous
    counters: Segment
    locks: Segment
    shared: Segment
    flag: PauseFlag
    saves: bool
    folder: Path | None
    snapshots: SnapshotLog
    values: Segment = field(default_factory=Segment)
    transport: Segment | None = None
    sent: Segment | None = None

    def open_transport(self) -> ProgressEngine | None:
        """Join the other workers' exchanges through shared memory, if the run has them."""
        return (
            ProgressEngine(self.transport, self.rank, self.crew.num_workers, has_own_core) if self.transport else None
        )


class ProcessPlace(RankPlace):
    """The `Place` of a worker process, which shares this machine's memory with the other workers."""

    def __init__(self, launch: Launch, line: ManagerLine) -> None:
        locks = SharedLocks(launch.locks, launch.crew.timeout_s, partial(say_failed, line))
        counters = SharedCounters(launch.counters)
        super().__init__(launch.rank, launch.name, launch.crew, line, counters, locks, launch.flag)
        self.placement: dict[str, dict[str, object]] = {}
        self._launch = launch
        self._shared: dict[str, torch.Tensor] = {}
        self._packer = SnapshotPacker()
        self._packing = Lock()
        self._values = SharedValues(launch.values)
        counts = bytearray(8 * SENT_STRIDE * self.num_workers) if launch.sent is None else launch.sent.map()
        self._sent_bytes = memoryview(counts).cast("q")[::SENT_STRIDE]  # the bytes that each rank has sent
        self.shown_bytes = self._sent_bytes[self.rank : self.rank + 1]  # this rank's entry, to which its meter adds

    @override
    def read_sent_bytes(self, ranks: Sequence[int]) -> int:
        return sum(self._sent_bytes[rank] for rank in ranks)

    @override
    def note_sent(self, note: SentNote) -> None:
        with self.untimed(), self._packing:
            self._launch.snapshots.append(note)

    @override
    def note_measured(self, note: MeasuredNote) -> None:
        with self.untimed(), self._packing:
            self._launch.snapshots.append(note)

    @override
    def _write_value(self, key: str, value: object) -> None:
        content = encode(value)
        with self.lock(_VALUES):
            self._values.put(key, content)

    @override
    def _read_value(self, key: str) -> object:
        with self.lock(_VALUES):
            content = self._values.get(key)
        return None if content is None else Decoder().decode(content)

    def shared(self, name: str, tensor: torch.Tensor, node: int | None) -> torch.Tensor:
        """Return a tensor in shared memory, placed on `node` or by the policy, and initialised by rank 0."""
        offset = self.ask(Arrived.to_share(name, tensor, node))
        common = tensor_over(self._launch.shared.map(max(tensor.nbytes, 1), offset), tensor.shape, tensor.dtype)
        policy = self.crew.policy(node)
        if self.rank == 0:
            policy = apply_policy(common, policy, self.crew.numa_nodes)
            common.copy_(tensor.detach())
        self.ask(Arrived("filled", repr(name)))  # no rank uses the tensor before rank 0 has filled it
        self.placement[name] = self.crew.placed(node, policy)
        self._shared[name] = common
        return common

    def report(self, observation: Observation) -> None:
        """Append a snapshot to the parent's log, where it survives even if this process is killed next."""
        with self._packing:
            packed, tensors = self._packer.pack(observation)
            files = [TensorFile.of(tensor, self._launch.folder) for tensor in tensors]
            self._launch.snapshots.append(Observed(packed, files))
        if tensors:
            self.line.say(Spooled())

    def prove_placement(self) -> dict[str, dict[str, object]]:
        """Return the NUMA nodes of each shared tensor's pages."""
        for name, tensor in self._shared.items():
            self.placement[name]["pages_by_node"] = prove(tensor)
        return self.placement
