"""Charges the costs of a large model's work to the ranks that train a small model."""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from functools import partial
from typing import override

from hardware.simulated.communication.sizing import FREE, Size
from hardware.simulated.devices.streams import StreamDevice
from hardware.simulated.execution.follower import Follower
from hardware.simulated.execution.place import SimulatedPlace
from hardware.simulated.execution.simulation import Simulation
from hardware.simulated.timed_as.profile import AFTER, PASSES, WHOLE_STEP, Cost, Profile, RankProfile
from hardware.simulated.timed_as.sizes import CallSites, LargeSizes, Site
from harness.core.declarations.inner_work import watched_by
from harness.environment.torch_private import _disable_current_modes
from harness.errors import UserError


class ProfilePlayer(Follower):
    """Times the small model's run: each piece of work is charged the large model's time instead of its own.

    The small model's collectives still make the ranks of a replica wait for each other, so that the slowest one sets
    their pace.

    Args:
        batch_size: the batch size with which the profile was recorded.
        kernels: the number of large kernels in a step, each of which draws its own jitter.

    Attributes:
        steps_before: the steps before a synchronous run's checkpoint, or 0; None for an asynchronous run.
    """

    def __init__(self, profile: Profile, batch_size: int, kernels: int) -> None:
        self._profile = profile
        self._batch_size = batch_size
        self._kernels = kernels
        self.steps_before: int | None = None

    @override
    def begin(self, simulation: Simulation) -> None:
        self._machine = simulation.machine
        self._paces = simulation.paces
        self._sizes = [LargeSizes(self._list_sizes_from_checkpoint(rank)) for rank in self._profile.ranks]
        self._calls = [Counter[Site]() for _ in self._sizes]  # the calls in each rank's current step
        self._checked = [set[Site]() for _ in self._sizes]  # the call sites that `_check_calls` has compared
        self._sites = [CallSites() for _ in self._sizes]
        self._samples = [self._batch_size] * len(self._sizes)  # the size of each rank's last batch
        self._machine.fabric.sizing = self._find_large_size

    @override
    def of_rank(self, place: SimulatedPlace) -> AbstractContextManager[object]:
        place.on_batch = partial(self._begin_step, place)
        return watched_by(None if self._profile.has_whole_steps else partial(self._replay_work, place))

    def _find_large_size(self, kind: str, ranks: Sequence[int], size: Size) -> Size:
        """Return the size with which a collective or message is timed. With `FREE` it only synchronizes its ranks."""
        activity = self._machine.engine.current
        if activity.uncharged or self._profile.has_whole_steps:  # the recorded cost of a step includes its messages
            return FREE
        site, is_later_bucket = self._sites[activity.rank].now(kind)
        if is_later_bucket:  # an average's first bucket has been charged for all its buckets
            return FREE
        self._calls[activity.rank][site] += 1
        payload_bytes, sent_bytes = self._sizes[activity.rank].of(site, size)
        return max(1, payload_bytes), sent_bytes  # at least one byte, so that a barrier differs from `FREE`

    def _begin_step(self, place: SimulatedPlace, num_samples: int) -> None:
        self._check_calls(place.rank)
        self._samples[place.rank] = num_samples
        if self._profile.has_whole_steps:
            self._spend(place, self._profile.ranks[place.rank].costs[WHOLE_STEP])

    def _list_sizes_from_checkpoint(self, rank: RankProfile) -> Mapping[Site, Sequence[Size]]:
        """Return the recorded sizes, starting at the step of the period at which a resumed run continues."""
        period = int(self._profile.metrics.get("predicted/period", 1))  # the steps after which communication repeats
        steps_done = (self.steps_before or 0) % period
        if steps_done == 0:
            return rank.sizes
        resumed_sizes = {}
        for site, sizes in rank.sizes.items():
            calls = list(zip(rank.steps[site], sizes, strict=True))
            # A resumed run repeats its set-up (step 0), finishes the interrupted period, and then runs whole periods.
            first_sizes = [size for step, size in calls if step == 0 or steps_done < step <= period]
            resumed_sizes[site] = first_sizes + [size for step, size in calls if step != 0]
        return resumed_sizes

    def _check_calls(self, rank: int) -> None:
        """Refuse a call site whose number of calls in the last step occurs in no step of the large model.

        Sizes are matched by the order of the calls. Each site is checked once, and only in a synchronous run.
        """
        calls = self._calls[rank]
        steps = self._profile.ranks[rank].steps
        unchecked = set() if self.steps_before is None else calls.keys() & (steps.keys() - self._checked[rank])
        for site in unchecked:
            self._checked[rank].add(site)
            large_counts = Counter(steps[site]).values()  # the large model's number of calls in each step
            if calls[site] not in large_counts:
                name = getattr(site[0], "co_qualname", "")  # a site begins with the code of the calling function
                counts = f"{calls[site]} times in a step, and {max(large_counts)} times with the large model"
                reason = f"{name} communicates {counts}"
                raise UserError(f"timed_as cannot match the sizes of messages, since {reason}: send one flat vector")
        calls.clear()

    @contextmanager
    def _replay_work(self, place: SimulatedPlace, name: str) -> Iterator[object]:
        """Run a function that `inner_work` marks off the clock, and charge the large model's time for it.

        Its sends divide that time into pieces. So each send is postponed until the piece before it has been charged.
        """
        costs = self._profile.ranks[place.rank].costs
        if name not in costs:
            yield None
            return
        self._spend_on_batch(place, name, costs[name])
        sends: dict[str, Callable[[], None]] = {}  # the postponed sends, by name
        with self._machine.engine.uncharged(), _disable_current_modes():
            yield sends.__setitem__  # the function's `call_outside(name, send)` calls this, and so only stores `send`
        for piece, cost in costs.items():
            if piece.startswith(name + AFTER):
                sends[piece.removeprefix(name + AFTER)]()
                self._spend_on_batch(place, name, cost)

    def _spend_on_batch(self, place: SimulatedPlace, name: str, cost: Cost) -> None:
        """Charge a piece of the work `name` for the rank's last batch, which may be smaller than the recorded one."""
        if not self._machine.engine.current.uncharged:
            fraction = self._samples[place.rank] / self._batch_size
            self._spend(place, _scale_to_smaller_batch(cost, fraction) if name in PASSES and fraction < 1 else cost)

    def _spend(self, place: SimulatedPlace, cost: Cost) -> None:
        """Charge one piece of work. A slower device computes longer, except where collectives hide the extra time."""
        device = place.timelines
        activity = self._machine.engine.current
        pace = self._paces[place.rank]
        device.read()  # waits for the device's earlier work
        begin_s = activity.now()
        alone_s = pace.stretch(cost.alone_s, begin_s, self._kernels)
        compute_s = alone_s + pace.stretch(cost.overlapped_s, begin_s + alone_s, self._kernels)
        rest_s = cost.total_s - cost.alone_s  # the time in which the device communicates or waits
        communicating_s = cost.overlapped_s + cost.exposed_s
        if not cost.exposed_s > 0:  # all communication was hidden, so this device's pace sets the overlapped time
            rest_s = rest_s - cost.overlapped_s + compute_s - alone_s
            communicating_s = compute_s - alone_s
        activity.charge(max(compute_s, alone_s + rest_s))

        # Enter the times and the bytes into the rank's accounts.
        computing = device.account.computing
        if isinstance(device, StreamDevice):
            stream = device.current_stream()
            computing = stream.computing
            stream.end_s = activity.local_s
        computing.add(begin_s, begin_s + compute_s)
        if cost.sent_bytes:
            device.account.communicating.add(begin_s + alone_s, begin_s + alone_s + communicating_s)
        self._machine.fabric.sent_bytes[place.rank] += cost.sent_bytes


def _scale_to_smaller_batch(cost: Cost, fraction: float) -> Cost:
    """Return the cost of passes over a fraction of a batch: they compute less, but send the same bytes."""
    alone_s = fraction * cost.alone_s
    overlapped_s = fraction * cost.overlapped_s
    # If communication is exposed, it determines the overlapped time, and less computing does not shorten that time.
    shrinking_s = cost.alone_s + (cost.overlapped_s if cost.exposed_s <= 0 else 0.0)
    total_s = cost.total_s - (1 - fraction) * shrinking_s
    return replace(cost, total_s=total_s, alone_s=alone_s, overlapped_s=overlapped_s)
