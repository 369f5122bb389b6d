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
import random
import sys
import threading
import traceback
import weakref
from collections.abc import Mapping
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import NoReturn

import numpy as np
import torch

from hardware.simulated.cuda.opening import Opening, has_gpus
from hardware.simulated.devices.shared_core import SharedCore
from hardware.simulated.launch import debugger, patches
from hardware.simulated.launch.script import Script
from hardware.simulated.launch.virtual_time import RankClock
from hardware.simulated.machine import Simulation
from hardware.simulated.ranks.arena import Arena, leave_note
from hardware.simulated.ranks.channel import RankFabric
from hardware.simulated.ranks.device import RankAccelerator, RankHost
from hardware.simulated.ranks.engine import RankEngine
from hardware.simulated.ranks.processes import Exited
from hardware.simulated.ranks.store import RankStore
from hardware.simulated.ranks.wire import Wire
from hardware.simulated.scheduler.activity import Died
from hardware.simulated.torch_backend import torch_world
from harness.errors import TwinclockError, UserError

_TOLD = 10_000  # characters of an error that the launcher gets: its first ones, and the last ones of its traceback
_FILES = io.TextIOWrapper.__mro__[1], io.BufferedWriter.__mro__[1]  # io.TextIOBase takes 100 times as long to ask
_left_alone = list[object]()  # objects of the launcher; to free them would copy 4 MB of its memory


@dataclass(frozen=True)
class Life:
    """Runs the script in the process of each rank.

    Args:
        simulation: the launcher's simulation, of which a rank's process has a copy.
        script: the script that each rank runs.
        environments: what is added to the environment of each rank.
        seed: together with the rank, the seed of random numbers that the script does not seed.
        debugged: the rank in which pdb stops.
        terminal: the launcher's standard output.
        began_s: what `time.time` says at virtual time 0.
        names_gpus: whether the text of the script names GPUs.
    """

    simulation: Simulation
    script: Script
    environments: list[dict[str, str]]
    seed: int
    debugged: int
    terminal: int
    began_s: float
    names_gpus: bool

    def __call__(self, rank: int, wire: Wire, memory: mmap.mmap) -> NoReturn:
        """Run the script as a rank, and end the process."""
        machine = self.simulation.machine
        engine = RankEngine(rank, machine.engine.named(rank), machine.engine.deaths.get(rank, inf), wire)
        device = self._device(rank, engine)
        library = machine.fabric.protocol.library
        torch_world.belong_to(torch_world.RankWorld(RankFabric(engine, Arena(memory), library), device))
        patches.become(rank, RankClock(engine, self.began_s), RankStore(engine))
        _forget_the_launcher()
        _begin_anew(self.environments[rank], int(np.random.SeedSequence((self.seed, rank)).generate_state(1)[0]))
        debugger.prepare(engine, self.terminal if rank == self.debugged else None)
        try:
            self._compute(engine, device, rank)
        except Died:
            engine.current.dies_s = inf  # the launcher knows that the rank has died
        except BaseException as error:
            leave_note(memory, _note(error, rank))
        threading._shutdown()
        atexit._run_exitfuncs()
        _close_files()
        engine.ask("finish")
        os._exit(0)

    def _device(self, rank: int, engine: RankEngine) -> RankHost:
        machine, pace = self.simulation.machine, self.simulation.paces[rank]
        if machine.compute.streams:
            return RankAccelerator(engine, pace, machine.compute.launch_s)
        return RankHost(engine, pace, SharedCore.of(machine.fabric.protocol, machine.num_ranks))

    def _compute(self, engine: RankEngine, device: RankHost, rank: int) -> None:
        """Run the script; its operators cost virtual time."""
        compute, activity = self.simulation.machine.compute, engine.current
        activity.pay, activity.measure = partial(device.charge, 0.0), compute.meter()
        with self._costs(device):
            self.script.run(rank)
            device.futures.settle()

    def _costs(self, device: RankHost) -> AbstractContextManager[object]:
        """Return a block whose operators cost virtual time; there may be GPUs in it."""
        compute = self.simulation.machine.compute
        if not has_gpus(compute):
            return compute.watch(device.charge, device.read, lambda: False)
        gpus = Opening(device, compute)
        gpus.offer()
        if self.names_gpus:
            with suppress(UserError):  # the script hears of it if it uses a GPU
                gpus.open()
        return gpus.watch()


def _forget_the_launcher() -> None:
    """Drop the launcher's exit handlers and its children, which are not this process's."""
    atexit._clear()
    atexit.register(logging.shutdown)
    atexit.register(multiprocessing.util._exit_function)
    multiprocessing.process._children.clear()
    _left_alone.append(weakref.finalize._registry)
    weakref.finalize._registry, weakref.finalize._registered_with_atexit = {}, False


def _begin_anew(environment: Mapping[str, str], seed: int) -> None:
    """Complete the environment, and set up random numbers and standard streams in a process that has just begun."""
    os.environ.update(environment)
    random.seed(seed)
    np.random.seed(seed)
    torch.default_generator.manual_seed(seed)  # torch.manual_seed would also seed devices, which costs a megabyte
    for number, name in enumerate(("stdout", "stderr"), 1):
        file = io.BufferedWriter(io.FileIO(number, "w", closefd=False))
        stream = io.TextIOWrapper(file, "utf-8", "replace", line_buffering=True)
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


def _note(error: BaseException, rank: int) -> tuple[str, str, str, int]:
    """Return what the launcher reports of a failure: its kind, message, traceback and exit status."""
    kind, words, status = "user" if isinstance(error, UserError) else "failed", str(error), 0
    if isinstance(error, TwinclockError):
        details = getattr(error, "details", "")
        status = error.status if isinstance(error, Exited) else 0
    else:
        words = f"rank {rank} failed: {type(error).__name__}: {error}"
        details = "".join(traceback.format_exception(error))
    return kind, words[:_TOLD], details[-_TOLD:], status


def _close_files() -> None:
    """Close the files that the script has left open, as Python does when it ends, and text before the file below it."""
    files = [it for it in gc.get_objects() if issubclass(type(it), _FILES)]
    for file in sorted(files, key=lambda it: not isinstance(it, _FILES[0])):
        with suppress(Exception):
            file.close()
