"""Follows the prediction of a large model, and records the cost of each rank's work and its other messages."""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import NamedTuple, override

from hardware.base import Execution
from hardware.simulated.communication.sizing import Size
from hardware.simulated.devices.account import TimeSplit
from hardware.simulated.engine.activity import Signal
from hardware.simulated.execution.follower import Follower
from hardware.simulated.execution.place import SimulatedPlace
from hardware.simulated.execution.simulation import Simulation
from hardware.simulated.prediction.place import PredictedPlace
from hardware.simulated.prediction.simulation import PredictedSimulation
from hardware.simulated.timed_as.profile import AFTER, PASSES, WHOLE_STEP, Cost, Profile, RankProfile
from hardware.simulated.timed_as.sizes import CallSites, Site
from harness.core.declarations.inner_work import watched_by
from harness.core.program.program import Program
from harness.errors import UserError

# Idle time inside these functions, such as a pipeline's bubble, is part of their cost. In other functions a rank may
# be waiting for another replica, so their idle time is left out.
_WITH_BUBBLES = (*PASSES, "step")


class _MarkedCall(NamedTuple):
    begin: Signal
    end: Signal
    sent_bytes: int


class _Rank:
    """One rank's marked work (calls of `inner_work` functions), and the sizes of what it communicates outside of it."""

    def __init__(self, place: PredictedPlace, sent_bytes: Sequence[int]) -> None:
        self.place = place
        self._sent_bytes = sent_bytes
        self.is_working = False
        self.calls = defaultdict[str, list[_MarkedCall]](list)  # by the name of a piece of work
        self.sizes = defaultdict[Site, list[Size]](list)  # this and `steps` are described in `RankProfile`
        self.steps = defaultdict[Site, list[int]](list)
        self._sites = CallSites()

    def note(self, kind: str, size: Size) -> None:
        """Record the size of a collective or a message. A further bucket of one average is added to the last size."""
        site, is_later_bucket = self._sites.now(kind)
        if not is_later_bucket:
            self.steps[site].append(len(self.place.steps.begins))
        payload_bytes, sent_bytes = self.sizes[site].pop() if is_later_bucket else (0.0, 0)
        self.sizes[site].append((payload_bytes + size[0], sent_bytes + size[1]))

    @contextmanager
    def working(self, name: str) -> Iterator[object]:
        """Record marked work. Yield the function through which it sends, which ends one piece and begins the next."""

        def call_outside(call: str, send: Callable[[], None]) -> None:
            self._end_piece()
            send()
            self._begin_piece(name + AFTER + call)

        self._begin_piece(name)
        yield call_outside
        self._end_piece()

    def _begin_piece(self, name: str) -> None:
        self._piece = name, self.place.timelines.mark(), self._sent_bytes[self.place.rank]
        self.is_working = True

    def _end_piece(self) -> None:
        name, begin, before_bytes = self._piece
        self.is_working = False
        sent_bytes = self._sent_bytes[self.place.rank] - before_bytes
        self.calls[name].append(_MarkedCall(begin, self.place.timelines.mark(), sent_bytes))

    def cost(self, name: str) -> Cost:
        """Return the cost of the shortest call, which was disturbed least. Skip the first, which allocates memory."""
        calls = self.calls[name][1:] or self.calls[name]
        begin, end, sent_bytes = min(calls, key=lambda call: call.end.at_s - call.begin.at_s)
        split = self._split_time_between(begin.at_s, end.at_s)
        waited_s = 0.0 if name.partition(AFTER)[0] in _WITH_BUBBLES else split.idle_s
        return _make_cost(split, total_s=end.at_s - begin.at_s - waited_s, factor=1.0, sent_bytes=sent_bytes)

    def whole_step(self, step_s: float) -> Cost:
        """Return the cost of the mean step, by scaling the rank's times over all steps down to `step_s`."""
        begins = self.place.steps.begins
        begin_s = begins[min(1, len(begins) - 1)].at_s  # skips the first step, unless it is the only one
        end_s = self.place.finish_s
        sent_bytes = self._sent_bytes[self.place.rank] // len(begins)
        return _make_cost(self._split_time_between(begin_s, end_s), step_s, step_s / (end_s - begin_s), sent_bytes)

    def _split_time_between(self, begin_s: float, end_s: float) -> TimeSplit:
        account = self.place.timelines.account
        return account.split(end_s).since(account.split(begin_s))


