"""Links that a collective can *reserve*: it takes its known time, without events, if nothing else uses them meanwhile.

Collectives between hosts share their network cards with a pipeline's messages. A long run reserves the cards anyway. It
is then too fast by about the time in which both have used the cards, and is repeated if that time is not small.
"""

from collections import Counter, defaultdict
from collections.abc import Hashable
from dataclasses import dataclass
from typing import Any, override

import numpy as np

from hardware.simulated.engine.engine import Engine
from hardware.simulated.network.base import Network
from hardware.simulated.network.links import Ended
from hardware.simulated.network.plans import Plan
from hardware.simulated.prediction.collapse.links import CollapsedLinks
from hardware.simulated.prediction.collapse.symmetry import Symmetry
from hardware.simulated.prediction.replay.solved import ROUNDING, SolvedLinks

LONG_RUN = 1000  # collectives that tapes have issued one by one, after which links between hosts are reserved too
_TOLERATED = 0.02  # fraction of a run's time in which messages may have met reserved collectives between hosts
_NO_RANK = -1  # reserves links, but no device
_FIRST = np.zeros(1, np.int64)  # the one simulated rank of a group


@dataclass(frozen=True, eq=False)
class LoneCollective:
    """A collective that has its links to itself.

    Args:
        links: the numbers of these links.
        is_inside: whether its ranks are on one host.
    """

    taken_s: float
    links: frozenset[int]
    program: Any
    is_inside: bool = True


class ReservedLinks(CollapsedLinks):
    """Collapsed links that remember when they were used, and by whom.

    Attributes:
        reserves: whether a collective on links that no other group has used takes its known time without the solver.
        issued: the collectives that tapes have issued one by one.
    """

    reserves = False
    issued = 0

    def __init__(self, network: Network, engine: Engine, symmetry: Symmetry) -> None:
        super().__init__(network, engine, symmetry)
        # A group is identified by the bytes of its ranks.
        self._alone: dict[tuple[Plan, bytes], LoneCollective | None] = {}
        self._uses: dict[tuple[Plan, bytes], list[tuple[float, float]]] = defaultdict(list)  # unreserved intervals
        # the reserved intervals, by the rank that has reserved and the set of links
        self._reserved: dict[tuple[int, frozenset[int]], list[tuple[float, float]]] = defaultdict(list)
        self._between_s = defaultdict[Hashable, float](float)  # their seconds in collectives between hosts
        self._users: dict[int, set[bytes]] = defaultdict(set)  # the groups that have used each link
        self._shared: set[bytes] = set()  # the groups that have shared a link with another
        self._links: SolvedLinks = SolvedLinks(network, engine, symmetry.num_ranks)

    @property
    def is_long_run(self) -> bool:
        """Whether collectives between hosts may be reserved."""
        return self.issued >= LONG_RUN

    def alone(self, plan: Plan, devices: np.ndarray) -> LoneCollective | None:
        """Return the time and the links of a plan on an idle network; None unless it is likely to have them to itself.

        That is likely if its ranks end together, and lie on hosts where all ranks do the same.
        """
        key = plan, devices.tobytes()
        if key not in self._alone:
            prepared = self._look_up(plan, devices)
            neighbours = np.isin(self._hosts, hosts := self._hosts[devices])
            classes = self._symmetry.classes
            is_one_class = len(devices) > 1 and np.ptp(classes[neighbours]) == 0
            taken_s = self._links.solved(prepared.program)[0] if is_one_class and prepared.program is not None else None
            links = frozenset(prepared.links.tolist())
            for users in (self._users[link] for link in links):
                users.add(key[1])
                self._shared |= users if len(users) > 1 else set()
            is_inside = not np.ptp(hosts)  # all ranks are on one host
            self._alone[key] = None if taken_s is None else LoneCollective(taken_s, links, prepared.program, is_inside)
        return self._alone[key]

    def reserve(self, rank: int, counts: Counter[LoneCollective], begin_s: float, end_s: float) -> None:
        """Note that a rank has carried out these collectives between two times, as if they were alone."""
        key = rank, frozenset().union(*(alone.links for alone in counts))
        for alone, times in counts.items():
            self._links.count(alone.program, times)
            self._between_s[key] += 0.0 if alone.is_inside else times * alone.taken_s
        self._reserved[key].append((begin_s, end_s))

    def were_alone(self) -> bool:
        """Return whether no other exchange has used reserved links, or shared the device of a rank that reserved."""
        met_s = defaultdict[int, float](float)  # by rank: the estimated time in which messages met its collectives
        for (rank, reserved), intervals in self._reserved.items():
            windows = np.array(intervals)
            between_s = self._between_s[rank, reserved]
            for key, uses in self._uses.items():
                devices = np.frombuffer(key[1], np.int64)
                plan = key[0]
                is_message = plan.num_ranks == 2 and len(plan.rounds) == 1 and len(plan.rounds[0][0].sources) == 1
                if reserved.isdisjoint(self._prepared[key].links.tolist()) and (is_message or rank not in devices):
                    continue
                if len(overlaps := _find_overlaps(windows, np.array(uses).reshape(-1, 2))):
                    if not (is_message and between_s):  # only messages may overlap, and only between hosts
                        return False
                    met_s[rank] += np.diff(overlaps).sum() * between_s / np.diff(windows).sum()
        return max(met_s.values(), default=0.0) <= _TOLERATED * self._env.now

    @override
    def carry(self, plan: Plan, devices: np.ndarray, ended: Ended) -> None:
        alone = self.alone(plan, devices) if self.reserves else None
        begin_s = self._env.now
        has_own_links = devices.tobytes() not in self._shared
        if alone and alone.is_inside and has_own_links and self._has_carried(plan, devices):
            self.reserve(_NO_RANK, Counter([alone]), begin_s, begin_s + alone.taken_s)
            self._env.timeout(alone.taken_s).callbacks.append(lambda _: ended(_FIRST))
            return
        uses = self._uses[plan, devices.tobytes()]

        def note_end(indices: np.ndarray) -> None:
            uses.append((begin_s, self._env.now))
            ended(indices)

        super().carry(plan, devices, note_end)

    def _has_carried(self, plan: Plan, devices: np.ndarray) -> bool:
        """Return whether a plan has been carried before, so that `verdict` knows its links."""
        return (plan, devices.tobytes()) in self._uses


def _find_overlaps(windows: np.ndarray, uses: np.ndarray) -> np.ndarray:
    """Return the uses that overlap a window. Both have shape (intervals, 2); windows begin and end in order."""
    following = np.searchsorted(windows[:, 1], uses[:, 0] * (1 + ROUNDING), "right")
    begins_s = np.append(windows[:, 0], np.inf)[following]
    return uses[begins_s < uses[:, 1] * (1 - ROUNDING)]
