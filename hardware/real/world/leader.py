"""Leads a run on all ranks of a world from rank 0: collects their messages, and tells them how the run ended."""

import math
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import chain

import torch
import torch.distributed as dist

from hardware.base import Execution
from hardware.real.control.counters import processed
from hardware.real.control.pauses import LOOK_S, WAIT_S, Pauses, may_postpone_pauses
from hardware.real.timing.breakdown import shares_of
from hardware.real.workers.conclusion import conclude
from hardware.real.workers.crew import Crew, as_failure
from hardware.real.workers.messages import Failed, Finished, Message, WorkerMeasurements
from hardware.real.workers.rank_place import say_failed
from hardware.real.world.card import Card, own_card
from hardware.real.world.job import WorldJob
from hardware.real.world.member import BEAT_S, StoreLine, work
from hardware.real.world.outbox import HELD, request_hand_over
from hardware.real.world.snapshots import LeadingFlag, SnapshotReceiver
from hardware.real.world.world import TORCHRUN, World
from hardware.real.world.world_store import StoreCounters, WorldStore, store_of
from harness.core.contract.monitor import Monitor
from harness.core.contract.observation import Observation
from harness.core.measuring.measures import so_far
from harness.core.program.program import Program
from harness.core.serialization.codec import NoData
from harness.core.serialization.spool import spooled
from harness.environment.processes import has_ended
from harness.errors import LostConnection, UserError, WorkerFailed

SETTLE_S = 1.0  # seconds to wait after a first failure, which may be only the consequence of another failure
SILENT_S = 5 * BEAT_S  # rank 0 stops waiting for a rank's snapshots after this many seconds without a heartbeat
FAREWELL_S = 3.0  # seconds that the other ranks get to learn how the run ended
ARRIVAL_S = 60.0  # seconds to keep the store, which ends with this process, for ranks that have not reached it yet
LOOPBACK_ONLY = "; for ranks on other hosts, set MASTER_ADDR to an address of this host that they reach"


def cards_of(world: World, timeout_s: float) -> list[Card]:
    """Return the host, cores and device of every rank, once all ranks have reported.

    Raises:
        UserError: if some ranks do not report in time.
    """
    store = store_of(world)
    deadline_s = time.monotonic() + timeout_s
    store.put("card 0", own_card(world))
    missing = list(range(world.size))
    while True:
        missing = [rank for rank in missing if not store.has(f"card {rank}")]
        if not missing or time.monotonic() >= deadline_s:
            break
        time.sleep(0.02)
    if missing:
        is_loopback_only = world.hosts_store and world.is_one_host and world.launcher == TORCHRUN
        raise UserError(
            f"{world.size - len(missing)} of the {world.size} ranks that {world.launcher} promised have come within "
            f"hardware.timeout_s={timeout_s:g} (the first that has not: {missing[0]}): see what it printed on its host"
            + (LOOPBACK_ONLY if is_loopback_only else "")
        )
    cards = [store.get(f"card {rank}") for rank in range(world.size)]
    for rank, card in enumerate(cards):
        if not isinstance(card, Card):  # a rank that cannot make its card sends the error instead
            raise UserError(f"rank {rank}: {card}")
    return cards


def lead(
    world: World, crew: Crew, cards: Sequence[Card], program: Program, progress: Callable[[int], None]
) -> Execution:
    """Run a program on all ranks of the world, with this process as rank 0; see `Hardware.execute`."""
    return _Leader(store_of(world), crew, cards, program, Monitor.of(progress)).run()