def _make_cost(split: TimeSplit, total_s: float, factor: float, sent_bytes: int) -> Cost:
    alone_s = max(0.0, split.compute_s - split.hidden_s)
    return Cost(total_s, factor * alone_s, factor * split.hidden_s, factor * split.exposed_s, sent_bytes)


def _is_compressed(algorithm: object) -> bool:
    """Return whether an algorithm uses lossy compression."""
    return not getattr(getattr(algorithm, "compression", None), "is_exact", True)


class ProfileRecorder(Follower):
    """Records a `Profile` while the large model runs with fake tensors."""

    def __init__(self, program: Program) -> None:
        algorithm = self._algorithm = program.algorithm
        has_replicas = algorithm.decentralised or any(axis.name == "replica" for axis in program.preflight.axes)
        self._is_one_replica = algorithm.synchronous and not (has_replicas or algorithm.servers())

    @override
    def begin(self, simulation: Simulation) -> None:
        assert isinstance(simulation, PredictedSimulation)
        self._machine = simulation.machine
        self._classes = simulation.classes  # for each rank, the symmetric rank that is simulated in its place
        fabric = simulation.machine.fabric
        self._ranks = {place.rank: _Rank(place, fabric.sent_bytes) for place in simulation.places}
        # the groups used inside (True) and outside (False) of marked work
        self._groups: dict[bool, set[tuple[int, ...]]] = {False: set(), True: set()}
        fabric.sizing = self._note_call

    @override
    def of_rank(self, place: SimulatedPlace) -> AbstractContextManager[object]:
        is_mean = getattr(getattr(self._algorithm, "combining", None), "is_mean", True)
        is_plain = is_mean and not _is_compressed(self._algorithm)

        def watcher(name: str) -> AbstractContextManager[object]:
            # A plain average is one collective. The training run simulates it, so it is not recorded as work.
            return nullcontext() if name == "average_" and is_plain else self._ranks[place.rank].working(name)

        return watched_by(None if self._is_one_replica else watcher)

    def _note_call(self, kind: str, ranks: Sequence[int], size: Size) -> None:
        activity = self._machine.engine.current
        rank = self._ranks[activity.rank]
        is_inner = rank.is_working and activity.beside is None  # a background activity is not part of the work
        if not activity.uncharged:
            self._groups[is_inner].add(tuple(ranks))
            if not is_inner:
                rank.note(kind, size)

    def profile(self, execution: Execution) -> Profile:
        """Return the profile after the run. If no forward or backward pass was marked, a step is one piece of work."""
        is_marked = any(name in PASSES for rank in self._ranks.values() for name in rank.calls)
        if failure := execution.failure or self._find_refusal(execution, is_marked):
            return Profile(failure=failure)
        profiles = {}
        for number, rank in self._ranks.items():
            costs = {name: rank.cost(name) for name in rank.calls}
            if not is_marked:
                costs = {WHOLE_STEP: rank.whole_step(execution.metrics["predicted/step_s"])}
            peak_bytes = rank.place.timelines.memory.peak_bytes
            profiles[number] = RankProfile(costs, dict(rank.sizes), peak_bytes, dict(rank.steps))
        groups = self._groups[True] | (set() if is_marked else self._groups[False])  # a whole step contains all groups
        rank_profiles = [profiles[representative] for representative in self._classes]
        return Profile(rank_profiles, frozenset(groups), execution.metrics)

    def _find_refusal(self, execution: Execution, is_marked: bool) -> UserError | None:
        name = type(self._algorithm).__name__
        if not is_marked and (self._algorithm.servers() or not self._algorithm.synchronous):
            fix = "derive it from OuterAlgorithm, and call replica.train or replica.backward"
            return UserError(f"the passes of {name} cannot be timed apart from its messages: {fix}")
        if "predicted/step_s" not in execution.metrics:
            return UserError(execution.metrics.get("predicted/unknown", f"{name} takes no steps that could be timed"))
        return None
