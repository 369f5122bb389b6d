"""Run a script once as all ranks of a simulated machine; `restarts.py` repeats that after a failure."""

import os
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import numpy as np
import torch

from hardware.launcher.common.attempt import Attempt
from hardware.launcher.common.memory_guard import PREDICT, MemoryGuard
from hardware.launcher.common.options import Options
from hardware.launcher.simulated.cuda import opening
from hardware.launcher.simulated.environment import environments
from hardware.launcher.simulated.patches import patched
from hardware.launcher.simulated.rank import Life
from hardware.launcher.simulated.ranks.processes import RankProcess, forked
from hardware.launcher.simulated.ranks.proxy import Proxy
from hardware.launcher.simulated.results import attempt_of
from hardware.real.workers.worker_process import import_optimizers
from hardware.simulated.costs.compute import Fixed, Measured
from hardware.simulated.engine.activity import Died
from hardware.simulated.engine.engine import Engine
from hardware.simulated.engine.own_process import old_objects_at_rest
from hardware.simulated.machine import Simulated, Simulation
from hardware.simulated.torch_backend import torch_world
from harness.environment import torch_private
from harness.errors import UserError, WorkerFailed

PATIENCE_S = 60.0  # host seconds without an event after which the rank that keeps the others waiting is named


def check(hardware: Simulated, options: Options) -> list[str]:
    """Refuse hardware on which a script cannot be simulated, and return notes about the rest.

    Raises:
        UserError: naming the setting and what would work.
    """
    if isinstance(hardware.compute, Fixed):
        raise UserError(
            "hardware/compute=fixed is a cost per sample, and the launcher does not know the samples of a script: "
            "choose a cost per operator, such as cascade_lake_core or measured"
        )
    if hardware.compute_from_rank:
        raise UserError("hardware.compute_from_rank must be empty: the launcher gives all ranks one kind of GPU")
    if options.fake and isinstance(hardware.compute, Measured):
        raise UserError(
            "--fake computes nothing that hardware/compute=measured could time: choose another, such as h100"
        )
    torch_private.require("the launcher")
    if options.fake:
        torch_private.require("a script with --fake")
    notes, nodes = hardware.check(), _nodes(hardware, options)
    if hardware.memory is None and not np.array_equal(nodes, hardware.network.hosts(len(nodes))):
        notes.append(
            f"the script finds {options.ranks_per_node} ranks a node, but {options.hardware} has its own number a "
            "host, which decides what crosses the network: sim_dgx and sim_edges follow --nproc-per-node"
        )
    return notes


def attempt(
    hardware: Simulated, options: Options, identity: Mapping[str, Any], restarts: Sequence[int], start_s: float
) -> tuple[Attempt, int | None]:
    """Run a script that `check` has accepted in virtual time, until all ranks have ended or one has failed.

    Args:
        identity: describes the run to readers of the script's own W&B runs.
        restarts: the restarts that each agent has counted.
        start_s: the time of the run at which this attempt starts.

    Returns:
        the attempt, and the node of the rank that has failed; None if no single rank has.
    """
    began_s, nodes = time.perf_counter(), _nodes(hardware, options)
    simulation = hardware.simulation(options.seed)
    _settle_autograd()
    import_optimizers()  # once for all ranks
    with suppress(AttributeError):  # only for speed: in a rank, init_process_group would copy these caches' memory
        torch._dynamo.trace_rules.clear_lru_cache()
    added, shown = environments(nodes, options.agent, restarts), options.shown(len(nodes))
    with _one_thread(), old_objects_at_rest(), _ranks(simulation, options, added, identity, start_s) as ranks:
        proxies = [Proxy(simulation, *each) for each in zip(simulation.places, ranks, strict=True)]
        lives = [proxy.live for proxy in proxies]
        if options.agent.max_restarts:
            lives = [partial(_noticing_death, *each, hardware) for each in zip(proxies, ranks, strict=True)]
        look = Watch(simulation.machine.engine, ranks, shown).look
        simulation.run_lives(lives, look, stop=partial(_stop, ranks, options.agent.shutdown_timeout_s))
    found = attempt_of(simulation, proxies, time.perf_counter() - began_s)
    found.start_s = start_s
    failed = next((rank for rank in ranks if rank.failure is not None and rank.failure is found.failure), None)
    if failed is None:
        return found, None
    found.end_s = max(failed.failed_at_s, simulation.places[failed.rank].finish_s)
    return found, int(added[failed.rank]["GROUP_RANK"])


