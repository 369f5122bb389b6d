"""The options of one run of a script."""

import os
import sys
from dataclasses import dataclass
from importlib.machinery import PathFinder
from importlib.util import find_spec
from pathlib import Path
from typing import Literal


@dataclass(frozen=True)
class Agent:
    """The settings of torchrun's agent, which starts the ranks of a node and restarts them after a failure.

    Args:
        max_restarts: how often an agent restarts its ranks after a failure.
        monitor_interval_s: the time between two checks of the ranks.
        shutdown_timeout_s: the time between SIGTERM and SIGKILL for the other ranks after a failure.
        is_elastic: whether agents restart their ranks when another agent waits to join. With the rendezvous backend
            `static` they do not: they restart only when their own ranks fail, which counts against `max_restarts`.
        role, run_id, master_addr, master_port: values for the environment of the ranks.
        virtual_local_rank: whether each rank sees only its own GPU, as `cuda:0`.
        flags: the flags for a real torchrun, without those that name the script, count ranks or direct output.
        ignored: the flags for log files that the user gave, which have no effect.
    """

    max_restarts: int = 0
    monitor_interval_s: float = 0.1
    shutdown_timeout_s: float = 30.0
    is_elastic: bool = False
    role: str = "default"
    run_id: str = "simulated"
    master_addr: str = "127.0.0.1"
    master_port: int = 29500
    virtual_local_rank: bool = False
    flags: tuple[str, ...] = ()
    ignored: tuple[str, ...] = ()


@dataclass(frozen=True)
class LaunchOptions:
    """The options of one run.

    Args:
        hardware: name of a file in conf/hardware, or in the folder `hardware` of `config_dir`.
        config_dir: a folder of the user's, or None.
        overrides: settings of the hardware and of tracking, such as "hardware.network.latency_s=1e-3".
        num_workers: number of ranks; None for that of the file.
        log_rank: the ranks whose output is shown, such as "0" or "0,3", or "all".
        timeline: a file for an extra copy of the timeline; None for no copy, empty for no timeline at all.
        seed: seed of the jitter, and of random numbers that the script does not seed.
        script: path of the script, or the name of a module.
        arguments: arguments of the script.
        is_module: whether `script` is run as by `python -m`.
        num_nodes: torchrun's `--nnodes`; None if it was not given.
        ranks_per_node: torchrun's `--nproc-per-node`: a number, or "auto" for all that a node has; None if it was not
            given.
        steps: the number of optimizer steps after which the script is stopped; None to let it end by itself.
        fake: whether large tensors are fake tensors.
        scaling: "weak" if the work of a step grows with the number of ranks, "strong" if ranks divide it.
        rank_flag: an argument that passes the local rank to the script, as other launchers do; "" for none.
    """

    hardware: str
    config_dir: Path | None
    overrides: list[str]
    num_workers: int | None
    log_rank: str
    timeline: str | None
    seed: int
    script: Path
    arguments: list[str]
    is_module: bool = False
    num_nodes: int | None = None
    ranks_per_node: int | Literal["auto"] | None = None
    steps: int | None = None
    fake: bool = False
    scaling: Literal["weak", "strong"] = "weak"
    agent: Agent = Agent()
    rank_flag: str = ""

    def arguments_of_rank(self) -> list[str]:
        """Return the script's arguments in the rank that this process's environment describes."""
        return [f"{self.rank_flag}={os.environ['LOCAL_RANK']}", *self.arguments] if self.rank_flag else self.arguments

    def shown(self, num_ranks: int) -> list[int]:
        """Return the ranks whose output is shown."""
        return list(range(num_ranks)) if self.log_rank == "all" else list(map(int, self.log_rank.split(",")))

    def source(self) -> Path | None:
        """Return the file that runs as `__main__`, without importing anything; None if there is none."""
        if not self.is_module:
            return self.script if self.script.is_file() else None
        name = str(self.script)
        folders = [os.getcwd(), *sys.path]
        for part in (*name.split("."), "__main__"):  # descend through the packages; a package runs its `__main__.py`
            spec = PathFinder.find_spec(part, folders)
            if spec is None and part == name.partition(".")[0] and part.isidentifier():
                spec = find_spec(part)  # an editable install has a finder of its own
            if spec is None:
                return None
            if spec.submodule_search_locations is None:  # a plain module, and not a package
                is_last = part in (name.rpartition(".")[2], "__main__")
                origin = spec.origin if spec.has_location else None
                return Path(origin) if is_last and origin else None
            folders = list(spec.submodule_search_locations)
        return None
