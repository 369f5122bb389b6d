"""Times collectives when a few simulated ranks represent all, including the traffic of sibling groups.

There are three cases, by what can be shown of a plan and its siblings on the links:

- Translations that map hosts to hosts map the whole plan to itself: one transfer is solved for all symmetric ones
  (`quotient.py`), together with whatever else is in flight.
- They do not, as in a tree: the plans of all siblings are solved together beforehand, and nothing else may use their
  links meanwhile.
- If the ranks of a class do not end together, the one that ends last sets the pace. That is exact if the same rank, the
  leader, ends last every time, since then no other rank of its class ever delays it. It also holds if every exchange
  involves all ranks, since each then waits for the last one. Otherwise the run is too slow by at most the sum of these
  differences, which must be negligible; see `verdict`.
"""

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cached_property, partial
from itertools import combinations

import numpy as np
import simpy

from hardware.simulated.engine.engine import Engine
from hardware.simulated.network.base import Network
from hardware.simulated.network.links import Ended, Links, Traffic
from hardware.simulated.network.plans import Plan, Step
from hardware.simulated.network.program import Program
from hardware.simulated.prediction.collapse.quotient import LinkKinds, quotient
from hardware.simulated.prediction.collapse.symmetry import HINT, CannotCollapse, Symmetry, keeping
from harness.errors import UserError

_SAME = 1e-11  # fraction of an exchange's duration below which two ends differ only by rounding
_NEGLIGIBLE = 1e-3  # fraction of a run's time by which taking the last rank's end every time may prolong it


@dataclass(frozen=True, eq=False)
class _Prepared:
    """A plan together with those of its sibling groups, ready to be carried out.

    Args:
        ends: for each class of the group and each translation, the index of the rank whose end counts, shape (classes,
            translations).
        links: the links that are used, each the first of its kind.
        colours: for each kind of sibling, the translations that lead into it, and its links.
        program: the program of the ranks that represent all; None if all siblings are solved beforehand.
        taken_s: in that case, how long each of their ranks takes.
        carried: in that case, what each link carries: the fields of `Traffic`; shape (4, links).
    """

    ends: np.ndarray
    links: np.ndarray
    colours: list[tuple[bytes, np.ndarray]]
    program: Program | None = None
    taken_s: np.ndarray | None = None
    carried: np.ndarray | None = None

    @cached_property
    def owners(self) -> list[int]:
        """For each rank whose end counts, the row of `ends` that has it."""
        owners = np.zeros(int(self.ends.max()) + 1, np.int64)
        owners[self.ends] = np.arange(len(self.ends))[:, None]
        return owners.tolist()

    @cached_property
    def counts(self) -> list[int]:
        """For each row of `ends`, the number of its different ranks."""
        return np.bincount(np.array(self.owners)[np.unique(self.ends)], minlength=len(self.ends)).tolist()


