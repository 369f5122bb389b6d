"""Finds the world that a launcher has started: one process for each rank, on one or several hosts.

torchrun describes it by RANK, WORLD_SIZE, LOCAL_RANK, MASTER_ADDR and MASTER_PORT (other programs may set these, too);
srun by SLURM_PROCID, SLURM_NTASKS, SLURM_LOCALID and SLURM_NODELIST, whose first host is that of rank 0. A sweep states
the world of its job with `assume_world`. This module imports nothing heavy, as the command line uses it first.

On one host the ranks listen on loopback. On several, gloo listens on the address from which a host reaches MASTER_ADDR,
or on the first interface of GLOO_SOCKET_IFNAME. Under srun, rank 0's store then listens on all interfaces, at
MASTER_PORT or at a port that depends on the job and its step.
"""

import json
import os
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import Path

TORCHRUN = "torchrun"
SRUN = "srun"
SUBMITIT = "submitit"
VARIABLE = "TWINCLOCK_WORLD"  # the environment variable in which `assume_world` keeps a world, as JSON
LOOPBACK = "127.0.0.1"
FIRST_PORT, PORTS = 20_000, 10_000  # below the kernel's range of ephemeral ports


@dataclass(frozen=True)
class World:
    """One rank's view of its world.

    Args:
        rank: 0 .. size - 1; rank 0 checks, records and reports, the others only work.
        size: the number of ranks.
        local_rank: its number on its host.
        address, port: the address of the store that all ranks can reach.
        hosts_store: whether rank 0 has to open the store, which is unnecessary if torchrun's agent has opened it.
        attempt: how often torchrun has started this world before.
        is_one_host: whether the launcher says that all ranks share a host.
        is_in_agent: whether the store is torchrun's own.
        planned_hosts: 0 for a real world. Otherwise this only describes a future job on this many hosts (`plan_world`).
        planned_gpus: the number of GPUs that this future job has with hardware=gpus; 0 if unknown.
    """

    launcher: str
    rank: int
    size: int
    local_rank: int
    address: str
    port: int
    hosts_store: bool
    attempt: int = 0
    is_one_host: bool = False
    is_in_agent: bool = False
    planned_hosts: int = 0
    planned_gpus: int = 0


def plan_world(size: int, num_hosts: int) -> World:
    """Return the world that submitit starts for another job."""
    return World(SUBMITIT, 0, size, local_rank=0, address=LOOPBACK, port=0, hosts_store=False, planned_hosts=num_hosts)


@contextmanager
def assume_world(world: World | None) -> Iterator[None]:
    """Let `find_world` return a world within this block. With None, the launcher's variables still count."""
    if world is None:
        yield
        return
    os.environ[VARIABLE] = json.dumps(asdict(world))
    try:
        yield
    finally:
        del os.environ[VARIABLE]


def find_world(environment: Mapping[str, str]) -> World | None:
    """Return the world in which this process was started, or None."""
    if VARIABLE in environment:
        return World(**json.loads(environment[VARIABLE]))
    if all(name in environment for name in ("RANK", "WORLD_SIZE", "MASTER_ADDR", "MASTER_PORT")):
        return _read_torchrun_world(environment)
    if "SLURM_PROCID" not in environment:
        return None
    # Slurm gives a batch script the variables of task 0. But without srun no other task runs, so there is no world.
    is_batch_script = "SLURM_JOB_NODELIST" in environment and "SLURM_STEP_NUM_TASKS" not in environment
    return None if is_batch_script and count_slurm_tasks(environment) > 1 else _read_srun_world(environment)


def count_slurm_tasks(environment: Mapping[str, str]) -> int:
    """Return the tasks of the enclosing job of Slurm, which has one on each node by default; 0 outside a job."""
    return int(environment.get("SLURM_NTASKS") or environment.get("SLURM_JOB_NUM_NODES") or 0)


