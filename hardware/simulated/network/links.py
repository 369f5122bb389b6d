"""Finds when the transfers of collectives and messages end, while they share the links of a network.

A *plan* says which rank sends how many bytes to which. A *program* is a plan with its routes, in the form of arrays,
and a *job* is one execution of a program by the compiled `solver`. Each rank of a job has a *slot* in the solver's
arrays. This module fills those arrays, and keeps the solver in step with SimPy's clock. Read `SharedLinks.begin` first.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from heapq import heappop, heappush
from typing import NamedTuple, Protocol

import numpy as np

from hardware.simulated.engine.engine import Engine
from hardware.simulated.network import arrays, solver
from hardware.simulated.network.base import Network
from hardware.simulated.network.plans import Plan
from hardware.simulated.network.program import TransferProgram, lockstep_s
from hardware.simulated.network.program import program as build_program

Ended = Callable[[np.ndarray], None]  # is called with the ranks of a plan that have just ended
Carried = tuple[str, np.ndarray, np.ndarray]  # a field of `LinkTraffic`, some links, and the amounts to add to them

_KEPT_BYTES = 32 * 2**20  # the size of the cache of programs
_NOW, _NEXT_EVENT = range(2)  # the indices of the solver's clock


@dataclass(frozen=True)
class LinkTraffic:
    """The traffic that one link has carried.

    Args:
        payload_bytes: the payload of plans.
        wire_bytes: the payload and what the protocol adds.
        busy_s: the virtual seconds in which something was in flight on the link.
        load_s: the virtual seconds that its bytes take at the bandwidth that it had when each transfer began. A fast
            link is busy for as long as a slow one on the same route, but has less load.
    """

    payload_bytes: float
    wire_bytes: float
    busy_s: float
    load_s: float = 0.0


@dataclass(frozen=True)
class _Alone:
    """The program `made` while it has the links to itself. Its end is known in closed form, so it skips the solver."""

    made: TransferProgram
    ended: Ended
    begin_s: float
    end_s: float


class _Starts(NamedTuple):
    """The indices at which a stored program begins in the solver's arrays of these names."""

    offsets: int
    expect: int
    until: int
    routes: int


class AnyLinks(Protocol):
    """The methods of `SharedLinks` that a run uses."""

    def carry(self, plan: Plan, devices: np.ndarray, ended: Ended) -> None:
        """Begin a plan now."""

    def schedule_changes(self, origin_s: float) -> None:
        """Let the times of the links' changes count from `origin_s`."""

    def traffic(self) -> dict[str, LinkTraffic]:
        """Return what each link has carried so far, by name."""

    def broken(self) -> list[str]:
        """Return the links that have transfers in flight but no bandwidth."""