def _nodes(hardware: Simulated, options: Options) -> np.ndarray:
    """Return the node of each rank, as its environment describes it."""
    ranks = np.arange(hardware.workers_offered)
    if isinstance(options.ranks_per_node, int):
        return ranks // options.ranks_per_node
    return hardware.network.hosts(len(ranks)) if hardware.memory is None else 0 * ranks


def _noticing_death(proxy: Proxy, rank: RankProcess, hardware: Simulated) -> None:
    """Serve a rank whose death is a failure, which its agent notices whether or not other ranks do."""
    try:
        proxy.live()
    except Died:
        rank.failure = WorkerFailed(f"rank {rank.rank} died {hardware.deaths[rank.rank]:.6g} s after its start")
        raise rank.failure from None


def _settle_autograd() -> None:
    """Run a backward pass before torch sees devices, since the first one starts a thread for each device.

    Such threads would have nothing to do, and crash in a forked rank. A CUDA build counts devices even without GPUs,
    once DTensor has used fake tensors.
    """
    torch.ones(1, requires_grad=True).sum().backward()


@contextmanager
def _ranks(
    simulation: Simulation, options: Options, added: list[dict[str, str]], identity: Mapping[str, Any], start_s: float
) -> Iterator[list[RankProcess]]:
    """Start the ranks for this block, in processes that have torch imported and its calls replaced."""
    machine, source = simulation.machine, options.source()
    assert source is not None
    names_gpus = opening.has_gpus(machine.compute) and opening.names_gpus(source, options.arguments)
    if names_gpus or (options.fake and opening.has_gpus(machine.compute)):
        opening.prepare()
    shown, terminal = options.shown(machine.num_ranks), os.dup(1)
    try:
        life = Life(
            simulation, options, added, identity, shown[0], terminal, time.time() + start_s, start_s, names_gpus
        )
        with forked(machine.num_ranks, set(shown), life, _adapted(simulation, options)) as ranks:
            yield ranks
    finally:
        os.close(terminal)


@contextmanager
def _adapted(simulation: Simulation, options: Options) -> Iterator[None]:
    """Replace the calls of torch and other packages in this block, for the ranks that are forked in it."""
    compiles = isinstance(simulation.machine.compute, Measured)
    with torch_world.isolated(options.seed), patched(simulation.machine.num_ranks, compiles):
        yield


@contextmanager
def _one_thread() -> Iterator[None]:
    """Let torch compute in one thread in this block: others would not survive a fork, and take cores from ranks."""
    before = torch.get_num_threads()
    torch.set_num_threads(1)
    try:
        yield
    finally:
        torch.set_num_threads(before)


def _stop(ranks: Sequence[RankProcess], timeout_s: float) -> None:
    """End all ranks. If one has failed, they get SIGTERM first, and some host seconds to handle it."""
    if any(isinstance(rank.failure, WorkerFailed) for rank in ranks):
        give_up_s = time.monotonic() + timeout_s
        for rank in ranks:
            rank.terminate()
        while time.monotonic() < give_up_s and not all(rank.has_ended() for rank in ranks):
            time.sleep(0.002)
    for rank in ranks:
        rank.kill()


class Watch:
    """Shows the output of ranks, notices failures and a lack of memory, and names a rank that keeps others waiting."""

    def __init__(self, engine: Engine, ranks: Sequence[RankProcess], shown: Sequence[int]) -> None:
        self._engine, self._ranks, self._shown = engine, ranks, shown
        self._memory = MemoryGuard(PREDICT)
        self._events, self._since_s, self._told = -1, 0.0, False

    def look(self) -> None:
        """Check all ranks once; the main thread calls this every `LOOK_S` of engine.py."""
        self._memory.look()
        for rank in self._ranks:
            rank.watch()
        if len(self._shown) > 1:  # lines are in the order of virtual time
            self._ranks[self._engine.current.rank].show_output(listening=True)
        else:
            self._ranks[self._shown[0]].show_output()
        if self._engine.events != self._events:
            self._events, self._since_s, self._told = self._engine.events, time.perf_counter(), False
        elif not self._told and time.perf_counter() > self._since_s + PATIENCE_S:
            self._told = True
            print(
                f"note: {self._engine.whereabouts()}, has kept all others waiting for {PATIENCE_S:.0f} s of the host's "
                "time: it computes, or waits outside torch.distributed for another rank",
                file=sys.stderr,
            )
