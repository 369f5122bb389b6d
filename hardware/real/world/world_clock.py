"""Converts the host times of several hosts to rank 0's clock, as accurately as the network allows.

Ranks that read the same kernel's clock need no conversion. For each other clock, its first rank asks rank 0 for the
time, as NTP does (Mills, RFC 5905, section 8, with two time stamps instead of four), before the run and after it:

    asked at a, answered with t, heard at b     offset = t - (a + b) / 2, wrong by (b - a) / 2 at most

The quickest of several answers counts. Between the two comparisons, clocks are assumed to drift apart evenly.
A rank also asks during a long run ("midway"), when it drops old records: `timing/thinning.py` keeps only those in
certain windows of time, and these must be the same moments on all hosts.

The split between idle time and communication is as uncertain as the offset.
"""

import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from itertools import count
from typing import Any

import numpy as np
import torch.distributed as dist

from hardware.real.timing.breakdown import Ledger
from hardware.real.world.card import together
from hardware.real.world.world_store import WorldStore

QUESTIONS = 25  # the number of time requests to rank 0; the one with the shortest round trip counts
QUESTIONS_MIDWAY = 8  # the same during the run, which waits for the answers
# A rank asks again only after `REST_S` times the number of ranks, since rank 0 answers the ranks in turn.
REST_S = 2.0
MOST_MIDWAY = 4096  # the most comparisons during the run that a rank remembers
LEAD_S = 0.02  # seconds from rank 0's decision until the clock starts, so that all ranks learn the time first


