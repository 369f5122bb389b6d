"""Hardware that consists of the ranks that a launcher has started, on one host or several: time is the wall clock.

Each rank is a worker, or a server if it comes after the workers. Rank 0 checks, records and reports the run in its main
thread, and trains in another thread; the other ranks only train. Runs on fewer ranks, for comparison, take place
beforehand in processes on rank 0's host, as with hardware=cpu or gpus, while the other ranks wait.
"""

import os
import re
from collections.abc import Callable
from dataclasses import asdict, dataclass, field, fields, replace
from functools import cached_property
from typing import Any, ClassVar, Literal, override

from hardware.base import Execution, Hardware, PinPolicy
from hardware.real.control.stragglers import check_stragglers
from hardware.real.cores import cuda, nccl_memory
from hardware.real.gpus import Gpus
from hardware.real.machine import RealMachine
from hardware.real.workers.crew import Crew
from hardware.real.world.card import Card, addresses, every_cpu, seats, together
from hardware.real.world.world import SRUN, SUBMITIT, TORCHRUN, World, count_slurm_tasks, find_world
from harness.core.program.program import Program
from harness.environment.system import UNPINNED, may_pin
from harness.errors import UserError, require
from harness.rules import Count, Positive, optional
from twinclock_imports.openmp_binding import note_hidden_cores
lazy from hardware.real.world.leader import cards_of, lead  # only a run needs it

ON_CPUS = "set hardware.backend=gloo to train on CPUs"