def joined_world(environment: Mapping[str, str], arguments: Sequence[str]) -> World | None:
    """Return the world if this process should join it as a rank.

    A process of torchrun always joins. A Slurm task joins only with hardware=torchrun, since it may also be a separate
    run. `arguments` is the command line.
    """
    world = find_world(environment)
    if world is None or world.launcher == TORCHRUN:
        return world
    choices = [argument.removeprefix("hardware=") for argument in arguments if argument.startswith("hardware=")]
    return world if any("torchrun" in choice for choice in choices) else None


def explain_end(environment: Mapping[str, str], reason: str) -> None:
    """Write the reason for this process's failure to the error file that torchrun prints at the end."""
    if path := environment.get("TORCHELASTIC_ERROR_FILE"):
        report = {"message": {"message": reason, "extraInfo": {"timestamp": str(int(time.time()))}}}
        with suppress(OSError):  # the reason is also on stderr
            Path(path).write_text(json.dumps(report), encoding="utf-8")


def _read_torchrun_world(environment: Mapping[str, str]) -> World:
    rank = int(environment["RANK"])
    is_in_agent = environment.get("TORCHELASTIC_USE_AGENT_STORE") == "True"
    local_size = environment.get("LOCAL_WORLD_SIZE")
    return World(
        launcher=TORCHRUN,
        rank=rank,
        size=int(environment["WORLD_SIZE"]),
        local_rank=int(environment.get("LOCAL_RANK", rank)),
        address=environment["MASTER_ADDR"],
        port=int(environment["MASTER_PORT"]),
        hosts_store=rank == 0 and not is_in_agent,
        attempt=int(environment.get("TORCHELASTIC_RESTART_COUNT", 0)),
        is_one_host=(local_size == environment["WORLD_SIZE"]) if local_size else _is_local(environment),
        is_in_agent=is_in_agent,
    )


def _read_srun_world(environment: Mapping[str, str]) -> World:
    def read_variable(name: str, default: str = "") -> str:
        """Return a variable of the Slurm step, or else of the job; a step may be smaller than its job."""
        return environment.get(f"SLURM_STEP_{name}") or environment.get(f"SLURM_{name}") or default

    rank = int(environment["SLURM_PROCID"])
    job = int(environment.get("SLURM_JOB_ID", 0))
    nodes = read_variable("NODELIST", "localhost")
    step_number = 100 * job + int(environment.get("SLURM_STEP_ID", 0))  # gives jobs and steps different ports
    has_one_node = not re.search(r",|\[\w+-", nodes)  # Slurm writes several nodes as "one,two" or "gpu[1-2]"
    is_named = nodes != "localhost"  # if Slurm names no node, only MASTER_ADDR can tell whether there are other hosts
    return World(
        launcher=SRUN,
        rank=rank,
        size=int(environment.get("SLURM_STEP_NUM_TASKS") or environment.get("SLURM_NTASKS") or 1),
        local_rank=int(environment.get("SLURM_LOCALID", 0)),
        address=environment.get("MASTER_ADDR") or first_host(nodes),
        port=int(environment.get("MASTER_PORT") or FIRST_PORT + step_number % PORTS),
        hosts_store=rank == 0,
        is_one_host=has_one_node and (is_named or _is_local(environment)),
    )


def _is_local(environment: Mapping[str, str]) -> bool:
    return environment.get("MASTER_ADDR", LOOPBACK) in (LOOPBACK, "localhost", "::1")


def first_host(nodes: str) -> str:
    """Return the first host of a list in Slurm's notation.

    >>> first_host("gpu[003-005,9],login"), first_host("one,two"), first_host("a[1-2]-ib[0-1]")
    ('gpu003', 'one', 'a1-ib0')
    """
    first = re.match(r"(?:[^,\[]|\[[^\]]*\])*", nodes)  # all before the first comma outside brackets
    assert first is not None
    return re.sub(r"\[(\w+)[^\]]*\]", r"\1", first[0])  # each bracket becomes its first number
