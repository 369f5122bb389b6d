"""Runs every rank but rank 0: the rank registers, does its part of the job, and exits with rank 0's status.

Its results and errors go to rank 0. It prints one sentence only if it cannot reach rank 0.
"""

import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from types import FrameType

import torch.distributed as dist

from hardware.real.world.card import own_card
from hardware.real.world.job import WorldJob
from hardware.real.world.member import BEAT_S, StoreLine, work
from hardware.real.world.snapshots import SnapshotSender, following_flag
from hardware.real.world.world import World, explain_end
from hardware.real.world.world_store import WorldStore, store_of
from harness.core.program.program import Program
from harness.errors import TwinclockError

LOOK_S = 0.1  # seconds between two checks for messages from rank 0
GRACE_S = 2.0  # seconds to wait after SIGTERM, so that rank 0, which gets it too, sees an interrupt and not a dead rank


def follow(world: World, own: Callable[[WorldJob], Program]) -> int:
    """Run a rank other than 0, and return its exit status. The rank waits for the job as long as the store exists.

    Args:
        own: builds this rank's program for the job. Its algorithm, problem and data policy do not come from the store.
    """
    deadlines_s: list[float] = []  # each SIGTERM appends a time at which to exit; a list, so that the handler can write

    def terminate(number: int, frame: FrameType | None) -> None:
        deadlines_s.append(time.monotonic() + GRACE_S)

    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches all ranks; rank 0 handles it
    try:
        store = store_of(world)
        signal.signal(signal.SIGTERM, terminate)
        _send_card(store, world)
        is_working = False
        saves = False  # whether the run saves checkpoints; SIGTERM then asks for one, and does not end this loop
        next_beat_s = 0.0  # when the next heartbeat is due
        while not store.has("end"):  # member.py lists the keys of the store
            is_past_deadline = bool(deadlines_s) and time.monotonic() > deadlines_s[0]
            if is_past_deadline and not saves:
                break
            if not is_working and store.has("job"):
                job = store.get("job")
                _start_work(job, world, build_program=own)
                is_working = True
                saves = job.saves
            if saves and deadlines_s:  # pass the SIGTERM on, since rank 0 may be on a host that has got no signal
                deadlines_s.clear()
                store.add("counter stops", 1)  # asks all ranks to save a checkpoint and stop
            if time.monotonic() >= next_beat_s:
                store.add(f"alive {world.rank}", 1)
                next_beat_s = time.monotonic() + BEAT_S
            time.sleep(LOOK_S)
        status = int(store.get("end")) if store.has("end") else 128 + signal.SIGTERM  # as a shell reports a signal
        store.add("left", 1)
        if status:
            explain_end(os.environ, reason="as rank 0 did, whose output gives the reason")  # torchrun prints it
    except dist.DistError:
        cause = "which was killed or cut off: see its output"
        return _report_failure(f"rank {world.rank} has lost its connection to rank 0, {cause}")
    except TwinclockError as error:
        return _report_failure(str(error))
    return status


def _send_card(store: WorldStore, world: World) -> None:
    try:
        store.put(f"card {world.rank}", own_card(world))
    except TwinclockError as error:  # rank 0 reports it
        store.put(f"card {world.rank}", error)


def _report_failure(sentence: str) -> int:
    print(f"error: {sentence}", file=sys.stderr)
    explain_end(os.environ, f"error: {sentence}")
    return 1


def _start_work(job: WorldJob, world: World, build_program: Callable[[WorldJob], Program]) -> None:
    store = store_of(world)
    line = StoreLine(store, world.rank, job, SnapshotSender(store, world.rank).send, following_flag(store))
    arguments = job, world.rank, line, store, build_program
    threading.Thread(target=work, args=arguments, name=f"rank {world.rank}", daemon=True).start()
