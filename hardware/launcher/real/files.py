"""The files through which the launcher and torchrun's ranks communicate, and how attempts are read from them."""

import json
import os
import pickle
import re
import signal
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain, count
from pathlib import Path
from typing import Any

import numpy as np

from hardware.launcher.common.attempt import Logged, ScriptAttempt, last_of_all, measured, with_spawns
from hardware.launcher.common.options import LaunchOptions
from hardware.launcher.common.role import Stage
from hardware.launcher.common.script import Exited, failure_of
from hardware.real.timing import timeline
from hardware.real.timing.breakdown import Ledger, break_down
from hardware.real.timing.disturbance import disturbance
from hardware.real.timing.host_clock import RunClock
from harness.environment.json_lines import read_lines
from harness.errors import TwinclockError, WorkerFailed

# The events of one rank, by kind. "started" and "stepped" are [host time]. After the time, "logged" has the step and
# the values, "note" a sentence, "failed" a serialised error (`script.Note`), and "finished" the bytes sent.
Events = dict[str, list[list[Any]]]
_FAILED = re.compile(r"failed \(exitcode: (-?\d+)\) local_rank: (\d+)")  # torchrun logs one for each attempt that fails


@dataclass(frozen=True)
class ScriptJob:
    """The settings that the launcher gives to all ranks.

    Args:
        outputs: the files for the output and the errors of each rank that is shown.
        cpus: the CPUs of each rank, which then runs like a worker of `hardware=cpu`; None to leave ranks, gloo's
            threads and the memory allocator as they are under torchrun.
        everywhere: the CPUs that the launcher may use.
    """

    options: LaunchOptions
    outputs: dict[int, tuple[str, str]]
    cpus: Sequence[tuple[int, ...]] | None
    everywhere: set[int]

    @property
    def shares_cores(self) -> bool:
        """Whether ranks are pinned to the same CPUs."""
        return self.cpus is not None and len(set(self.cpus)) < len(self.cpus)

    def write(self, folder: Path) -> None:
        """Write the job into the launcher's private folder."""
        (folder / "job").write_bytes(pickle.dumps(self))

    @staticmethod
    def read(folder: Path) -> ScriptJob:
        """Return the job in a folder."""
        return pickle.loads((folder / "job").read_bytes())


class RankFiles:
    """The files of one rank in one attempt. `spawn` is 0 for torchrun's ranks, and counts the script's own from 1.

    Attributes:
        journal: a line of JSON for each event, written as it happens.
        ledger: the pickled `Ledger`, written when the script has ended well.
        sent: the pickled list of what it has sent in each step, written then too.
    """

    def __init__(self, folder: Path, attempt: int, rank: int, spawn: int = 0) -> None:
        names = "journal", "ledger", "sent"
        self.journal, self.ledger, self.sent = (folder / f"{attempt}.{spawn}.{rank}.{name}" for name in names)

    def events(self) -> Events:
        """Return the events of the journal's whole lines."""
        events: Events = defaultdict(list)
        for kind, *details in read_lines(self.journal).entries:
            events[kind].append(details)
        return events


class RoleFiles:
    """The files by which rank 0 tells the other ranks and the launcher if the script is a parent (see `role.py`).

    Attributes:
        pid: has the process id of rank 0.
        released: has the stage of the script up to which the other ranks may go on.
        spawned: exists while the spawns of rank 0 count as its ranks.
        grouped: exists once a process of a spawn has made a process group.
        finished: exists once the script has ended in rank 0, whose process may live on.
        shared: exists once it is known that each of torchrun's ranks trains in a child, and the children form a group.
    """

    def __init__(self, folder: Path, attempt: int) -> None:
        self._stem = folder / str(attempt)
        self.pid = self._stem.with_suffix(".pid")
        self.released = self._stem.with_suffix(".released")
        self.spawned = self._stem.with_suffix(".spawned")
        self.grouped = self._stem.with_suffix(".grouped")
        self.finished = self._stem.with_suffix(".finished")
        self.shared = self._stem.with_suffix(".shared")

    def release_ranks(self, stage: Stage) -> None:
        """Let the other ranks go on up to a stage of the script."""
        self.spawned.unlink(missing_ok=True)
        unfinished = self._stem.with_suffix(f".{os.getpid()}.new")  # renamed below, so no rank reads half a file
        unfinished.write_text(json.dumps(stage))
        unfinished.rename(self.released)

    def has_released(self, stage: Stage) -> bool:
        """Return whether the other ranks may go on up to a stage of the script."""
        return self.shared.exists() or (self.released.exists() and list(stage) <= json.loads(self.released.read_text()))

    def name_count(self, spawn: int, count: int, is_final: bool) -> Path:
        """Return the file that exists once a spawn has `count` processes; with `is_final`, once it will get no more."""
        return self._stem.with_suffix(f".{spawn}.{count}.{'all' if is_final else 'started'}")


def read_attempts(folder: Path, num_ranks: int, log: str) -> list[ScriptAttempt]:
    """Return the attempts in which a rank has started; the run's clock starts with the first script.

    Args:
        log: what torchrun has printed.
    """
    attempts: list[ScriptAttempt] = []
    statuses = [(int(rank), int(status)) for status, rank in _FAILED.findall(log)]
    began_s = None  # the host time at which the first attempt started
    for number in count():
        files = [RankFiles(folder, number, rank) for rank in range(num_ranks)]
        events = [rank_files.events() for rank_files in files]
        if not any(events):
            break
        start_s = min(time_s for (time_s,) in _list_events(events, "started"))
        began_s = start_s if began_s is None else began_s
        attempt = _build_attempt(events, start_s)
        attempt.start_s = start_s - began_s
        if number < len(statuses):  # only a failed attempt is followed by another, so the failed ones come first
            attempt.failure = _find_failure(events, *statuses[number])
        else:
            _add_final_records(attempt, files, events, start_s)
        spawns = list(_read_spawns(folder, number)) if RoleFiles(folder, number).spawned.exists() else []
        attempts.append(with_spawns(attempt, spawns))
    return attempts