class _Leader:
    """Rank 0's main thread, which watches the run while other threads train and receive snapshots.

    Of several failures, the one with the earliest time is reported. So a time of minus infinity gives a failure
    precedence, and one of infinity lets any other failure explain it.
    """

    def __init__(
        self, store: WorldStore, crew: Crew, cards: Sequence[Card], program: Program, monitor: Monitor
    ) -> None:
        self._store = store
        self._cards = cards
        self._num_ranks = crew.num_workers
        self._job = WorldJob.of(crew, program, [card.clock for card in cards])
        self._monitor = monitor
        self._counters = StoreCounters(store)
        flag = LeadingFlag(store)
        self._observations: list[list[Observation]] = [[] for _ in cards]  # the snapshots of each rank
        # Rank 0 trains too, but keeps its snapshots without the store. `spooled` moves their large tensors to disk.
        self._line = StoreLine(
            store, 0, self._job, lambda snapshot: self._keep(0, spooled(snapshot, monitor.folder)), flag
        )
        self._receiver = SnapshotReceiver(store, monitor.folder, self._keep, self._report_error, monitor.add_note)
        self._hand_overs = 0  # how often the ranks were asked for their snapshots
        self._pauses = Pauses(
            flag,
            self._counters,
            monitor,
            program.workers(crew.num_workers),
            crew.timeout_s,
            has_more=lambda: store.has(HELD),
            hand_over=lambda: self._collect_snapshots(crew.timeout_s / 2, self._must_end_pause),
            may_postpone=may_postpone_pauses(program),
            keeps_gaps=not program.algorithm.synchronous,
        )
        self._program = program
        self._failures: list[Failed] = []
        self._timeout_s = crew.timeout_s
        self._beats: dict[int, tuple[int, float]] = {}  # each rank's number of heartbeats, and when it last changed
        self._watched_s = 0.0  # when the heartbeats were last checked

    def run(self) -> Execution:
        """Run until all ranks have finished or one has failed."""
        num_threads_before = torch.get_num_threads()  # training changes it
        wait_s = LOOK_S
        monitor = self._monitor
        arguments = self._job, 0, self._line, self._store, lambda job: self._program  # rank 0 has its program already
        thread = threading.Thread(target=work, args=arguments, name="rank 0", daemon=True)
        try:
            self._store.put("job", self._job)
            thread.start()
            while thread.is_alive() and not self._has_failed():
                thread.join(wait_s)
                monitor(processed(self._counters))  # shows the progress
                wait_s = self._pauses.look()  # begins or ends a pause for an evaluation
                self._watch_heartbeats()
            self._collect_snapshots(math.inf, self._has_failed)
            self._wait_for_reports()
        except KeyboardInterrupt as interrupt:
            # torchrun also sends an interrupt after a rank's death; the death then takes precedence
            self._failures.append(Failed(interrupt, time.perf_counter()))
        except WorkerFailed as failure:
            self._failures.append(Failed(failure, float("-inf")))
        except dist.DistError as error:
            self._failures.append(Failed(WorkerFailed(f"the store of the world is gone: {error}"), float("inf")))
        with suppress(dist.DistError, WorkerFailed, KeyboardInterrupt):  # an earlier failure is the one to report
            if self._failures or self._has_failed():
                self._salvage_snapshots()
        self._receiver.close(SETTLE_S if self._failures or thread.is_alive() else self._timeout_s)
        self._line.flag.close()
        torch.set_num_threads(num_threads_before)
        return self._build_execution()

    def _keep(self, rank: int, observation: Observation) -> None:
        self._observations[rank].append(self._monitor.keep(observation))

    def _collect_snapshots(self, limit_s: float, must_stop: Callable[[], bool]) -> None:
        """Fetch the snapshots and notes that the ranks hold, for at most `limit_s` and until `must_stop` is true."""
        deadline_s = time.monotonic() + limit_s
        number = self._hand_overs
        self._hand_overs += 1
        with request_hand_over(self._store, number):
            self._line.outbox.answer(number)
            while any(self._receiver.end_marks[rank] <= number for rank in range(self._num_ranks)):
                self._watch_heartbeats()
                if time.monotonic() >= deadline_s or must_stop():
                    return
                time.sleep(WAIT_S)

    def _must_end_pause(self) -> bool:
        """Return whether the ranks must go on at once, to save a last checkpoint or to notice that one has died."""
        return self._monitor.is_stopping or self._has_failed() or self._has_silent_rank()

    def _salvage_snapshots(self) -> None:
        """After a failure, fetch the snapshots that led up to it. After an interrupt or a death, wait only briefly."""
        failures = self._failures + _select_messages(Failed, *self._read_all_messages())
        is_urgent = any(isinstance(failed.error, KeyboardInterrupt | LostConnection) for failed in failures)
        self._collect_snapshots(SETTLE_S if is_urgent else self._timeout_s / 2, self._has_silent_rank)

    def _has_silent_rank(self) -> bool:
        return any(self._watched_s > since_s + SILENT_S for _, since_s in self._beats.values())

    def _report_error(self, error: Exception) -> None:
        with suppress(dist.DistError):  # without a store the run has failed already
            say_failed(self._line, as_failure("the receiver of snapshots", error))

    def _has_failed(self) -> bool:
        return self._store.add("failures", 0) > 0  # adding 0 reads a counter

    def _watch_heartbeats(self) -> None:
        """Fail the run if a rank's heartbeat has stopped; unless a launcher ends the world, nothing else notices."""
        now_s = time.monotonic()
        if now_s < self._watched_s + BEAT_S:
            return
        self._watched_s = now_s
        for rank in range(1, self._num_ranks):
            beats = self._store.add(f"alive {rank}", 0)
            before, since_s = self._beats.setdefault(rank, (beats, now_s))
            if beats != before:
                self._beats[rank] = beats, now_s
            elif now_s > since_s + self._timeout_s:
                who = f"{self._job.names[rank]} on host {self._cards[rank].host} (pid {self._cards[rank].pid})"
                limit = f"hardware.timeout_s={self._timeout_s:g}"
                raise WorkerFailed(f"{who} has not reported for {limit}: see what it printed there")

    def _wait_for_reports(self) -> None:
        """After a failure, wait for the reports of other ranks."""
        settled_s = time.monotonic() + SETTLE_S
        while self._has_failed() and time.monotonic() < settled_s:
            time.sleep(0.02)

    def _build_execution(self) -> Execution:
        """Return the result of the run. After a failure it has the earliest error, and the last measures of ranks."""
        messages = self._read_all_messages()
        observations: list[Observation] = []
        for snapshots, sent in zip(self._observations, messages, strict=True):
            observations += _correct_times(snapshots, sent)
        observations.sort(key=lambda observation: observation.samples)
        failures = self._failures + _select_messages(Failed, *messages)
        execution = Execution(observations=observations)
        if failures:
            execution.failure = self._name_lost_rank(min(failures, key=lambda failed: failed.host_s).error)
            measured = [_select_messages(WorkerMeasurements, sent) for sent in messages]
            execution.add_measures(so_far([history[-1].measures for history in measured if history]))
            return execution
        finished = _select_messages(Finished, *messages)
        assert len(finished) == self._num_ranks
        start_s = float(self._store.get("start"))
        shares = shares_of(self._program, self._num_ranks)
        conclude(execution, finished, start_s, shares, self._job.names, self._pauses.spans)
        execution.facts |= self._line.clock.facts()
        return execution

    def _read_all_messages(self) -> list[list]:
        return [self._line.sent, *(self._read_messages(rank) for rank in range(1, self._num_ranks))]

    def _read_messages(self, rank: int) -> list:
        """Return the messages that have arrived from a rank so far."""
        try:
            num_claimed = self._store.add(f"claimed {rank}", 0)  # a rank claims a number before it writes the message
            keys = (f"said {rank}/{number}" for number in range(num_claimed))
            return [self._store.get(key) for key in keys if self._store.has(key)]
        except dist.DistError:
            return []
        except NoData as error:
            return [Failed(error, float("-inf"))]

    def _name_lost_rank(self, error: BaseException) -> BaseException:
        """Replace a lost-connection error by one that names the dead rank, if that rank was on this machine."""
        if not isinstance(error, LostConnection):
            return error
        here = [(rank, card) for rank, card in enumerate(self._cards) if card.machine == self._cards[0].machine]
        gone = [f"{self._job.names[rank]} (pid {card.pid})" for rank, card in here if has_ended(card.pid)]
        who = gone[0] if gone else "a worker on another host"
        return WorkerFailed(f"{who} was killed, or ended in mid-run: see the output of its launcher", error.details)


