"""Hardware that consists of this machine's CUDA devices: workers are processes, time is the wall clock.

In a step of a synchronous algorithm over NCCL, the host usually does not wait for its GPU. It does wait to read the
term count of a loss with its own mask, which parameters got no gradient, and the seeds of the compressor `random_k`.
It also waits for copies: for evaluations and checkpoints, with `loader.pin_memory=false`, or over gloo.
"""

import os
from collections import Counter
from collections.abc import Callable
from dataclasses import asdict, dataclass, fields, replace
from functools import cached_property
from typing import Any, ClassVar, Literal, override

import torch

from hardware.base import Execution, Hardware, crowd
from hardware.real.cores import cuda, nccl_memory
from hardware.real.workers.crew import Crew
from hardware.real.world.world import find_world
from harness.core.program.program import Program
from harness.environment.system import allowed_cpus
from harness.errors import UserError, require
from harness.rules import Count, Positive, optional
lazy from hardware.real.workers.processes import run_in_processes  # only a run needs it


@dataclass(frozen=True)
class Gpus(Hardware):
    """The CUDA devices of this machine.

    Args:
        backend: the library of the process group. nccl: every worker has its own GPU, and only messages that NCCL
            cannot carry pass through the host. gloo: everything passes through the host, and workers may share GPUs;
            the results are the same, but the speed means little.
        intra_op_threads: torch's threads per worker on the CPU.
        timeout_s: the timeout of collectives.
        tf32: whether float32 matmuls and convolutions may use TF32; None leaves torch's switches as they are.
        cudnn_benchmark: whether cuDNN times its algorithms for each new shape of a convolution.
    """

    kind: ClassVar[str] = "real"
    clock_kind: ClassVar[str] = "wall"
    evaluates_on_workers: ClassVar[bool] = True
    shares_memory: ClassVar[bool] = True  # workers share the host's memory
    runs_kernels: ClassVar[bool] = False
    device_per_rank: ClassVar[bool] = True

    backend: Literal["nccl", "gloo"]
    intra_op_threads: Count
    timeout_s: Positive
    tf32: bool | None = optional(None)
    cudnn_benchmark: bool = optional(False)

    @property
    def workers_offered(self) -> int:
        """The number of workers: `num_workers`, or one for each device."""
        return self.num_workers or max(self._count_devices(), 1)

    def check_there(self) -> None:
        """Refuse a machine without a device, and a build of torch that has no kernels for a device in use."""
        if not self._devices:
            raise UserError(
                f"hardware=gpus needs a CUDA device, and torch {torch.__version__} sees none here, since "
                f"{cuda.why_no_device()}, or simulate it by hardware=sim_dgx"
            )
        if reason := cuda.why_no_kernels(self._devices[: self.workers_offered]):
            raise UserError(f"hardware=gpus cannot use torch {torch.__version__}, since {reason}")

    def check(self, num_servers: int = 0) -> list[str]:
        """Refuse settings that this machine's GPUs cannot run; return notices about shared GPUs and a small /dev/shm.

        Raises:
            UserError: if NCCL is missing, or has fewer GPUs than workers.
        """
        num_gpus = self._count_devices()
        ranks = self._ranks_on_gpus  # this includes servers, unless `move_servers` has put them on the CPUs
        servers_on_gpus = num_servers - (self.workers_offered - ranks)
        notices = [] if ranks <= num_gpus else [_describe_sharing(ranks, servers_on_gpus, num_gpus)]
        if self.backend == "gloo":
            return notices
        if not cuda.has_nccl():
            raise UserError("hardware.backend=nccl: this torch was built without NCCL: set hardware.backend=gloo")
        limit = f"must be at most {num_gpus}, one for each CUDA device"
        rule = f"{limit}, with hardware.backend=nccl (gloo lets workers share)"
        workers = ranks - servers_on_gpus
        require(workers <= num_gpus or cuda.may_nccl_share_gpus(), "hardware.num_workers", rule, workers)
        if ranks > 1 and self._library == "nccl":
            notices += nccl_memory.note_shortage(nccl_memory.read_free_bytes())
        return notices

    @override
    def device_for_evaluations(self) -> str:
        return "cpu" if cuda.is_exclusive() else "cuda:0"

    @override
    def move_servers(self, servers: range, have_own_hosts: bool) -> Hardware:
        return _GpusWithServers(**{field.name: getattr(self, field.name) for field in fields(Gpus)}, servers=servers)

    def execute(self, program: Program, progress: Callable[[int], None]) -> Execution:
        """Run the program in processes; see `Hardware.execute`."""
        execution = run_in_processes(self._crew, program, progress)
        execution.facts = {**self._collect_facts(), "workers": "processes", **execution.facts}
        if max(Counter(self._placed).values()) > 1:  # some GPU has several ranks
            execution.tags.append("shared-devices")
        return execution

    @cached_property
    def _devices(self) -> list[cuda.CudaDevice]:
        return cuda.devices()

    def _count_devices(self) -> int:
        """Return the number of GPUs of the parallel run, even in its baseline's Slurm job, which has fewer."""
        world = find_world(os.environ)
        return max(len(self._devices), world.planned_gpus if world else 0)

    @property
    def _ranks_on_gpus(self) -> int:
        return self.workers_offered

    @property
    def _library(self) -> str:
        """The backend in use: gloo if a server shares a worker's GPU, since NCCL takes one rank for each GPU."""
        is_possible = self._ranks_on_gpus <= len(self._devices) or cuda.may_nccl_share_gpus()
        return self.backend if is_possible else "gloo"

    @property
    def _placed(self) -> list[int]:
        """The device of each worker."""
        return [rank % len(self._devices) for rank in range(self._ranks_on_gpus)]

    @property
    def _crew(self) -> Crew:
        workers = self.workers_offered
        anywhere = tuple(sorted(allowed_cpus()))
        return Crew(  # how to start the processes: none is pinned, and all count as being on NUMA node 0
            cpus=[anywhere] * workers,
            nodes=[0] * workers,
            beneath=[(0,)],
            virtual=False,
            numa_nodes=[0],
            memory_policy="first_touch",
            intra_op_threads=self.intra_op_threads,
            simd=None,
            timeout_s=self.timeout_s,
            devices=self._placed,
            backend=self._library,
            tf32=self.tf32,
            cudnn_benchmark=self.cudnn_benchmark,
        )

    def _collect_facts(self) -> dict[str, Any]:
        workers: dict[int, list[int]] = {}
        for rank, number in enumerate(self._placed):
            workers.setdefault(number, []).append(rank)
        devices = [{**asdict(self._devices[number]), "workers": ranks} for number, ranks in workers.items()]
        return {"devices": devices, "backend": self._library, **cuda.versions()}


@dataclass(frozen=True, kw_only=True)
class _GpusWithServers(Gpus):
    """The same machine, whose last ranks are servers on its CPUs."""

    servers: range

    @property
    @override
    def _ranks_on_gpus(self) -> int:
        return self.servers.start

    @property
    @override
    def _crew(self) -> Crew:
        return replace(super()._crew, on_cpus=tuple(self.servers))


def _describe_sharing(ranks: int, num_servers: int, count: int) -> str:
    devices = f"{count} CUDA device{'s' if count > 1 else ''}"
    return f"{crowd(ranks, num_servers)} share {devices}, so their speed is not that of separate devices"
