"""Run the script in the process of a rank, which looks as if torchrun had started it."""
# mypy: disable-error-code="attr-defined"

import atexit
import gc
import io
import logging
import mmap
import multiprocessing.process
import multiprocessing.util
import os
import resource
import threading
import weakref
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any, NoReturn

import torch

from hardware.launcher.common import wandb_calls
from hardware.launcher.common.options import LaunchOptions
from hardware.launcher.common.output import open_standard_streams
from hardware.launcher.common.role import START
from hardware.launcher.common.script import Script, note_of, seed_rank
from hardware.launcher.common.steps import StepCounter
from hardware.launcher.simulated import debugger, dtensor_speed, patches
from hardware.launcher.simulated.cuda import torch_fakes
from hardware.launcher.simulated.cuda.advice import advice
from hardware.launcher.simulated.cuda.driver import VISIBLE
from hardware.launcher.simulated.fake import block_masks
from hardware.launcher.simulated.fake.mode import SkipsLargeOperators
from hardware.launcher.simulated.fake.reads import Reads
from hardware.launcher.simulated.gpu_opening import has_gpus
from hardware.launcher.simulated.ranks.arena import Arena, leave_note
from hardware.launcher.simulated.ranks.channel import RankFabric
from hardware.launcher.simulated.ranks.device import RankAccelerator, RankHost
from hardware.launcher.simulated.ranks.engine import RankEngine
from hardware.launcher.simulated.ranks.store import RankStore
from hardware.launcher.simulated.ranks.wire import Wire
from hardware.launcher.simulated.script_costs import ScriptCosts
from hardware.launcher.simulated.spawns.child import Child, allow_gpus
from hardware.launcher.simulated.spawns.parent import Parent, guard_other_processes
from hardware.launcher.simulated.spawns.server import SpawnServer
from hardware.launcher.simulated.timing.default_start import fork_by_default, fork_in_child
from hardware.launcher.simulated.virtual_time import RankClock
from hardware.simulated.costs.gpu_meter import end_kernel
from hardware.simulated.devices.shared_core import SharedCore
from hardware.simulated.engine.activity import Died
from hardware.simulated.machine import Simulation
from hardware.simulated.torch_backend import torch_world
from harness.environment.devices import hide_devices
from harness.environment.patching import patch

_FILES = io.TextIOWrapper.__mro__[1], io.BufferedWriter.__mro__[1]  # C base classes; io.TextIOBase is 100 times slower