class SharedLinks:
    """Runs plans on the network's links, which concurrent transfers share max-min fairly.

    The solver runs ahead of SimPy's clock up to the earliest time at which another plan could begin. A plan that is
    alone on the links and whose ranks are in lockstep is not solved at all, since its end is known. If another plan
    begins before that end, the first one is solved after all, from its beginning.

    Args:
        shortcuts: whether a plan that is alone on the links may skip the solver.
    """

    def __init__(self, network: Network, engine: Engine, num_devices: int, shortcuts: bool = True) -> None:
        self._engine = engine
        self._env = engine.env
        self._shortcuts = shortcuts
        self._wires = network.wires(num_devices)
        self._state = arrays.idle(network, self._wires.names, self._wires.bandwidth_bytes_per_s)
        self._change_run_s = self._state.change_s.copy()  # when bandwidths change, on the run's clock

        # Programs are cached, since a run repeats its exchanges.
        self._programs: dict[tuple[Plan, bytes], TransferProgram] = {}  # by plan and devices
        self._programs_bytes = 0
        self._stored: dict[TransferProgram, _Starts] = {}  # those that have been copied into the solver's arrays
        self._appended = arrays.Appended()
        self._kept_sends = _KEPT_BYTES // arrays.SEND.itemsize  # with more stored sends, unused programs are dropped

        # The solver runs these jobs.
        self._jobs: dict[int, tuple[TransferProgram, Ended]] = {}
        self._free_jobs: list[int] = []  # a heap of unused job indices
        self._slots: dict[int, list[int]] = defaultdict(list)  # the first slots of free blocks, by block size
        self._ranks_used = 0  # the number of slots in all blocks, including free ones
        self._over: list[tuple[Ended, np.ndarray]] = []  # ranks that have ended, and the callback that is still due

        # A lone program skips the solver. Its duration and traffic are cached until a bandwidth changes.
        self._alone: _Alone | None = None
        # By program: the number of changes, and the program's duration.
        self._lockstep: dict[TransferProgram, tuple[int, float | None]] = {}
        # A program with the number of changes, and its traffic.
        self._last_alone: tuple[tuple[TransferProgram, int], list[Carried]] | None = None

        # SimPy calls `_wake` at the times that `_wake_at` has set, but only the newest of these wake-ups counts.
        self._turn = 0  # the number of the newest wake-up
        self._due_s = 0.0  # its virtual time

    def carry(self, plan: Plan, devices: np.ndarray, ended: Ended) -> None:
        """Begin a plan now.

        Args:
            devices: the device of each rank of the plan, shape (ranks,).
            ended: called with ranks of the plan, shape (some,), at the virtual time at which all that they send and
                receive has arrived; every rank is passed once.
        """
        self.begin(self._get_program(plan, devices), ended)

    def begin(self, made: TransferProgram, ended: Ended) -> None:
        """Begin the program `made` now; see `carry`."""
        plan = made.plan
        begin_s = self._env.now + plan.setup_s
        if not len(made.sends):  # a group of one rank: the solver would wait for transfers that never arrive
            self._env.timeout(plan.setup_s).callbacks.append(lambda _: ended(np.arange(plan.num_ranks)))
            return

        # On idle links, a program in lockstep skips the solver, unless a bandwidth changes before its end.
        is_idle = not (self._jobs or self._alone or self._over)
        if is_idle and self._shortcuts:
            taken_s = self._lockstep_s(made)
            if taken_s is not None and begin_s + taken_s <= self._next_change_s():
                self._alone = _Alone(made, ended, begin_s, begin_s + taken_s)
                self._wake_at(self._alone.end_s)
                return

        # Otherwise the solver runs it, together with a program that has been alone until now.
        self._solve_alone()
        self._start_job(made, ended, begin_s)
        self._wake_at(self._env.now)

    def schedule_changes(self, origin_s: float) -> None:
        """Let the times of bandwidth changes count from `origin_s`, which may be infinite."""
        is_coming = self._change_run_s > 0  # a change at time 0 holds throughout
        is_coming[: self._state.counts[arrays.CHANGE]] = False  # these have been applied already
        if not is_coming.any():
            return
        self._solve_alone()
        self._state.change_s[is_coming] = np.maximum(origin_s + self._change_run_s[is_coming], self._env.now)
        if self._jobs and not self._over:
            self._wake_at(max(self._env.now, self._state.clock[_NOW]))

    def traffic(self) -> dict[str, LinkTraffic]:
        """Return what each link has carried so far, by name."""
        return {name: LinkTraffic(*row) for name, row in zip(self._wires.names, self.carried().T.tolist(), strict=True)}

    def carried(self) -> np.ndarray:
        """Return the fields of `LinkTraffic` for each link so far, shape (4, links)."""
        links = self._state.links
        return np.stack([links[name] for name in ("payload_bytes", "wire_bytes", "busy_s", "load_s")])

    def broken(self) -> list[str]:
        """Return the links that have transfers in flight but no bandwidth."""
        links = self._state.links
        has_transfers = links["head"] >= 0
        return [self._wires.names[link] for link in np.flatnonzero((links["capacity"] <= 0.0) & has_transfers)]

    def _get_program(self, plan: Plan, devices: np.ndarray) -> TransferProgram:
        """Return the program of a plan on these devices, from the cache if possible."""
        key = plan, devices.tobytes()
        if key not in self._programs:
            if self._programs_bytes > _KEPT_BYTES:
                self._programs.clear()
                self._lockstep.clear()
                self._programs_bytes = 0
            self._programs[key] = build_program(plan, devices, self._wires)
            self._programs_bytes += self._programs[key].nbytes + plan.nbytes
        return self._programs[key]

    def _lockstep_s(self, program: TransferProgram) -> float | None:
        """Return how long a program takes alone at the present bandwidths; None if its ranks are not in lockstep."""
        num_changes = self._apply_past_changes()
        num_changes_then, taken_s = self._lockstep.get(program, (None, None))
        if num_changes_then != num_changes:
            taken_s = lockstep_s(program, self._state.links["capacity"])
            self._lockstep[program] = num_changes, taken_s
        return taken_s

    def _apply_past_changes(self) -> int:
        """Apply the due bandwidth changes while the links are idle, and return the number of changes so far."""
        state = self._state
        if not len(state.change_s):
            return 0
        num_applied = int(state.counts[arrays.CHANGE])
        num_due = int(np.searchsorted(state.change_s, self._env.now, "right"))
        for change in range(num_applied, num_due):
            state.links["capacity"][state.change_link[change]] = state.change_capacity[change]
        state.counts[arrays.CHANGE] = num_due
        return num_due

    def _next_change_s(self) -> float:
        num_applied = self._state.counts.item(arrays.CHANGE)
        change_s = self._state.change_s
        return change_s.item(num_applied) if num_applied < len(change_s) else float("inf")

    def _solve_alone(self) -> None:
        """Pass the program that was alone on the links to the solver, which catches up from its beginning to now."""
        if self._alone is not None:
            alone, self._alone = self._alone, None
            self._start_job(alone.made, alone.ended, alone.begin_s)
            self._run_solver(self._env.now)

    def _finish_alone(self, alone: _Alone) -> None:
        """End a program that has stayed alone, and count its traffic, which the solver has not seen."""
        self._alone = None
        program = alone.made
        links = self._state.links
        key = program, self._state.counts.item(arrays.CHANGE)
        if self._last_alone is None or self._last_alone[0] != key:  # most programs repeat one collective
            self._last_alone = key, list(_count_traffic_alone(program, links))
        _, traffic = self._last_alone
        for field, hop_links, amounts in traffic:
            links[field][hop_links] += amounts
        alone.ended(np.arange(program.plan.num_ranks))

    def _wake_at(self, time_s: float) -> None:
        """Let SimPy call `_wake` at `time_s`, in place of any earlier wake-up."""
        self._turn += 1
        self._due_s = time_s = float(time_s)  # a Python float: numpy's scalars would slow the clock down
        if time_s < float("inf"):
            event = self._env.timeout(max(0.0, time_s - self._env.now))
            event.callbacks.append(partial(self._wake, self._turn))

    def _wake(self, turn: int, _: object) -> None:
        """Report the ranks that end now, and schedule the next wake-up."""
        if turn != self._turn:
            return  # a newer transfer has made this wake-up obsolete
        if self._alone is not None:
            self._finish_alone(self._alone)
            return

        # Solve up to now, unless the solver has run ahead and has found the ranks already.
        if not self._over:
            self._run_solver(max(self._env.now, self._due_s))
        self._call_ended()
        if turn != self._turn:
            return  # a callback has scheduled a newer wake-up, by beginning another plan for example

        # Run ahead until just before the engine's next event, at which another plan could begin.
        horizon_s = self._engine.next_s()
        if horizon_s > self._env.now:
            self._run_solver(np.nextafter(horizon_s, 0.0))
        # If ranks have ended on the way, the solver has stopped at their end, which SimPy's clock has yet to reach.
        self._wake_at(self._state.clock[_NOW if self._over else _NEXT_EVENT])

    def _call_ended(self) -> None:
        finished, self._over = self._over, []
        for ended, ranks in finished:
            ended(ranks)

    def _run_solver(self, until_s: float) -> None:
        """Solve until a rank has ended or the next event is later than `until_s`."""
        while not self._over:
            status = solver.run(self._state, until_s)
            if status == arrays.PAUSED:
                return
            if status == arrays.ENDED:
                self._collect_ended()
            else:  # the solver has run out of room for transfers
                self._state = arrays.more_transfers(self._state)

    def _collect_ended(self) -> None:
        """Move the ranks that have ended from the solver to `_over`, and free each job that has no rank left."""
        state = self._state
        counts = self._state.counts
        slots = state.over[: counts[arrays.OVER]]
        counts[arrays.OVER] = 0
        by_job = defaultdict[int, list[int]](list)
        for job, slot in sorted(zip(state.ranks["job"][slots].tolist(), slots.tolist(), strict=True)):
            by_job[job].append(slot)

        first_slots = state.jobs["first"]
        busy = state.jobs["busy"]  # how many ranks of each job have not ended
        for job, ended_slots in by_job.items():
            program, ended = self._jobs[job]
            first_slot = first_slots.item(job)
            busy[job] = num_busy = busy.item(job) - len(ended_slots)
            if num_busy == 0:
                del self._jobs[job]
                heappush(self._free_jobs, job)
                self._slots[_round_up_to_power_of_two(program.plan.num_ranks)].append(first_slot)
            self._over.append((ended, np.array([slot - first_slot for slot in ended_slots])))

    def _start_job(self, program: TransferProgram, ended: Ended, begin_s: float) -> None:
        """Let the solver execute a program from `begin_s` on."""
        starts = self._store(program)
        num_ranks = program.plan.num_ranks
        first_slot = self._allocate_slots(num_ranks)
        job = heappop(self._free_jobs) if self._free_jobs else len(self._jobs)

        # Enlarge the solver's arrays if the job does not fit.
        if job == len(self._state.jobs):
            self._state = self._state._replace(jobs=arrays.longer(self._state.jobs))
        while self._state.window.shape[1] < program.plan.depth:
            self._state = arrays.wider_window(self._state)

        state = self._state
        state.jobs[job] = (  # the fields of `arrays.JOB`; at first all ranks are busy
            num_ranks, first_slot, program.plan.depth, program.num_steps,
            starts.offsets, starts.expect, starts.until, num_ranks,
        )  # fmt: skip
        self._jobs[job] = program, ended
        if state.counts[arrays.FREE] == 0:  # the start of a job takes the place of one transfer
            self._state = arrays.more_transfers(state)
        solver.start(self._state, job, begin_s)

    def _allocate_slots(self, num_ranks: int) -> int:
        """Allocate consecutive rank slots in the solver's arrays, and return the first."""
        size = _round_up_to_power_of_two(num_ranks)
        if self._slots[size]:
            return self._slots[size].pop()
        first_slot = self._ranks_used
        self._ranks_used += size
        while self._ranks_used > len(self._state.ranks):
            state = self._state
            self._state = state._replace(
                ranks=arrays.longer(state.ranks),
                window=arrays.longer(state.window),
                ready=arrays.longer(state.ready),
                over=arrays.longer(state.over),
            )
        return first_slot

    def _store(self, program: TransferProgram) -> _Starts:
        """Store a program in the solver's arrays unless it is there already, and return where it begins."""
        if program not in self._stored:
            if self._appended.used["sends"] > self._kept_sends:
                self._drop_unused_programs()
            self._append(program)
        return self._stored[program]

    def _append(self, program: TransferProgram) -> None:
        """Copy a program to the end of the solver's arrays, and shift its indices of sends and routes to match."""
        used = self._appended.used
        self._stored[program] = _Starts(used["offsets"], used["expect"], used["until"], used["routes"])
        sends = program.sends.copy()
        offsets = program.offsets.ravel() + used["sends"]
        sends["route"] += used["routes"]
        self._state = self._appended.append(
            arrays.more_hops(self._state, int(sends["hops"].max(initial=0))),
            sends=sends,
            routes=program.routes,
            offsets=offsets,
            expect=program.expect.ravel(),
            until=program.until,
        )

    def _drop_unused_programs(self) -> None:
        """Empty the solver's arrays of programs, and store only those of the jobs in flight again."""
        old_starts, self._stored = self._stored, {}
        self._appended = arrays.Appended()
        job_starts = np.zeros((len(self._state.jobs), 3), np.int64)
        route_shifts = np.zeros(len(self._state.jobs), np.int64)
        for job, (program, _) in self._jobs.items():
            if program not in self._stored:
                self._append(program)
            starts = self._stored[program]
            job_starts[job] = starts.offsets, starts.expect, starts.until
            route_shifts[job] = starts.routes - old_starts[program].routes
        arrays.moved(self._state, job_starts, route_shifts)
        # Leave room for as many sends again, even if the jobs in flight exceed the limit by themselves.
        self._kept_sends = max(self._kept_sends, 2 * self._appended.used["sends"])