@dataclass(frozen=True)
class Torchrun(Hardware):
    """The world that torchrun, or Slurm's srun, has started.

    Args:
        num_workers: the number of workers; None for all ranks that are not servers.
        backend: the library of the process group. gloo: ranks compute on CPUs. nccl: each rank computes on its own CUDA
            device, the one with its local rank, as with hardware=gpus.
        pinning: whether ranks of one host are bound to their own hardware threads, unless the launcher has done so.
        pin_policy: spread (ranks in turn over the sockets of their host), fill or siblings.
        intra_op_threads: torch's threads, and cores, per rank.
        timeout_s: the timeout of collectives, and of the wait for a missing rank.
        stragglers: factor of a rank's computing time, by rank: 4 is four times as slow.
        tf32, cudnn_benchmark: as for `Gpus`, with nccl.
    """

    kind: ClassVar[str] = "real"
    clock_kind: ClassVar[str] = "wall"
    evaluates_on_workers: ClassVar[bool] = True
    joins_world: ClassVar[bool] = True

    backend: Literal["gloo", "nccl"]
    pinning: bool
    pin_policy: PinPolicy
    intra_op_threads: Count
    timeout_s: Positive
    stragglers: dict[int, Positive] = field(default_factory=dict)
    tf32: bool | None = optional(None)
    cudnn_benchmark: bool = optional(False)

    @property
    def shares_memory(self) -> bool:
        """Whether all ranks are on GPUs of one host, whose memory they share."""
        return self.backend == "nccl" and self.count_hosts(self._world.size) == 1

    def count_hosts(self, num_ranks: int) -> int:
        """Return the number of a run's hosts, once all ranks have reported. A smaller run stays on rank 0's host."""
        if num_ranks < self._world.size:
            return 1
        return self._world.planned_hosts or len({card.machine for card in self._cards})

    @property
    def how_to_share_memory(self) -> str:
        """Advice for ranks on GPUs, which share memory only on one host."""
        return "start all ranks on one host" if self.backend == "nccl" else ""

    @property
    def runs_kernels(self) -> bool:
        """Whether ranks run native kernels, which need CPUs."""
        return self.backend == "gloo"

    @property
    def device_per_rank(self) -> bool:  # type: ignore[override]
        """Whether every rank has a GPU."""
        return self.backend == "nccl"

    @property
    def workers_offered(self) -> int:
        """The number of workers: `num_workers`, or all ranks."""
        return self.num_workers or self._world.size

    @property
    def ranks_on_this_host(self) -> int:
        """The launcher's number of ranks on this host, else the number of GPUs, else all ranks. It does not block."""
        if _is_planned():
            return self._world.size // self._world.planned_hosts
        # Slurm's values look like "8(x4),2"
        names = ("LOCAL_WORLD_SIZE", "SLURM_STEP_TASKS_PER_NODE", "SLURM_TASKS_PER_NODE")
        number = re.match(r"\d+", next(filter(None, map(os.environ.get, names)), ""))  # of the first that is set
        if number:
            return int(number[0])
        return max(1, len(cuda.devices())) if self.backend == "nccl" else self.workers_offered

    def sequential(self) -> Hardware:
        """Return hardware with one worker process on rank 0's host."""
        return self._make_local_hardware(1, 1)

    def check_there(self) -> None:
        """Refuse to run without a launcher."""
        _ = self._world  # raises an error without a launcher

    def check_size(self) -> None:
        """Refuse a world size that differs from the number of ranks that the run needs."""
        world = self._world
        needed = self.workers_offered
        if needed != world.size:
            verb = "would start" if world.planned_hosts else "has started"
            raise UserError(
                f"hardware=torchrun: {world.launcher} {verb} {_format_ranks(world.size)}, and this run has "
                f"{needed}, servers included: start it by {_suggest_command(world.launcher, needed)}"
            )

    def in_its_words(self, refusal: str) -> str:
        """Replace hardware.num_workers in a refusal by the launcher's option, since the launcher starts the workers.

        That number is also the number of ranks, since algorithms that require a number of workers have no servers.
        """
        number = re.search(r"set hardware\.num_workers=(\d+)", refusal)
        if number is None:
            return refusal
        world = self._world
        start = f"start {_format_ranks(int(number[1]))} by {_suggest_command(world.launcher, int(number[1]))}"
        return f"{world.launcher} has started {_format_ranks(world.size)}: {refusal.replace(number[0], start)}"

    def check(self, num_servers: int = 0) -> list[str]:
        """Refuse devices that do not exist; return notices about shared cores and a small /dev/shm."""
        check_stragglers(self.stragglers, self.workers_offered)
        if _is_planned():  # only the run's own job sees its ranks
            return []
        if self.backend == "nccl":
            rule = "must be {} with hardware.backend=nccl, since only CPUs can be slowed"
            require(not self.stragglers, "hardware.stragglers", rule, self.stragglers)
            self._check_devices()
        for card in self._cards if self._pins else ():
            card.cores.check_policy(self.pin_policy)
        unpinned = UNPINNED if self.pinning and not may_pin() else ""
        sets_gpu_option = self.backend == "gloo" and (self.tf32 is not None or self.cudnn_benchmark)
        notices = [notice for notice in (self._describe_oversubscription(), unpinned) if notice]
        if sets_gpu_option:
            fix = "set hardware.backend=nccl"
            notices.append(f"hardware.tf32 and hardware.cudnn_benchmark have no effect on CPUs: {fix}")
        return notices + self._note_shared_memory() + note_hidden_cores()

    @override
    def move_servers(self, servers: range, have_own_hosts: bool) -> Hardware:
        settings = {setting.name: getattr(self, setting.name) for setting in fields(Torchrun)}
        return _WorldWithServers(**settings, servers=servers, have_own_hosts=have_own_hosts)

    def execute(self, program: Program, progress: Callable[[int], None]) -> Execution:
        """Run on all ranks, or in processes on rank 0's host if fewer ranks are needed; see `Hardware.execute`."""
        if self.workers_offered < self._world.size:
            return self._make_local_hardware(self.workers_offered, self.intra_op_threads).execute(program, progress)
        execution = lead(self._world, self._crew, self._cards, program, progress)
        execution.facts = {**self._collect_facts(), "workers": "ranks", **execution.facts}
        if self._describe_oversubscription():
            execution.tags.append("oversubscribed")
        return execution

    def _make_local_hardware(self, num_workers: int, intra_op_threads: int) -> Hardware:
        if self.backend == "nccl":
            gpus = Gpus(num_workers, "nccl", intra_op_threads, self.timeout_s)
            return replace(gpus, tf32=self.tf32, cudnn_benchmark=self.cudnn_benchmark)
        return RealMachine(
            num_workers=num_workers,
            num_nodes=None,
            strict=False,
            pinning=self.pinning,
            pin_policy=self.pin_policy,
            memory_policy="first_touch",
            intra_op_threads=intra_op_threads,
            simd=None,
            timeout_s=self.timeout_s,
            stragglers=self.stragglers,
        )

    @cached_property
    def _world(self) -> World:
        """The world; raises UserError if no launcher has started this process."""
        world = find_world(os.environ)
        if world is None:
            num_tasks = count_slurm_tasks(os.environ)
            fix = f"start it by {_suggest_command(TORCHRUN, 2)}"
            if num_tasks:
                fix = f"put `srun -n {num_tasks}` before the command"
            raise UserError(f"hardware=torchrun joins the ranks that a launcher has started, and none has: {fix}")
        return world

    @cached_property
    def _cards(self) -> list[Card]:
        """The host, cores and device that each rank has reported."""
        assert not self._world.planned_hosts
        return cards_of(self._world, self.timeout_s)

    @property
    def _cards_on_gpus(self) -> list[Card]:
        """The cards of the ranks that need a GPU with NCCL."""
        return self._cards

    @property
    def _pins(self) -> bool:
        """Whether ranks are pinned to hardware threads. Ranks on GPUs are never pinned."""
        return self.pinning and self.backend == "gloo" and may_pin()

    @property
    def _crew(self) -> Crew:
        cards = self._cards
        devices = [card.device for card in cards if card.device is not None]
        pinned = seats(cards, self.intra_op_threads, self.pin_policy)
        return Crew(
            cpus=pinned if self._pins else [every_cpu(card) for card in cards],
            nodes=[0] * len(cards),
            beneath=[(0,)],
            virtual=False,
            numa_nodes=[0],
            memory_policy="first_touch",
            intra_op_threads=self.intra_op_threads,
            simd=None,
            timeout_s=self.timeout_s,
            stragglers=self.stragglers,
            devices=devices if self.backend == "nccl" else None,
            backend=self.backend,
            addresses=addresses(cards),
            tf32=self.tf32,
            cudnn_benchmark=self.cudnn_benchmark,
        )

    def _check_devices(self) -> None:
        """Refuse NCCL if torch lacks it, or if a rank has no GPU of its own."""
        for rank, card in enumerate(self._cards_on_gpus):
            if card.device is None:
                where = f"rank {rank} on host {card.host}"
                raise UserError(
                    f"hardware.backend=nccl: {where} has no CUDA device of its own: start one rank per device, or "
                    f"{ON_CPUS}"
                )
        if not cuda.has_nccl():
            raise UserError(f"hardware.backend=nccl: this torch was built without NCCL: {ON_CPUS}")
        ranks_by_device = together(str(card.device_id) for card in self._cards_on_gpus)
        shared = [ranks for ranks in ranks_by_device if len(ranks) > 1]
        if shared:
            ranks = " and ".join(map(str, shared[0][:2]))
            raise UserError(
                f"hardware.backend=nccl: ranks {ranks} share one CUDA device: start one rank per device, or {ON_CPUS}"
            )

    def _note_shared_memory(self) -> list[str]:
        """Return a notice about the first host with several GPUs whose /dev/shm may be too small for NCCL."""
        cards = self._cards_on_gpus if self.backend == "nccl" else []
        for ranks in together(card.machine for card in cards):
            card = cards[ranks[0]]
            notices = nccl_memory.note_shortage(card.shared_bytes, f"on host {card.host}")
            if notices and len(ranks) > 1:
                return notices
        return []

    def _describe_oversubscription(self) -> str:
        """Return a notice about the first host whose ranks need more cores than it has, or "" if there is none."""
        if self.backend == "nccl":
            return ""
        for ranks in together(card.machine for card in self._cards):
            reported = [core for rank in ranks for core in self._cards[rank].cores.cores]
            cores = {core.siblings or core.cpus for core in reported}  # each physical core counts once
            if len(ranks) * self.intra_op_threads > len(cores):
                host = self._cards[ranks[0]].host
                shared = "1 core" if len(cores) == 1 else f"{len(cores)} cores"
                return f"hardware=torchrun: {_format_ranks(len(ranks))} share {shared} on host {host}"
        return ""

    def _collect_facts(self) -> dict[str, Any]:
        cards = self._cards
        crew = self._crew
        world = self._world
        ranks_by_host = together(card.machine for card in cards)
        hosts = [{"name": cards[ranks[0]].host, "ranks": ranks} for ranks in ranks_by_host]
        facts: dict[str, Any] = {
            "launcher": world.launcher,
            "backend": self.backend,
            "hosts": hosts,
            "addresses": crew.addresses,
            "pinning": [list(cpus) for cpus in crew.cpus] if self._pins else None,
        }
        if self.backend == "nccl":
            facts |= cuda.versions()
            devices = ((rank, card.device_facts) for rank, card in enumerate(self._cards_on_gpus))
            facts["devices"] = [{**asdict(device), "workers": [rank]} for rank, device in devices if device is not None]
        return facts


