"""Times collectives when a few simulated ranks represent all, including the traffic of sibling groups.

`symmetry.py` defines translations, classes and siblings. Take two pipeline stages with four replicas, on hosts with two
ranks each. The classes are the ranks 0 to 3 and 4 to 7, of which 0 and 4 are simulated. Translation 1 moves rank 0 to 1
and rank 4 to 5. So the group [0, 4] has the siblings [1, 5], [2, 6] and [3, 7], which load the links at the same time.

A plan and its siblings are solved in one of two ways:

- If the translations that map hosts to hosts also map these plans to themselves, one transfer is solved for all
  symmetric ones (`quotient.py`), together with whatever else is in flight.
- Otherwise, as in a tree, the plans of all siblings are solved together beforehand, and nothing else may use their
  links meanwhile.

If the ranks of a class do not end together, the one that ends last sets the pace. That is exact if the same rank, the
*leader*, ends last every time, since then no other rank of its class ever delays it. It is also exact if every exchange
involves all ranks, since each then waits for the last one. Otherwise the run is too slow by at most the sum of the
*spreads* between the first and the last ends, which must be negligible. `_judge` records them, and `verdict` decides.

Siblings have the same *colour* if a translation that keeps hosts whole moves one to the other. In the example, only the
translations 0 and 2 do, so [0, 4] and [2, 6] have one colour, and [1, 5] and [3, 7] another. A colour is stored as the
bytes of a mask of the translations that move the simulated rank into its siblings: [1, 0, 1, 0] and [0, 1, 0, 1].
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
from hardware.simulated.network.links import Ended, LinkTraffic, SharedLinks
from hardware.simulated.network.plans import Plan, TransferStep
from hardware.simulated.network.program import TransferProgram
from hardware.simulated.prediction.collapse.quotient import LinkKinds, quotient
from hardware.simulated.prediction.collapse.symmetry import HINT, CannotCollapse, Symmetry, keeping
from harness.errors import UserError

_SAME = 1e-11  # fraction of an exchange's duration below which two ends differ only by rounding
_NEGLIGIBLE = 1e-3  # fraction of a run's time by which taking the last rank's end every time may prolong it


@dataclass(frozen=True, eq=False)
class _Prepared:
    """A plan together with those of its sibling groups, ready to be carried out.

    Args:
        ends: for each class of the group and each translation, the index under which the solver reports the end of
            that rank, shape (classes, translations). Ranks that are solved as one have the same index. The module's
            example has [[0, 1, 0, 1], [2, 3, 2, 3]], so that `owners` is [0, 0, 1, 1], and `counts` is [2, 2].
        links: the links that are used. Of symmetric links, only the first is listed.
        colours: each colour of the siblings, with the links that its siblings use.
        program: the program of the ranks that represent all; None if all siblings are solved beforehand.
        taken_s: without a program, how long each rank of all siblings takes.
        carried: without a program, what each link carries: the fields of `LinkTraffic`; shape (4, links).
    """

    ends: np.ndarray
    links: np.ndarray
    colours: list[tuple[bytes, np.ndarray]]
    program: TransferProgram | None = None
    taken_s: np.ndarray | None = None
    carried: np.ndarray | None = None

    @cached_property
    def owners(self) -> list[int]:
        """For each index in `ends`, the row that has it, which is the number of its simulated rank in the group."""
        owners = np.zeros(int(self.ends.max()) + 1, np.int64)
        owners[self.ends] = np.arange(len(self.ends))[:, None]
        return owners.tolist()

    @cached_property
    def counts(self) -> list[int]:
        """For each row of `ends`, the number of different indices in it: the ends that its simulated rank waits for."""
        return np.bincount(np.array(self.owners)[np.unique(self.ends)], minlength=len(self.ends)).tolist()


class CollapsedLinks:
    """The links of a run in which only the first rank of each class is simulated.

    Attributes:
        cannot_rotate: whether the run has ended at an exchange that `rotate` does not allow.
    """

    cannot_rotate = False

    def __init__(self, network: Network, engine: Engine, symmetry: Symmetry) -> None:
        self._network = network
        self._engine = engine
        self._env = engine.env
        self._symmetry = symmetry  # all translations of the mesh; they decide which ranks are simulated
        self._hosts = network.hosts(symmetry.num_ranks)
        self._sites = network.sites(symmetry.num_ranks)
        self._across_hosts = keeping(symmetry, self._hosts, self._sites)  # the translations that keep hosts whole
        # Plans are reduced by these translations. Being fewer, they divide the ranks into finer classes. See `rotate`.
        self._fine = self._across_hosts
        self._links = SharedLinks(network, engine, symmetry.num_ranks)
        self._wires = network.wires(symmetry.num_ranks)
        self._kinds = LinkKinds(self._wires, self._wires.bandwidth_bytes_per_s)
        self._prepared: dict[tuple[Plan, bytes], _Prepared] = {}  # a cache, by plan and devices
        self._active: dict[int, _Prepared] = {}  # the plans in flight, by number
        self._number = 0  # the number of the plan that began last
        self._carried = np.zeros((4, len(self._wires.names)))  # the traffic of the plans that were solved beforehand
        self.begin_together()

    def rotate(self) -> None:
        """Assume that exchanges treat all ranks of a host equally, and solve the transfers of only one of them.

        NCCL's rings and all-to-alls do, but messages to the next rank do not. Call it before the first exchange.
        """
        self._fine = self._across_hosts.rotating(self._hosts, self._sites)

    def begin_together(self) -> None:
        """Record that all ranks of each class are at the same time now, whatever happened before."""
        self._leaders = np.ones(self._symmetry.size, bool)  # by translation, whether its ranks have always ended last
        self._has_subgroups = False  # whether an exchange has involved only some of the ranks
        self._spread_s = 0.0  # the largest spread so far
        self._together_s = self._env.now
        self._all_spreads_s = 0.0  # the sum of all plans' spreads
        # For each colour, this is a mask of the links that its siblings have used.
        self._colours = defaultdict[bytes, np.ndarray](partial(np.zeros, len(self._wires.names), bool))

    def carry(self, plan: Plan, devices: np.ndarray, ended: Ended) -> None:
        """Begin a plan, and those of its siblings, now.

        Args:
            devices: the ranks of the group, shape (ranks,).
            ended: is called with simulated ranks, numbered in the order of the group, shape (some,), once all transfers
                of these ranks and of the ranks that they represent have arrived.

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
        gathered = _Gathered(prepared, self._env, ended, self._judge, self._number)
        if prepared.program is not None:  # the reduced plan is solved now, with whatever else is in flight
            self._links.begin(prepared.program, gathered.over)
            return
        assert prepared.taken_s is not None and prepared.carried is not None
        self._carried += prepared.carried
        for taken_s in np.unique(prepared.taken_s).tolist():  # the ends are known, and only have to be scheduled
            indices = np.flatnonzero(prepared.taken_s == taken_s)
            event = self._env.timeout(taken_s)
            event.callbacks.append(partial(gathered.over, indices))

    def schedule_changes(self, origin_s: float) -> None:
        """Do nothing: a network whose links change cannot be collapsed."""

    def traffic(self) -> dict[str, LinkTraffic]:
        """Return what each link has carried so far, by name; of links that are symmetric, only the first."""
        first = self._kinds.first
        rows = self._links.carried()[:, self._kinds.first] + self._carried
        names = self._wires.names
        return {names[i]: LinkTraffic(*rows[:, i].tolist()) for i in np.flatnonzero(first == np.arange(len(first)))}

    def broken(self) -> list[str]:
        """Return an empty list: a network whose links break cannot be collapsed."""
        return []

    def verdict(self) -> str:
        """Return why the ranks simulated do not show the time of all ranks; empty if they do."""
        if not self._has_subgroups or self._all_spreads_s <= _NEGLIGIBLE * (self._env.now - self._together_s):
            return ""
        # Siblings without the leader do not wait for it, so in truth they may begin earlier than here. If they share a
        # link with its siblings, they may then delay it. So of two such colours, a leader must be in both or neither.
        leaders = self._leaders.copy()
        for (colour, links), (other_colour, other_links) in combinations(self._colours.items(), 2):
            if (links & other_links).any():
                is_in_colour = np.frombuffer(colour, bool)  # like `leaders`, it has a flag for each translation
                is_in_other_colour = np.frombuffer(other_colour, bool)
                leaders &= is_in_colour == is_in_other_colour
        if leaders.any():
            return ""
        spread = f"ranks that do the same work end exchanges up to {self._spread_s:.2g} s apart"
        fix = f"{HINT}, or let symmetric ranks fill whole hosts"
        return f"collapse: {spread}, and none is always the last, so one cannot represent all: {fix}"

    def _look_up(self, plan: Plan, devices: np.ndarray) -> _Prepared:
        """Return the prepared plan of a group, from the cache if possible."""
        key = plan, devices.tobytes()
        if key not in self._prepared:
            is_message = plan.num_ranks == 2 and len(plan.rounds) == 1 and len(plan.rounds[0][0].sources) == 1
            siblings = self._list_translations(devices) if is_message else self._symmetry.siblings(devices)
            self._check_hosts(siblings)
            self._prepared[key] = self._prepare(plan, devices, siblings)
        return self._prepared[key]

    def _list_translations(self, devices: np.ndarray) -> np.ndarray:
        """Return a message's two ranks under each translation. Unlike siblings, such pairs may overlap."""
        return self._symmetry.translated(devices[None, :], np.arange(self._symmetry.size)[:, None])

    def _check_hosts(self, siblings: np.ndarray) -> None:
        """Refuse symmetric groups that lie differently on hosts, for which a library would choose different plans."""
        for name, places in (("hosts", self._hosts[siblings]), ("sites", self._sites[siblings])):
            if places.shape[1] <= 64:  # both branches give the same result; this one compares all pairs of ranks
                first = (places[:, :, None] == places[:, None, :]).argmax(2)
            else:
                first = _find_first_on_host(places)
            if (first != first[0]).any():
                groups = f"symmetric groups, such as {siblings[0].tolist()[:4]} ..."
                raise CannotCollapse(f"collapse: {groups}, are placed differently on {name}: {HINT}")

    def _prepare(self, plan: Plan, devices: np.ndarray, siblings: np.ndarray) -> _Prepared:
        """Reduce a plan so that one transfer stands for all symmetric ones. If that fails, solve all its siblings."""
        classes = self._symmetry.classes[devices]
        simulated = devices[classes == devices]
        translations = np.arange(self._symmetry.size)
        ranks_by_class = self._symmetry.translated(simulated[:, None], translations[None, :])  # (classes, translations)
        reduced = quotient(plan, siblings, self._fine.cut_for(devices), self._wires, self._kinds)
        if reduced is None:
            self._check_rotation(plan, devices, siblings)
            return self._prepare_all_siblings(plan, siblings, ranks_by_class)

        def find_links(ranks: np.ndarray) -> np.ndarray:
            """Return the links over which these global ranks send."""
            return _find_used_links(reduced.program, np.isin(reduced.ranks, self._fine.classes[ranks]))

        solved_ranks = self._fine.classes[ranks_by_class]  # each rank is replaced by the one that is solved for it
        ends = np.searchsorted(reduced.ranks, solved_ranks)
        colours = self._find_colours(siblings, ranks_by_class[0], find_links)
        return _Prepared(ends, reduced.links, colours, reduced.program)

    def _check_rotation(self, plan: Plan, devices: np.ndarray, siblings: np.ndarray) -> None:
        """End the run if `rotate` is the reason why a plan cannot be reduced."""
        if self._fine.size > self._across_hosts.size:
            kinds = LinkKinds(self._wires, self._wires.bandwidth_bytes_per_s)
            if quotient(plan, siblings, self._across_hosts.cut_for(devices), self._wires, kinds) is not None:
                self.cannot_rotate = True
                raise UserError("collapse: an exchange treats the ranks of a host differently")

    def _prepare_all_siblings(self, plan: Plan, siblings: np.ndarray, ranks_by_class: np.ndarray) -> _Prepared:
        """Solve the plans of all siblings beforehand. `ranks_by_class` has a row for each class of the group."""

        def find_links(ranks: np.ndarray) -> np.ndarray:
            """Return the links that are used by the siblings whose first rank is among these."""
            groups = siblings[np.isin(siblings[:, 0], ranks)]
            used = [np.zeros(0, np.int64)]
            for step, _ in plan.rounds:
                endpoints = groups[:, step.sources].ravel(), groups[:, step.destinations].ravel()
                used.append(self._wires.route(*endpoints).ravel())
            links = np.unique(np.concatenate(used))
            return np.unique(self._kinds.first[links[links >= 0]])

        order = np.argsort(siblings.ravel())
        ends = order[np.searchsorted(siblings.ravel(), ranks_by_class, sorter=order)]  # indices among all siblings
        colours = self._find_colours(siblings, ranks_by_class[0], find_links)
        return _Prepared(ends, find_links(siblings.ravel()), colours, None, *self._solve_siblings(plan, siblings))

    def _find_colours(
        self, siblings: np.ndarray, class_ranks: np.ndarray, find_links: Callable[[np.ndarray], np.ndarray]
    ) -> list[tuple[bytes, np.ndarray]]:
        """Return each colour with its links. `class_ranks` has the ranks of one of the classes, by translation."""
        rows_by_classes: dict[bytes, list[int]] = {}  # the rows of `siblings`, by their classes under `_fine`
        for number, row in enumerate(np.sort(self._fine.classes[siblings], axis=1)):
            rows_by_classes.setdefault(np.unique(row).tobytes(), []).append(number)
        colours = []
        for rows in rows_by_classes.values():
            ranks = siblings[rows].ravel()
            colours.append((np.isin(class_ranks, ranks).tobytes(), find_links(ranks)))
        return colours

    def _solve_siblings(self, plan: Plan, siblings: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return how long each rank of all siblings takes if nothing else is in flight, and what the links carry."""
        quiet = _Quiet()
        links = SharedLinks(self._network, quiet, self._symmetry.num_ranks)  # type: ignore[arg-type]
        taken_s = np.zeros(siblings.size)

        def ended(indices: np.ndarray) -> None:
            taken_s[indices] = quiet.env.now

        links.carry(_put_side_by_side(plan, len(siblings)), siblings.ravel(), ended)
        quiet.env.run()
        return taken_s, links.carried()

    def _check_links_free(self, prepared: _Prepared) -> None:
        """Refuse a plan that shares a link with one in flight, if either of the two was solved beforehand."""
        for other in self._active.values():
            if prepared.program is not None and other.program is not None:
                continue
            if len(np.intersect1d(prepared.links, other.links)):
                exchange = "an exchange whose ranks play different roles, such as one along a tree"
                problem = f"{exchange}, overlaps with another on the same links, which is not modelled"
                raise CannotCollapse(f"collapse: {problem}: {HINT}")

    def _judge(self, number: int, ends_s: np.ndarray) -> None:
        """Record the spread of a plan that has ended, and keep only those leaders that have ended last in it."""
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
        ended: is called with each simulated rank once all the ranks that it represents have ended.
        judge: is called with `number` and with how long each rank took, once all ranks have ended.
        number: identifies the plan among those in flight.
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
        self._left = list(prepared.counts)  # for each simulated rank, how many ends it still waits for
        self._taken_s = np.zeros(len(self._owners))

    def over(self, indices: np.ndarray, _: object = None) -> None:
        """Record that the ranks with these indices end now. As a callback of SimPy it also gets the event."""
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

    def repeat_step(step: TransferStep) -> TransferStep:
        sources = (shifts[:, None] + step.sources).ravel()
        return TransferStep(sources, (shifts[:, None] + step.destinations).ravel(), np.tile(step.payload_bytes, times))

    hosts = None if plan.hosts is None else np.tile(plan.hosts, times)
    rounds = tuple((repeat_step(step), repeats) for step, repeats in plan.rounds)
    return replace(plan, num_ranks=times * plan.num_ranks, rounds=rounds, hosts=hosts)


def _find_used_links(program: TransferProgram, is_sender: np.ndarray) -> np.ndarray:
    """Return the links over which some ranks of a program send. `is_sender` is a mask of these ranks."""
    routes = [np.zeros(0, np.int64)]
    for offsets in program.offsets:
        for rank in np.flatnonzero(is_sender):
            for send in program.sends[offsets[rank] : offsets[rank + 1]]:
                routes.append(program.routes[send["route"] : send["route"] + send["hops"]])
    return np.unique(np.concatenate(routes))


def _find_first_on_host(hosts: np.ndarray) -> np.ndarray:
    """Return, for each rank of each group, the index of the first rank on its host."""
    by_group = (np.unique(row, return_index=True, return_inverse=True) for row in hosts)
    return np.stack([first_of_host[host_of_rank] for _, first_of_host, host_of_rank in by_group])