@dataclass(frozen=True)
class Life:
    """Runs the script in the process of each rank.

    Args:
        simulation: the launcher's simulation, of which a rank's process has a copy.
        options: the script that each rank runs, and how.
        environments: what is added to the environment of each rank.
        identity: describes the run to readers of the script's own W&B runs.
        debugged: the rank in which pdb stops.
        terminal: the launcher's standard output.
        began_s: what `time.time` says at virtual time 0.
        start_s: the time of the run at which this attempt starts.
        names_gpus: whether the text of the script names GPUs.
        server: simulates the ranks that the script starts itself; None within such ranks.
        spawn, children: the number of a spawn, and the processes that its ranks run in place of the script.
    """

    simulation: Simulation
    options: LaunchOptions
    environments: list[dict[str, str]]
    identity: Mapping[str, Any]
    debugged: int
    terminal: int
    began_s: float
    start_s: float
    names_gpus: bool
    server: SpawnServer | None = None
    spawn: int = 0
    children: Sequence[Child] = ()

    def __call__(self, rank: int, wire: Wire, memory: mmap.mmap) -> NoReturn:
        """Run the script as a rank, and end the process. `wire` and the shared `memory` connect it to the launcher."""
        machine = self.simulation.machine
        engine = RankEngine(rank, machine.engine.named(rank), machine.engine.deaths.get(rank, inf), wire)
        parent = None if self.server is None else self._wait_for_admission(engine, self.server)
        clock = RankClock(engine, self.began_s)
        if parent is not None:
            clock = RankClock(engine, self.began_s, parent.before_sleep)
        device = self._make_device(rank, engine)
        library = machine.fabric.protocol.library
        fabric = RankFabric(engine, Arena(memory, self.options.fake), library)
        torch_world.belong_to(torch_world.RankWorld(fabric, device))
        patches.become(rank, clock, RankStore(engine), machine.num_ranks, parent)
        _forget_the_launcher()
        fork_by_default()
        if has_gpus(machine.compute):
            allow_gpus()
        _set_up_process(self.environments[rank], has_gpus(self.simulation.machine.compute))
        seed_rank(self.options.seed, rank, self.spawn)
        debugger.prepare(engine, self.terminal if rank == self.debugged else None)
        costs = ScriptCosts(device, machine.compute, self.names_gpus)
        reads = Reads()  # records where the script reads values of fake tensors
        try:
            with self._enable_fake_tensors(reads):
                self._run_with_costs(engine, device, costs, reads, parent)
        except Died:
            engine.current.dies_s = inf  # the launcher knows that the rank has died
        except BaseException as error:
            leave_note(memory, (note_of(error, rank), engine.current.local_s))
        threading._shutdown()  # these three calls do what Python does at its end, which `os._exit` skips
        atexit._run_exitfuncs()
        _close_files()
        engine.tell("told", _collect_results(costs) | {"reads": reads.found})
        engine.ask("finish")
        os._exit(0)

    def _wait_for_admission(self, engine: RankEngine, server: SpawnServer) -> Parent:
        """Wait until this rank may run the script, and end the process if it never may. Rank 0 never waits."""
        is_admitted, all_run = engine.ask("admission", START) if engine.current.rank else (True, False)
        if not is_admitted:
            os._exit(0)
        has_deaths = bool(self.simulation.machine.engine.deaths)
        return Parent(engine, server, self.options, self.environments, not all_run, self.began_s, has_deaths)

    def _make_device(self, rank: int, engine: RankEngine) -> RankHost:
        machine = self.simulation.machine
        pace = self.simulation.paces[rank]
        if machine.compute.streams:
            return RankAccelerator(engine, pace, machine.compute.launch_s)
        return RankHost(engine, pace, SharedCore.of(machine.fabric.protocol, machine.num_ranks))

    def _enable_fake_tensors(self, reads: Reads) -> AbstractContextManager[object]:
        """Return a context in which large tensors are fake tensors, if `--fake` is set."""
        torch_fakes.watch()
        if not self.options.fake:
            return nullcontext()
        if has_gpus(self.simulation.machine.compute):
            torch_fakes.reserve_nothing()
        reads.watch()
        block_masks.sample(reads)
        return SkipsLargeOperators(reads)

    def _run_with_costs(
        self, engine: RankEngine, device: RankHost, costs: ScriptCosts, reads: Reads, parent: Parent | None
    ) -> None:
        """Run the script; its operators cost virtual time."""
        options = self.options
        activity = engine.current
        activity.pay = partial(device.charge, 0.0)  # charges the seconds that were deferred or measured
        activity.measure = self.simulation.machine.compute.meter()
        dtensor_speed.speed_up()
        StepCounter(partial(_end_step, engine, parent), options.steps)
        tags = ["simulated", "fake"] if options.fake else ["simulated"]
        marks = wandb_calls.Marks(tags, self.identity, lambda: self.start_s + engine.now_s())
        wandb_calls.listen(lambda values: engine.tell("logged", engine.now_s(), values), marks)
        with costs.watch():
            arguments = options.arguments_of_rank()

            def explain_error(error: Exception) -> str:
                return advice(error) or reads.advice(error)

            self._run(Script(options.script, arguments, options.is_module, explain_error), activity.rank, parent)
            device.futures.settle()

    def _run(self, script: Script, rank: int, parent: Parent | None) -> None:
        """Run the whole script or, in a spawned rank, which has no `Parent`, only the function of its process."""
        guard_other_processes()
        if parent is not None:
            parent.install()
            script.run(rank)
            script.explain(rank, parent.finish)
            return
        if not self.children[rank].is_forked:
            script.prepare()
        script.explain(rank, partial(self.children[rank].run, fork_in_child, patches.call_before_group))


def _end_step(engine: RankEngine, parent: Parent | None, parameters: object) -> None:
    end_kernel()  # a compiled optimizer's last kernel belongs to its step
    engine.ask("step")
    if parent is not None:
        parent.role.note_step()


def _collect_results(costs: ScriptCosts) -> dict[str, Any]:
    """Return the results that only the rank's own process has, for the launcher."""
    return {
        "peak_bytes": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024,
        "device_peak_bytes": costs.peak_bytes(),
        "unpriced": costs.unpriced(),
        "notes": costs.notes(),
    }


def _forget_the_launcher() -> None:
    """Drop the launcher's exit handlers, its children and torch's pool of threads, which are not this process's."""
    atexit._clear()
    atexit.register(logging.shutdown)
    atexit.register(multiprocessing.util._exit_function)
    multiprocessing.process._children.clear()
    patch(weakref.finalize, "_registry", {})  # the patch keeps the old entries: freeing them would copy 4 MB
    patch(weakref.finalize, "_registered_with_atexit", False)
    torch.set_num_threads(torch.get_num_threads())  # else the script's threads race to replace the pool, and one fails


def _set_up_process(environment: Mapping[str, str], with_gpus: bool) -> None:
    """Complete the environment, and set up the standard streams in a process that has just begun."""
    if with_gpus and VISIBLE in os.environ:  # the launcher's own value names GPUs of this machine
        os.environ[VISIBLE] = ",".join(map(str, range(int(environment["LOCAL_WORLD_SIZE"]))))
    if not with_gpus:
        hide_devices()
    os.environ.update(environment)
    open_standard_streams()


def _close_files() -> None:
    """Close the files that the script has left open, as Python does at its end. Text wrappers are closed first."""
    files = [instance for instance in gc.get_objects() if issubclass(type(instance), _FILES)]
    for file in sorted(files, key=lambda file: not isinstance(file, _FILES[0])):
        with suppress(Exception):
            file.close()