def _list_events(events: Sequence[Events], kind: str) -> list[list[Any]]:
    return [event for journal in events for event in journal[kind]]


def _read_spawns(folder: Path, number: int) -> Iterator[ScriptAttempt]:
    """Yield an attempt for each spawn of a parent in which a rank has begun."""
    names = [path.name.split(".") for path in folder.glob(f"{number}.*.journal")]  # attempt.spawn.rank.journal
    spawns_and_ranks = sorted((int(spawn), int(rank)) for _, spawn, rank, _ in names)
    last_ranks = {spawn: rank for spawn, rank in spawns_and_ranks if spawn != 0}  # the highest rank overwrites the rest
    for spawn, last_rank in sorted(last_ranks.items()):
        files = [RankFiles(folder, number, rank, spawn) for rank in range(last_rank + 1)]
        events = [rank_files.events() for rank_files in files]
        if started_s := [time_s for (time_s,) in _list_events(events, "started")]:
            attempt = _build_attempt(events, min(started_s))
            attempt.num_spawned = len(files)
            if failures := _list_events(events, "failed"):
                _, earliest_note = min(failures, key=lambda failure: failure[0])
                attempt.failure = failure_of(earliest_note)
            _add_final_records(attempt, files, events, min(started_s))
            yield attempt


def _add_final_records(
    attempt: ScriptAttempt, files: Sequence[RankFiles], events: Sequence[Events], start_s: float
) -> None:
    """Add the records that ranks write at their end, if all have ended without a failure."""
    if all(journal["finished"] for journal in events):
        finishes = [journal["finished"][0] for journal in events]
        attempt.metrics["comm/bytes_total"] = sum(sent_bytes for _, sent_bytes in finishes)
        attempt.sent = [pickle.loads(rank_files.sent.read_bytes()) for rank_files in files]
        _add_ledgers(attempt, [pickle.loads(rank_files.ledger.read_bytes()) for rank_files in files], start_s)


def _build_attempt(events: Sequence[Events], start_s: float) -> ScriptAttempt:
    """Return an attempt from the ranks' journals alone, with times that count from the host time `start_s`."""
    logged = next((journal["logged"] for journal in events if journal["logged"]), [])  # of the first rank that logs
    events_s: list[float] = []
    steps_s = []
    for journal in events:
        events_s += [time_s for time_s, *_ in chain.from_iterable(journal.values())]
        steps_s.append([time_s - start_s for (time_s,) in journal["stepped"]])
    return ScriptAttempt(
        end_s=max(events_s) - start_s,
        steps_s=last_of_all(steps_s),
        logged=[Logged(time_s - start_s, step, values) for time_s, step, values in logged],
        notes=[note for _, note in events[0]["note"]],
    )


def _find_failure(events: Sequence[Events], rank: int, status: int) -> TwinclockError:
    """Return the earliest error of any rank, or only the exit status if the rank that torchrun blames recorded none."""
    if not events[rank]["failed"]:
        if status < 0:
            return WorkerFailed(f"rank {rank} was killed by {signal.Signals(-status).name}")
        return Exited(f"rank {rank} exited with status {status}", status)
    failures = [journal["failed"][0] for journal in events if journal["failed"]]
    _, earliest_note = min(failures, key=lambda failure: failure[0])  # later errors may be mere lost connections
    return failure_of(earliest_note)


def _add_ledgers(attempt: ScriptAttempt, ledgers: Sequence[Ledger], start_s: float) -> None:
    """Add how the ranks have spent their time, and replace the host's times of steps by those of their devices."""
    details = [ledger.details for ledger in ledgers if ledger.details is not None]
    attempt.steps_s = last_of_all([(rank_details.steps - start_s).tolist() for rank_details in details])
    attempt.end_s = max(ledger.finish_s for ledger in ledgers) - start_s
    begin_s, end_s = (start_s + time_s for time_s in measured(attempt.steps_s, attempt.end_s))
    clipped = [_clip_ledger(ledger, begin_s, end_s) for ledger in ledgers]
    breakdown = break_down(clipped, begin_s, shares=[0.0] * len(ledgers))  # shares weigh pauses, and a script has none
    attempt.workers = breakdown.workers
    attempt.metrics |= disturbance([ledger.cores for ledger in ledgers])
    if breakdown.overlap_frac is not None and len(ledgers) > 1:
        attempt.metrics["perf/overlap_frac"] = breakdown.overlap_frac
    shown = []
    for ledger, rank_details in zip(ledgers, details, strict=True):
        first_steps = rank_details.steps[: rank_details.kept]  # the timeline shows only these
        shown.append(replace(ledger, details=replace(rank_details, steps=first_steps)))
    names = [f"rank {rank}" for rank in range(len(ledgers))]
    clock = RunClock(start_s, pauses=[[]], shares=[0.0])
    attempt.timeline = partial(timeline.write, ledgers=shown, clock=clock, names=names)


def _clip_ledger(ledger: Ledger, begin_s: float, end_s: float) -> Ledger:
    """Return a ledger in which operations outside a span of host time take no time."""
    return replace(
        ledger,
        finish_s=min(max(ledger.finish_s, begin_s), end_s),
        collectives={name: np.clip(table, begin_s, end_s) for name, table in ledger.collectives.items()},
        messages=np.clip(ledger.messages, begin_s, end_s),
    )