def _round_up_to_power_of_two(num_ranks: int) -> int:
    return 1 << (num_ranks - 1).bit_length()


def _count_traffic_alone(program: TransferProgram, links: np.ndarray) -> Iterator[Carried]:
    """Yield the traffic of each round of a program that has the links to itself."""
    for index, (_, times) in enumerate(program.plan.rounds):
        sends = program.sends[program.offsets[index, 0] : program.offsets[index, -1]]
        # A hop is one link on the route of one send. Find the send and the link of each hop.
        hop_sends = np.repeat(np.arange(len(sends)), sends["hops"])
        first_hop = sends["route"][0]
        hop_links = program.routes[first_hop : first_hop + len(hop_sends)]
        wire_bytes = times * sends["wire_bytes"][hop_sends]
        yield "payload_bytes", hop_links, times * sends["payload_bytes"][hop_sends]
        yield "wire_bytes", hop_links, wire_bytes
        yield "busy_s", hop_links, wire_bytes / _compute_hop_rates(links, sends, hop_sends, hop_links)
        yield "load_s", hop_links, wire_bytes / links["capacity"][hop_links]


def _compute_hop_rates(
    links: np.ndarray, sends: np.ndarray, hop_sends: np.ndarray, hop_links: np.ndarray
) -> np.ndarray:
    """Return the rate of each hop's transfer in bytes/s, which is the rate of the transfer's narrowest link."""
    rate = sends["most"].copy()  # the highest rate that the protocol allows
    np.minimum.at(rate, hop_sends, links["capacity"][hop_links])
    return rate[hop_sends]