class CollapsedLinks:
    """The links of a run in which only the first rank of each class is simulated.

    Args:
        network: the links.
        engine: the engine whose clock applies.
        symmetry: the classes of ranks, and the translations between them.

    Attributes:
        cannot_rotate: whether the run has ended at an exchange that `rotate` does not allow.
    """

    cannot_rotate = False

    def __init__(self, network: Network, engine: Engine, symmetry: Symmetry) -> None:
        self._network = network
        self._engine = engine
        self._env = engine.env
        self._symmetry = symmetry
        self._hosts = network.hosts(symmetry.num_ranks)
        self._sites = network.sites(symmetry.num_ranks)
        self._fine = self._across_hosts = keeping(symmetry, self._hosts, self._sites)
        self._links = Links(network, engine, symmetry.num_ranks)
        self._wires = network.wires(symmetry.num_ranks)
        self._kinds = LinkKinds(self._wires, self._wires.bandwidth_bytes_per_s)
        self._prepared: dict[tuple[Plan, bytes], _Prepared] = {}
        self._active: dict[int, _Prepared] = {}
        self._number = 0
        self._carried = np.zeros((4, len(self._wires.names)))
        self.begin_together()

    def rotate(self) -> None:
        """Assume that exchanges treat all ranks of a host equally, and solve the transfers of only one of them.

        NCCL's rings and all-to-alls do, but messages to the next rank do not. Call it before the first exchange.
        """
        self._fine = self._across_hosts.rotating(self._hosts, self._sites)

    def begin_together(self) -> None:
        """Record that all ranks of each class are at the same time now, whatever happened before."""
        self._leaders = np.ones(self._symmetry.size, bool)
        self._has_subgroups = False
        self._spread_s = 0.0
        self._together_s = self._env.now
        self._all_spreads_s = 0.0
        self._colours = defaultdict[bytes, np.ndarray](partial(np.zeros, len(self._wires.names), bool))

    def carry(self, plan: Plan, devices: np.ndarray, ended: Ended) -> None:
        """Begin a plan, and those of its siblings, now.

        Args:
            plan: the transfers.
            devices: the ranks of the group, shape (ranks,).
            ended: called with simulated ranks, numbered in the order of the group, shape (some,), when everything has
                arrived that they and the ranks they represent send and receive.

        Raises:
            UserError: if the cost of the plan cannot be derived from the ranks simulated.
        """
        prepared = self._look_up(plan, devices)
        self._check_links_free(prepared)
        self._has_subgroups |= 1 < len(devices) < self._symmetry.num_ranks
        self._number += 1
        self._active[self._number] = prepared
        for colour, links in prepared.colours:
            self._colours[colour][links] = True
        if prepared.program is not None:
            gathered = _Gathered(prepared, self._env, ended, self._judge, self._number)
            self._links.begin(prepared.program, gathered.over)
            return
        assert prepared.taken_s is not None and prepared.carried is not None
        self._carried += prepared.carried
        gathered = _Gathered(prepared, self._env, ended, self._judge, self._number)
        for taken_s in np.unique(prepared.taken_s).tolist():
            indices = np.flatnonzero(prepared.taken_s == taken_s)
            event = self._env.timeout(taken_s)
            event.callbacks.append(partial(gathered.over, indices))

    def schedule_changes(self, origin_s: float) -> None:
        """Do nothing: a network whose links change cannot be collapsed."""

    def traffic(self) -> dict[str, Traffic]:
        """Return what each link has carried so far, by name; of links that are symmetric, only the first."""
        first = self._kinds.first
        rows = self._links.carried()[:, self._kinds.first] + self._carried
        names = self._wires.names
        return {names[i]: Traffic(*rows[:, i].tolist()) for i in np.flatnonzero(first == np.arange(len(first)))}

    def broken(self) -> list[str]:
        """Return an empty list: a network whose links break cannot be collapsed."""
        return []

    def verdict(self) -> str:
        """Return why the ranks simulated do not show the time of all ranks; empty if they do."""
        if not self._has_subgroups or self._all_spreads_s <= _NEGLIGIBLE * (self._env.now - self._together_s):
            return ""
        leaders = self._leaders.copy()
        for (colour, links), (other_colour, other_links) in combinations(self._colours.items(), 2):
            if (links & other_links).any():  # a group without the leader may begin earlier and delay it
                leaders &= np.frombuffer(colour, bool) == np.frombuffer(other_colour, bool)
        if leaders.any():
            return ""
        return (
            f"collapse: ranks that do the same work end exchanges up to {self._spread_s:.2g} s apart, and none is "
            f"always the last, so one cannot represent all: {HINT}, or let symmetric ranks fill whole hosts"
        )

    def _look_up(self, plan: Plan, devices: np.ndarray) -> _Prepared:
        key = plan, devices.tobytes()
        if key not in self._prepared:
            is_message = plan.num_ranks == 2 and len(plan.rounds) == 1 and len(plan.rounds[0][0].sources) == 1
            siblings = self._list_translations(devices) if is_message else self._symmetry.siblings(devices)
            self._check_hosts(siblings)
            self._prepared[key] = self._prepare(plan, devices, siblings)
        return self._prepared[key]

    def _list_translations(self, devices: np.ndarray) -> np.ndarray:
        return self._symmetry.translated(devices[None, :], np.arange(self._symmetry.size)[:, None])

    def _check_hosts(self, siblings: np.ndarray) -> None:
        """Refuse symmetric groups that lie differently on hosts, for which a library would choose different plans."""
        for name, places in (("hosts", self._hosts[siblings]), ("sites", self._sites[siblings])):
            if places.shape[1] <= 64:
                first = (places[:, :, None] == places[:, None, :]).argmax(2)  # equals `_find_first_on_host`
            else:
                first = _find_first_on_host(places)
            if (first != first[0]).any():
                groups = f"symmetric groups, such as {siblings[0].tolist()[:4]} ..."
                raise CannotCollapse(f"collapse: {groups}, are placed differently on {name}: {HINT}")

    def _prepare(self, plan: Plan, devices: np.ndarray, siblings: np.ndarray) -> _Prepared:
        """Reduce a plan to one transfer for all symmetric ones if that is possible, else solve all its siblings."""
        classes = self._symmetry.classes[devices]
        simulated = devices[classes == devices]
        everyone = self._symmetry.translated(simulated[:, None], np.arange(self._symmetry.size)[None, :])
        reduced = quotient(plan, siblings, self._fine.cut_for(devices), self._wires, self._kinds)
        if reduced is None:
            self._check_rotation(plan, devices, siblings)
            return self._prepare_all_siblings(plan, siblings, everyone)

        def find_links(ranks: np.ndarray) -> np.ndarray:
            return _find_used_links(reduced.program, np.isin(reduced.ranks, self._fine.classes[ranks]))

        ends = np.searchsorted(reduced.ranks, self._fine.classes[everyone])
        return _Prepared(ends, reduced.links, self._find_colours(siblings, everyone[0], find_links), reduced.program)

    def _check_rotation(self, plan: Plan, devices: np.ndarray, siblings: np.ndarray) -> None:
        """End the run if a plan that cannot be reduced could have been without `rotate`."""
        if self._fine.size > self._across_hosts.size:
            kinds = LinkKinds(self._wires, self._wires.bandwidth_bytes_per_s)
            if quotient(plan, siblings, self._across_hosts.cut_for(devices), self._wires, kinds) is not None:
                self.cannot_rotate = True
                raise UserError("collapse: an exchange treats the ranks of a host differently")

    def _prepare_all_siblings(self, plan: Plan, siblings: np.ndarray, everyone: np.ndarray) -> _Prepared:
        """Prepare a plan by solving those of all siblings beforehand, transfer by transfer."""

        def find_links(ranks: np.ndarray) -> np.ndarray:
            groups = siblings[np.isin(siblings[:, 0], ranks)]
            used = [np.zeros(0, np.int64)]
            for step, _ in plan.rounds:
                ends = groups[:, step.sources].ravel(), groups[:, step.destinations].ravel()
                used.append(self._wires.route(*ends).ravel())
            links = np.unique(np.concatenate(used))
            return np.unique(self._kinds.first[links[links >= 0]])

        order = np.argsort(siblings.ravel())
        ends = order[np.searchsorted(siblings.ravel(), everyone, sorter=order)]
        colours = self._find_colours(siblings, everyone[0], find_links)
        return _Prepared(ends, find_links(siblings.ravel()), colours, None, *self._solve_siblings(plan, siblings))

    def _find_colours(
        self, siblings: np.ndarray, class_ranks: np.ndarray, find_links: Callable[[np.ndarray], np.ndarray]
    ) -> list[tuple[bytes, np.ndarray]]:
        """Return, for each kind of sibling, the translations that lead into it, and the links it uses."""
        kinds: dict[bytes, list[int]] = {}
        for number, row in enumerate(np.sort(self._fine.classes[siblings], axis=1)):
            kinds.setdefault(np.unique(row).tobytes(), []).append(number)
        colours = []
        for rows in kinds.values():
            ranks = siblings[rows].ravel()
            colours.append((np.isin(class_ranks, ranks).tobytes(), find_links(ranks)))
        return colours

    def _solve_siblings(self, plan: Plan, siblings: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return how long each rank of all siblings takes if nothing else is in flight, and what the links carry."""
        quiet = _Quiet()
        links = Links(self._network, quiet, self._symmetry.num_ranks)  # type: ignore[arg-type]
        taken_s = np.zeros(siblings.size)

        def ended(indices: np.ndarray) -> None:
            taken_s[indices] = quiet.env.now

        links.carry(_put_side_by_side(plan, len(siblings)), siblings.ravel(), ended)
        quiet.env.run()
        return taken_s, links.carried()

    def _check_links_free(self, prepared: _Prepared) -> None:
        for other in self._active.values():
            if prepared.program is not None and other.program is not None:
                continue
            if len(np.intersect1d(prepared.links, other.links)):
                raise CannotCollapse(
                    f"collapse: an exchange whose ranks play different roles, such as one along a tree, overlaps with "
                    f"another on the same links, which is not modelled: {HINT}"
                )

    def _judge(self, number: int, ends_s: np.ndarray) -> None:
        """Record which ranks set the pace in a plan that has ended."""
        prepared = self._active.pop(number)
        if max(prepared.counts) == 1:  # one end stands for a whole class
            return
        by_class = ends_s[prepared.ends]  # (classes, translations)
        last_s = by_class.max(1, keepdims=True)
        spread_s = float((last_s - by_class).max())
        if spread_s > _SAME * float(last_s.max()):
            self._spread_s = max(self._spread_s, spread_s)
            self._all_spreads_s += spread_s
            self._leaders &= (by_class >= last_s * (1 - _SAME)).all(0)


class _Gathered:
    """Waits for the ends of all ranks that the simulated ones represent.

    Args:
        prepared: the plan.
        env: the clock.
        ended: called with those simulated ranks for which all the ranks they represent have ended.
        judge: called with the number and with how long each rank took, when all have ended.
        number: the number of the plan.
    """

    def __init__(
        self,
        prepared: _Prepared,
        env: simpy.Environment,
        ended: Ended,
        judge: Callable[[int, np.ndarray], None],
        number: int,
    ) -> None:
        self._env = env
        self._ended = ended
        self._judge = judge
        self._number = number
        self._begin_s = env.now
        self._owners = prepared.owners
        self._left = list(prepared.counts)
        self._taken_s = np.zeros(len(self._owners))

    def over(self, indices: np.ndarray, _: object = None) -> None:
        """Record that these ranks of the program end now."""
        self._taken_s[indices] = self._env.now - self._begin_s
        owners = [self._owners[index] for index in indices.tolist()]
        for owner in owners:
            self._left[owner] -= 1
        if not any(self._left):
            self._judge(self._number, self._taken_s)
        finished = sorted({owner for owner in owners if not self._left[owner]})
        if finished:
            self._ended(np.array(finished))


class _Quiet:
    """A stand-in for the engine, with a clock on which only this plan runs."""

    def __init__(self) -> None:
        self.env = simpy.Environment(0.0)  # compiled code would be compiled once more for an integer

    def next_s(self) -> float:
        """Return the virtual time of the next event."""
        return self.env.peek()


def _put_side_by_side(plan: Plan, times: int) -> Plan:
    """Return the plan in which this many groups carry out the given one at the same time."""
    shifts = np.arange(times) * plan.num_ranks  # the first rank of each group

    def repeat_step(step: Step) -> Step:
        sources = (shifts[:, None] + step.sources).ravel()
        return Step(sources, (shifts[:, None] + step.destinations).ravel(), np.tile(step.payload_bytes, times))

    hosts = None if plan.hosts is None else np.tile(plan.hosts, times)
    rounds = tuple((repeat_step(step), repeats) for step, repeats in plan.rounds)
    return replace(plan, num_ranks=times * plan.num_ranks, rounds=rounds, hosts=hosts)


def _find_used_links(program: Program, sources: np.ndarray) -> np.ndarray:
    """Return the links over which these ranks of a program send."""
    routes = [np.zeros(0, np.int64)]
    for offsets in program.offsets:
        for rank in np.flatnonzero(sources):
            for send in program.sends[offsets[rank] : offsets[rank + 1]]:
                routes.append(program.routes[send["route"] : send["route"] + send["hops"]])
    return np.unique(np.concatenate(routes))


def _find_first_on_host(hosts: np.ndarray) -> np.ndarray:
    """Return, for each rank of each group, the index of the first rank on its host."""
    return np.stack([np.unique(row, return_index=True)[1][np.unique(row, return_inverse=True)[1]] for row in hosts])