def dismiss(world: World, status: int) -> None:
    """Send the exit status to the other ranks, and wait until they have received it."""
    if world.size == 1:
        return
    with suppress(WorkerFailed, dist.DistError):  # the store is gone, and that failure has been reported
        store = store_of(world)
        begin_s = time.monotonic()
        store.put("end", status)
        while store.add("left", 0) < world.size - 1:
            arrivals = (store.has(f"card {rank}") for rank in range(1, world.size))
            is_awaiting_ranks = world.hosts_store and not all(arrivals)
            if time.monotonic() > begin_s + (ARRIVAL_S if is_awaiting_ranks else FAREWELL_S):
                break
            time.sleep(0.02)


def _select_messages(kind: type, *logs: Sequence[Message]) -> list:
    return [message for message in chain(*logs) if isinstance(message, kind)]


def _correct_times(snapshots: list[Observation], messages: Sequence[Message]) -> list[Observation]:
    """Replace the provisional times of a rank's snapshots by the final ones, which its `Finished` message has."""
    observed_s = [time_s for finished in _select_messages(Finished, messages) for time_s in finished.observed_s]
    if len(observed_s) != len(snapshots):  # the rank has not finished, or the run has failed since
        return snapshots
    return [replace(snapshot, host_s=host_s) for snapshot, host_s in zip(snapshots, observed_s, strict=True)]
