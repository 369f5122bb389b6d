"""Describes the workers of a run, in the terms that thread workers and process workers share."""

import re
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

import torch

from hardware.timeline import events_kept
from harness.errors import LostConnection, TwinclockError, WaitedInVain, WorkerFailed, summarize_error, wrap_failure
from harness.tracebacks import own_place


@dataclass(frozen=True)
class Crew:
    """The workers of one run.

    Args:
        cpus: the hardware threads on which each worker may run.
        nodes: the node of each worker, in 0 .. num_nodes - 1. Here a node is a socket, and not a host.
        beneath: for each such node, the NUMA nodes of its cores, as the kernel numbers them.
        virtual: whether nodes are virtual sockets, made by splitting fewer NUMA nodes.
        numa_nodes: all NUMA nodes in use, over which memory is interleaved.
        memory_policy: the policy for shared tensors, see `placement`.
        intra_op_threads: torch's threads per worker.
        simd: the vector instructions that torch's kernels may use in worker processes, see `simd`.
        timeout_s: the timeout of collectives.
        devices: the number of each worker's CUDA device; None if workers compute on their CPUs.
        backend: the library of their process group, gloo or nccl.
        addresses: the address at which each worker listens; None if all are on this machine.
        namespaces: the path of the network namespace that is each worker's host; None to stay in that of this process.
        has_timeline: whether workers record events for a timeline.
        stragglers: factor of a rank's computing time, by rank: 4 is four times as slow.
        tf32, cudnn_benchmark: the settings `hardware.tf32` and `hardware.cudnn_benchmark`; see `Gpus`.
        on_cpus: the ranks that compute on their CPUs, whatever `devices` says.
    """

    cpus: list[tuple[int, ...]]
    nodes: list[int]
    beneath: list[tuple[int, ...]]
    virtual: bool
    numa_nodes: list[int]
    memory_policy: str
    intra_op_threads: int
    simd: str | None
    timeout_s: float
    devices: list[int] | None = None
    backend: str = "gloo"
    addresses: list[str] | None = None
    namespaces: list[str] | None = None
    has_timeline: bool = True
    stragglers: Mapping[int, float] = field(default_factory=dict)
    tf32: bool | None = None
    cudnn_benchmark: bool = False
    on_cpus: tuple[int, ...] = ()

    def address(self, rank: int) -> str:
        """Return the address at which a worker listens."""
        return "127.0.0.1" if self.addresses is None else self.addresses[rank]

    @property
    def is_on_loopback(self) -> bool:
        """Whether all workers reach each other over the loopback interface."""
        return all(self.address(rank) == "127.0.0.1" for rank in range(self.num_workers))

    def device(self, rank: int) -> torch.device:
        """Return the device on which a worker computes."""
        if self.devices is None or rank in self.on_cpus:
            return torch.device("cpu")
        return torch.device("cuda", self.devices[rank])

    @property
    def num_workers(self) -> int:
        """The number of workers."""
        return len(self.cpus)

    @property
    def events_kept(self) -> int:
        """The number of events of each kind that every worker records for the timeline."""
        return events_kept(self.num_workers) if self.has_timeline else 0

    @property
    def num_nodes(self) -> int:
        """The number of sockets with workers."""
        return len(self.beneath)

    def policy(self, node: int | None) -> str:
        """Return the memory policy for a tensor on `node`, or the configured policy if `node` is None."""
        return self.memory_policy if node is None else f"bind:{','.join(map(str, self.beneath[node]))}"

    def placed(self, node: int | None, policy: str) -> dict[str, object]:
        """Return the manifest's entry for a shared tensor, given its requested node and the policy in effect."""
        request = {} if node is None else {"node": node, "virtual_socket": self.virtual}
        return {"policy": policy, **request}


class Background:
    """The background activities of one worker, as threads.

    Args:
        timeout_s: how long `finish` waits for them.
        tell: called with an activity's error at once, in the activity's thread, since the worker itself may wait for
            others for a long time.
    """

    def __init__(self, timeout_s: float, tell: Callable[[BaseException], None]) -> None:
        self._timeout_s = timeout_s
        self._tell = tell
        self._threads: list[threading.Thread] = []
        self._errors: list[BaseException] = []

    def start(self, activity: Callable[[], None]) -> None:
        """Start an activity on the CPUs of the calling thread."""
        thread = threading.Thread(target=self._run, args=(activity,), name="background", daemon=True)
        self._threads.append(thread)
        thread.start()

    def check(self) -> None:
        """Raise the error of an activity, if there is one."""
        if self._errors:
            raise self._errors[0]

    def finish(self) -> None:
        """Wait for all activities.

        Raises:
            WorkerFailed: if an activity does not end.
        """
        for thread in self._threads:
            thread.join(self._timeout_s)
            if thread.is_alive():
                raise WorkerFailed(f"a background activity did not end within hardware.timeout_s={self._timeout_s}")
        self.check()

    def _run(self, activity: Callable[[], None]) -> None:
        try:
            activity()
        except BaseException as error:
            self._tell(error)
            self._errors.append(error)  # kept for the worker, which must not end as if it had succeeded


def as_failure(who: str, error: BaseException) -> Exception:
    """Convert an error of worker `who` for `Execution.failure`: Twinclock's errors stay, others are wrapped."""
    if isinstance(error, TwinclockError):
        return error
    if timeout := re.search(r"Timed out waiting (\d+)ms", str(error)):  # gloo's message
        limit = f"hardware.timeout_s={int(timeout[1]) / 1000:g} s{own_place(error)}"
        remedy = "raise it, or run with hardware=sim_cpu, which reports at once what each worker waits for"
        return WaitedInVain(f"{who} waited for the others for more than {limit}: {remedy}")
    if re.search(r"Connection (closed|reset) by|Broken pipe", str(error)):
        return LostConnection(f"{who} lost its connection to another rank, which has given up or ended")
    return wrap_failure(f"{who} raised {summarize_error(error)}", error)