class WorldClock:
    """One rank's conversion to rank 0's clock. `clocks` names the clock of each rank; equal names are one clock.

    Attributes:
        readings: for each comparison this rank's time, the offset to add, and the offset's largest error, in seconds.
    """

    def __init__(self, store: WorldStore, rank: int, clocks: Sequence[str]) -> None:
        self._store = store
        self._rank = rank
        with_rank_0, *foreign = together(clocks)  # the ranks of each clock
        self._askers = [ranks[0] for ranks in foreign]  # the first rank of each other clock asks for all its ranks
        # the rank that asks for this one; None if this rank reads rank 0's clock
        self._asker = next((ranks[0] for ranks in foreign if rank in ranks), None)
        assert 0 in with_rank_0
        self.readings: list[tuple[float, float, float]] = []
        self._midway: list[tuple[float, float, float]] = []  # the readings of this rank alone, during the run
        self._rest_s = REST_S * len(clocks)
        self._due_s = -np.inf  # the earliest time at which this rank asks again during the run

    def compare(self) -> None:
        """Compare this clock with rank 0's; all ranks must call this together."""
        number = len(self.readings)
        if self._rank == 0:
            for other in self._askers:
                self._answer(f"clock {other} {number}")
        if self._asker is None:  # this rank reads rank 0's clock, so there is no offset and no error
            self.readings.append((time.perf_counter(), 0.0, 0.0))
            return
        key = f"clock {self._asker} {number}"
        if self._rank == self._asker:
            self._store.put(key, self._ask(key))
        self.readings.append(self._store.get(key))

    def start_s(self) -> float:
        """Return the time at which the run starts, on this rank's clock. Rank 0 chooses the time."""
        if self._rank == 0:
            self._store.put("start", time.perf_counter() + LEAD_S)
        _, offset_s, _ = self.readings[-1]
        return float(self._store.get("start")) - offset_s

    def of_rank_0(self, own_s: np.ndarray) -> np.ndarray:
        """Convert times of this rank's clock to rank 0's clock."""
        at_s, offset_s, _ = np.array(sorted([*self.readings, *self._midway])).T
        return own_s + np.interp(own_s, at_s, offset_s)

    def convert_midway(self, own_s: np.ndarray) -> np.ndarray:
        """Compare the clocks, and convert past times to rank 0's clock as they will be converted after the run."""
        if self._asker is not None:
            self._midway.append(self._read_midway())
        if len(self._midway) > MOST_MIDWAY:  # drop the reading whose two neighbours are closest in time
            at_s = np.array(self._midway)[:, 0]
            del self._midway[1 + int(np.argmin(at_s[2:] - at_s[:-2]))]
        return self.of_rank_0(own_s)

    @contextmanager
    def answer_in_background(self) -> Iterator[None]:
        """Let a thread of rank 0 answer `convert_midway` until the context ends."""
        if self._rank != 0 or not self._askers:
            yield
            return
        thread = threading.Thread(target=self._answer_midway, name="clocks", daemon=True)
        thread.start()
        try:
            yield
        finally:
            with suppress(dist.DistError):
                self._store.put(f"clock midway {self._store.add('clocks midway', 1)}", False)
                thread.join(1.0)  # a rank may have died between its questions

    def moved(self, ledger: Ledger) -> Ledger:
        """Return a worker's recorded times on rank 0's clock."""
        if self._asker is None:
            return ledger
        details = ledger.details
        if details is not None:
            details = replace(details, steps=self.of_rank_0(details.steps))
        return replace(
            ledger,
            details=details,
            finish_s=float(self.of_rank_0(np.array(ledger.finish_s))),
            pauses=self._move_spans(ledger.pauses),
            pauses_for_all=self._move_spans(ledger.pauses_for_all),
            collectives={name: self.of_rank_0(table) for name, table in ledger.collectives.items()},
            messages=self.of_rank_0(ledger.messages),
            waits=self.of_rank_0(ledger.waits),
        )

    def _move_spans(self, spans_s: Sequence[tuple[float, float]]) -> list[tuple[float, float]]:
        moved_s = self.of_rank_0(np.array(spans_s).reshape(-1, 2))
        return [(float(begin_s), float(end_s)) for begin_s, end_s in moved_s]

    def facts(self) -> dict[str, Any]:
        """Return, on rank 0, the readings of every other clock before and after the run, for the manifest."""
        names = ("at_s", "offset_s", "wrong_by_at_most_s")
        clocks = []
        for asker in self._askers:
            for number in range(len(self.readings)):
                reading = self._store.get(f"clock {asker} {number}")
                clocks.append({"rank": asker, **dict(zip(names, reading, strict=True))})
        return {"clocks": clocks}

    def _read_midway(self) -> tuple[float, float, float]:
        """Return a reading during the run, which extrapolates the drift so far.

        If a question is due, rank 0 is asked too. It is busy now, so its answer is imprecise. The extrapolated offset
        is therefore kept, and only clamped to the range of the answer plus or minus its error.
        """
        first_s, first_offset_s, error_s = self.readings[0]
        now_s = time.perf_counter()
        offset_s = first_offset_s
        if self._midway:
            last_s, last_offset_s, error_s = self._midway[-1]
            offset_s += (last_offset_s - first_offset_s) * (now_s - first_s) / (last_s - first_s)
        if now_s >= self._due_s:
            self._due_s = now_s + self._rest_s
            key = f"clock midway {self._store.add('clocks midway', 1)}"
            self._store.put(key, True)
            now_s, measured_s, error_s = self._ask(key, QUESTIONS_MIDWAY)
            offset_s = min(max(offset_s, measured_s - error_s), measured_s + error_s)
        return now_s, offset_s, error_s

    def _ask(self, key: str, num_questions: int = QUESTIONS) -> tuple[float, float, float]:
        """Ask rank 0 for the time repeatedly. Return the time, offset and largest error of the quickest answer."""
        answers = []
        for question in range(num_questions):
            asked_s = time.perf_counter()
            self._store.put(f"{key}/{question}", None)
            self._store.wait(f"{key}/{question}/answer")
            heard_s = time.perf_counter()
            answer_s = self._store.take(f"{key}/{question}/answer")
            self._store.delete(f"{key}/{question}")
            answers.append(((heard_s - asked_s) / 2, (asked_s + heard_s) / 2, answer_s))  # error, own time, answer
        error_s, own_s, answer_s = min(answers)
        return own_s, answer_s - own_s, error_s

    def _answer_midway(self) -> None:
        with suppress(dist.DistError):  # without a store the run has failed already
            for key in map("clock midway {}".format, count(1)):
                if not self._store.take(key):  # `answer_in_background` sends False to end this thread
                    return
                self._answer(key, QUESTIONS_MIDWAY)

    def _answer(self, key: str, num_questions: int = QUESTIONS) -> None:
        for question in range(num_questions):
            self._store.wait(f"{key}/{question}")
            self._store.put(f"{key}/{question}/answer", time.perf_counter())
