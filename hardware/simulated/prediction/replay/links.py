"""Links on which a collective can be given its known duration, without events, if nothing else uses them meanwhile."""

from collections import Counter, defaultdict
from dataclasses import dataclass
from typing import Any

import numpy as np
from typing_extensions import override

from hardware.simulated.engine.engine import Engine
from hardware.simulated.network.base import Network
from hardware.simulated.network.collapsed import CollapsedLinks
from hardware.simulated.network.links import Ended
from hardware.simulated.network.plans import Plan
from hardware.simulated.prediction.replay.solved import ROUNDING, SolvedLinks
from hardware.simulated.prediction.symmetry import Symmetry

_NO_RANK = -1  # reserves links, but no device
_FIRST = np.zeros(1, np.int64)  # the one simulated rank of a group


@dataclass(frozen=True, eq=False)
class Alone:
    """A collective that has its links to itself.

    Args:
        links: the numbers of these links.
    """

    taken_s: float
    links: frozenset[int]
    program: Any


class ReservedLinks(CollapsedLinks):
    """Collapsed links that remember when they were used, and by whom.

    Attributes:
        reserves: whether a collective on links that no other group has used takes its known time without the solver.
    """

    reserves = False

    def __init__(self, network: Network, engine: Engine, symmetry: Symmetry) -> None:
        super().__init__(network, engine, symmetry)
        self._alone: dict[tuple[Plan, bytes], Alone | None] = {}
        self._uses: dict[tuple[Plan, bytes], list[tuple[float, float]]] = defaultdict(list)
        self._reserved: dict[tuple[int, frozenset[int]], list[tuple[float, float]]] = defaultdict(list)
        self._users: dict[int, set[bytes]] = defaultdict(set)  # the groups that have used each link
        self._shared: set[bytes] = set()  # the groups that have shared a link with another
        self._links: SolvedLinks = SolvedLinks(network, engine, symmetry.num_ranks)

    def alone(self, plan: Plan, devices: np.ndarray) -> Alone | None:
        """Return what a plan takes on idle links; None unless it is likely to have them to itself.

        That is so if its ranks end together, and lie on a host where all ranks do the same.
        """
        key = plan, devices.tobytes()
        if key not in self._alone:
            prepared = self._look_up(plan, devices)
            neighbours, classes = self._hosts == self._hosts[devices[0]], self._symmetry.classes
            is_own = len(devices) > 1 and neighbours[devices].all() and np.ptp(classes[neighbours]) == 0
            taken_s = self._links.solved(prepared.program)[0] if is_own and prepared.program is not None else None
            links = frozenset(prepared.links.tolist())
            for users in (self._users[link] for link in links):
                users.add(key[1])
                self._shared |= users if len(users) > 1 else set()
            self._alone[key] = None if taken_s is None else Alone(taken_s, links, prepared.program)
        return self._alone[key]

    def reserve(self, rank: int, counts: Counter[Alone], begin_s: float, end_s: float) -> None:
        """Note that a rank has carried out these collectives between two times, as if they were alone."""
        for each, times in counts.items():
            self._links.count(each.program, times)
        self._reserved[rank, frozenset().union(*(each.links for each in counts))].append((begin_s, end_s))

    def were_alone(self) -> bool:
        """Return whether no other exchange has used reserved links, or shared the device of a rank that reserved."""
        for key, uses in self._uses.items():
            devices, links = np.frombuffer(key[1], np.int64), self._prepared[key].links.tolist()
            is_message = key[0].num_ranks == 2 and len(key[0].rounds) == 1 and len(key[0].rounds[0][0].sources) == 1
            for (rank, reserved), windows in self._reserved.items():
                meets = not reserved.isdisjoint(links) or (not is_message and rank in devices)
                if meets and _overlap(np.array(windows), np.array(uses)):
                    return False
        return True

    @override
    def carry(self, plan: Plan, devices: np.ndarray, ended: Ended) -> None:
        alone, begin_s = self.alone(plan, devices) if self.reserves else None, self._env.now
        if alone is not None and devices.tobytes() not in self._shared and self._has_carried(plan, devices):
            self.reserve(_NO_RANK, Counter([alone]), begin_s, begin_s + alone.taken_s)
            self._env.timeout(alone.taken_s).callbacks.append(lambda _: ended(_FIRST))
            return
        uses = self._uses[plan, devices.tobytes()]

        def noted(indices: np.ndarray) -> None:
            uses.append((begin_s, self._env.now))
            ended(indices)

        super().carry(plan, devices, noted)

    def _has_carried(self, plan: Plan, devices: np.ndarray) -> bool:
        """Return whether a plan has been carried before, so that `verdict` knows its links."""
        return (plan, devices.tobytes()) in self._uses


def _overlap(windows: np.ndarray, uses: np.ndarray) -> bool:
    """Return whether a use overlaps a window. Both have shape (intervals, 2); windows begin and end in order."""
    if not len(uses):
        return False
    following = np.searchsorted(windows[:, 1], uses[:, 0] * (1 + ROUNDING), "right")
    begins_s = np.append(windows[:, 0], np.inf)[following]
    return bool((begins_s < uses[:, 1] * (1 - ROUNDING)).any())