@dataclass(frozen=True, kw_only=True)
class _WorldWithServers(Torchrun):
    """The same world, whose servers compute on the CPUs of the hosts on which the launcher has started them."""

    servers: range
    have_own_hosts: bool

    @override
    def check(self, num_servers: int = 0) -> list[str]:
        notices = super().check(num_servers)
        if _is_planned():
            return notices
        worker_hosts = {card.machine for card in self._cards[: self.servers.start]}
        shared_hosts = worker_hosts & {self._cards[rank].machine for rank in self.servers}
        num_expected = 0 if self.have_own_hosts else min(len(worker_hosts), len(self.servers))
        if len(shared_hosts) != num_expected:
            notices.append(
                f"algorithm.servers_on: {self._world.launcher} has put servers on {len(shared_hosts)} of the "
                f"workers' hosts, and a simulated run puts them on {num_expected}: start the last "
                f"{_format_ranks(len(self.servers))} where the servers belong"
            )
        return notices

    @override
    def _make_local_hardware(self, num_workers: int, intra_op_threads: int) -> Hardware:
        local = super()._make_local_hardware(num_workers, intra_op_threads)
        return local.move_servers(self.servers, self.have_own_hosts) if num_workers == self.workers_offered else local

    @property
    @override
    def _cards_on_gpus(self) -> list[Card]:
        return self._cards[: self.servers.start]

    @property
    @override
    def _crew(self) -> Crew:
        return replace(super()._crew, on_cpus=tuple(self.servers) if self.backend == "nccl" else ())


def _is_planned() -> bool:
    """Return whether this process only builds and checks a run that another job will train."""
    world = find_world(os.environ)
    return world is not None and world.planned_hosts > 0


def _format_ranks(number: int) -> str:
    return f"{number} rank" + ("s" if number != 1 else "")


def _suggest_command(launcher: str, ranks: int) -> str:
    if launcher == SUBMITIT:
        return f"a sweep in which hydra.launcher.nodes times hydra.launcher.tasks_per_node is {ranks}"
    start = f"srun -n {ranks}" if launcher == SRUN else f"torchrun --nproc-per-node {ranks} --no-python"
    return f"`{start} twinclock run ... hardware=torchrun`"
