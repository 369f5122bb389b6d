"""Carry out the requests of a rank's process on the launcher's engine, in the thread that simulates the rank."""

import pickle
from array import array
from collections.abc import Callable, Sequence
from datetime import timedelta
from functools import cache, partial
from math import inf
from typing import Any

import torch
import torch.distributed as dist

from hardware.launcher.common.attempt import Logged
from hardware.launcher.common.role import Stage
from hardware.launcher.simulated.ranks.arena import Spec, Views
from hardware.launcher.simulated.ranks.gate import Gate
from hardware.launcher.simulated.ranks.processes import RankProcess
from hardware.launcher.simulated.ranks.wire import Ended
from hardware.simulated.communication import values
from hardware.simulated.communication.channel import Channel
from hardware.simulated.communication.exchange import ExchangePart
from hardware.simulated.communication.values import RankCall
from hardware.simulated.devices.packing import Packer
from hardware.simulated.devices.shared_core import SharedCore
from hardware.simulated.devices.streams import DeviceStream, StreamDevice
from hardware.simulated.engine.activity import Activity, Signal, TimedOut
from hardware.simulated.engine.code_place import CodePlace
from hardware.simulated.execution.place import SimulatedPlace
from hardware.simulated.machine import Simulation

STEPS_AHEAD = 128  # the most steps that a host is ahead of its GPU; CUDA's queue of launches is limited too

_REDUCTIONS = {by.name: by for by in values.REDUCTIONS.values()}
# A number, a peer, and the arguments of `ArenaParcel.unpack`.
_Moved = tuple[int, int | None, dict[int, bytes] | None, bool]


class Proxy:
    """Carries out the requests of one rank.

    Args:
        place: the simulated rank, with its device.
        gate: the gate of all ranks; None if no other waits for this one.

    Attributes:
        steps: for each step of the script, a signal for its end on the device, and the bytes sent until then.
        logged: what the script has logged to W&B.
        told: the results that the rank has sent at its end; see `Life`.
        has_finished: whether the rank has ended well.
        has_group: whether the rank has made a process group.
    """

    def __init__(
        self, simulation: Simulation, place: SimulatedPlace, process: RankProcess, gate: Gate | None = None
    ) -> None:
        machine = simulation.machine
        self._gate = gate or Gate(machine.engine)
        self._engine = machine.engine
        self._fabric = machine.fabric
        self._store = machine.store.view()
        self._place = place
        self._device = place.timelines
        self._process = process
        self._views = Views(process.memory)
        self._where = CodePlace()  # the line of the user's code that the rank has last reported
        self._packer: Packer | None = None
        self.steps: list[tuple[Signal, int]] = []
        self.logged: list[Logged] = []
        self.told: dict[str, Any] = {}
        self._channels: dict[int, Channel] = {}  # the keys of these five dicts are numbers that the rank has chosen
        self._parts: dict[int, ExchangePart] = {}  # parts in exchanges, until the device has them
        self._works: dict[int, tuple[dist.Work, ExchangePart]] = {}  # the parts that the device has, with their handles
        self._signals: dict[int, Signal] = {0: Signal()}  # 0 never happens; it stands for signals without a number
        self._streams: dict[int, DeviceStream] = {}  # empty unless the device is an accelerator
        self._moved: list[_Moved] = []  # exchanges whose values moved since the last answer
        self._ended: list[tuple[int, float]] = []  # the parts that ended since the last answer, and when
        self._activity: Activity
        self._dies_s = inf  # the time of the rank's death, which is suspended while it is a parent
        self._answered = True  # whether the rank got its answer before this thread had its turn
        self.has_finished = False
        self.has_group = False
        self._waits_cost = SharedCore.of(self._fabric.protocol, simulation.machine.num_ranks).prolongs_waits

    def live(self) -> None:
        """Serve the rank until it ends; this is the body of its activity.

        Raises:
            TwinclockError: if the rank failed.
        """
        activity = self._activity = self._engine.current
        activity.where = self.where
        if isinstance(self._device, StreamDevice):
            self._streams[0] = self._device.current_stream()
        try:
            while not self.has_finished:
                if not self._answered:
                    self._engine.let_others_go()  # they get their answers, and compute side by side with this rank
                *requests, (name, *arguments) = self._process.hear()  # only the last request of a batch is answered
                for request, *options in requests:
                    getattr(self, f"_on_{request}")(*options)
                self._answered = False
                try:
                    answer = getattr(self, f"_on_{name}")(*arguments)
                except (TimedOut, dist.DistError) as error:  # the script may catch it
                    self._answer(None, pickle.dumps(error))
                else:
                    if not self._answered:
                        self._answer(answer)
        except Ended:
            self._process.check(ended=True)
            self.has_finished = True
        finally:
            if self._place.rank == 0:
                self._gate.close()
            self._place.finish_s = min(activity.local_s, activity.dies_s)
            self._views.close()
            self._process.show_output(last=True)

    def keep_only_totals(self, proxies: Sequence[Proxy]) -> None:
        """Let the account keep only totals of old intervals, between the first and the last step of these ranks."""
        self._packer = Packer(self._device, self._engine, partial(_find_measured_span_s, proxies))
        self._device.on_exchange = self._packer.watch_exchange

    def find_steps_span_s(self) -> tuple[float, float] | None:
        """Return the ends of the first and the latest step that the device has finished; None if there is none."""
        latest = next((end for end, _ in reversed(self.steps) if end.happened), None)
        return None if latest is None else (self.steps[0][0].at_s, latest.at_s)

    @property
    def _accelerator(self) -> StreamDevice:
        """The device, for requests that only the rank of an accelerator sends."""
        assert isinstance(self._device, StreamDevice)
        return self._device

    def where(self) -> object:
        """Return where in the user's code the rank is."""
        return (self._process.place() or self._where) if self._process.listening else self._where

    def _answer(self, answer: Any, error: bytes | None = None) -> None:
        moved, self._moved = self._moved, []
        ended, self._ended = self._ended, []
        try:  # noqa: SIM105 - suppress would take longer than the rest
            self._process.wire.send((self._activity.local_s, moved, ended, error, answer))
        except Ended:
            pass  # the next `hear` notices it

    # Each method `_on_NAME` carries out the request NAME, which the rank sends by `RankEngine.tell` or `ask`.

    def _on_admission(self, stage: Stage) -> tuple[bool, bool]:
        """Return whether the rank goes on with the script, and whether all others do."""
        return self._gate.admits(self._place.rank, stage), self._gate.has_released(stage)

    def _on_spawn(self, parents: list[int]) -> None:
        if self._place.rank == 0:
            self._gate.open(parents)
        self._process.relay()
        self._dies_s = min(self._dies_s, self._activity.dies_s)
        self._activity.dies_s = inf  # the hardware's faults now apply to the spawned ranks, and not to their parent

    def _on_release(self, stage: Stage) -> None:
        self._gate.release(stage)
        self._activity.dies_s = min(self._dies_s, self._activity.dies_s)

    def _on_place(self, path: str, line: int) -> None:
        self._where = CodePlace(path, line)

    def _on_spend(self, pairs: bytes) -> None:
        """Let the device compute.

        Args:
            pairs: for each computation its begin and end on a host, or the seconds to launch and run it on a GPU.
        """
        numbers = array("d", pairs)
        for first, second in zip(numbers[::2], numbers[1::2], strict=True):
            if self._streams:
                self._device.charge(first, second)
            else:
                self._device.account.computing.add(first, second)
                self._activity.local_s = max(self._activity.local_s, second)

    def _on_transfer(self, launch_s: float, run_s: float, to_host: bool) -> None:
        self._accelerator.transfer(launch_s, run_s, to_host)

    def _on_step(self) -> None:
        account = self._device.account
        ended = self._device.mark()
        self.steps.append((ended, self._fabric.sent_bytes[self._place.rank]))
        self._fabric.sent[self._place.rank].cut()  # begins the next step's count of bytes
        if len(account.steps) < account.events_kept:
            account.steps.append(ended)
        if self._streams and len(self.steps) > STEPS_AHEAD:  # otherwise the pending work would fill the memory
            self._accelerator.block(self.steps[-1 - STEPS_AHEAD][0])
        if self._packer is not None:
            self._packer.count_event()

    def _on_logged(self, time_s: float, values: dict[str, float]) -> None:
        self.logged.append(Logged(time_s, len(self.steps), values))

    def _on_told(self, results: dict[str, Any]) -> None:
        self.told = results

    def _on_sleep(self, seconds: float) -> None:
        self._activity.now()  # settles deferred charges, and raises if the rank has died
        self._activity.charge(seconds)
        self._engine.sync()  # so that the engine can end a loop that only sleeps

    def _on_channel(self, number: int, name: str, ranks: tuple[int, ...], rank: int) -> None:
        self.has_group = True
        self._channels[number] = self._fabric.channel((name, ranks), rank)

    def _on_connect(self, channel: int) -> None:
        self._channels[channel].connect()

    def _on_meet(
        self, number: int, channel: int, specs: list[Spec], described: tuple, combine: tuple, rest: tuple
    ) -> None:
        """Rebuild the call that `RankChannel.meet` has sent. It names each tensor by its position in `specs`."""
        tensors = [self._views.tensor(spec) for spec in specs]
        operation, matched, inputs, written, gives, factor = described
        factor = tensors[factor[0]] if isinstance(factor, list) else factor
        input_tensors = [tensors[place] for place in inputs]
        output_tensors = [tensors[place] for place in written]
        collective, rank, kind, payload_bytes, root, unequal = rest
        call = RankCall(operation, [tensors[place] for place in matched], input_tensors, output_tensors, gives, factor)
        combiner = _find_combine(*combine)
        part = self._channels[channel].meet(collective, rank, call, combiner, kind, payload_bytes, root, unequal)
        sparse = {place: tensors[place] for place in written if isinstance(specs[place], bytes)}
        self._track_part(number, part, lambda: root, sparse)

    def _on_post(
        self, number: int, channel: int, spec: Spec, sends: bool, rank: int, peer: int | None, tag: int, *route: Any
    ) -> None:
        post = self._channels[channel].post(sends, rank, peer, tag, self._views.tensor(spec), *route)
        self._track_part(number, post.part, lambda: post.peer, {})

    def _track_part(
        self, number: int, part: ExchangePart, source: Callable[[], int | None], sparse: dict[int, torch.Tensor]
    ) -> None:
        """Keep a part under its number, and let later answers tell the rank when its values move and when it ends."""

        def note_moved() -> None:
            written = {place: pickle.dumps(tensor) for place, tensor in sparse.items()}
            has_values = part.exchange is None or part.exchange.has_values
            is_made_up = part.exchange is not None and part.exchange.is_made_up
            self._moved.append((number, source(), written if has_values else None, is_made_up))

        part.valued.then(note_moved)
        part.ended.then(lambda: self._ended.append((number, part.ended.at_s)))
        self._signals[number] = part.ended
        self._parts[number] = part

    def _on_work(self, number: int, timeout_s: float, blocks: bool) -> None:
        part = self._parts.pop(number)
        self._works[number] = self._device.work(part, (), _refuse_source, timeout_s, blocks), part

    def _on_host_work(self, number: int, timeout_s: float) -> None:
        part = self._parts.pop(number)
        self._works[number] = self._device.host_work(part, (), _refuse_source, timeout_s), part

    def _on_wait(self, number: int, timeout_s: float) -> None:
        """Wait for a part. If possible, answer as soon as it ends, even before this thread has its next turn."""
        activity = self._activity
        work, part = self._works[number]
        give_up_s = activity.now() + timeout_s
        pending = True  # False once the wait is over, so that a later end of the part sends no second answer

        def answer_early() -> None:
            if pending and part.ended.at_s <= give_up_s and part.ended.at_s < activity.dies_s:
                self._answered = True
                activity.local_s = max(activity.local_s, part.ended.at_s)
                self._answer(None)

        # All ranks that wait for the exchange go on when it ends, and not one by one.
        if not (self._streams or self._waits_cost):
            part.ended.then(answer_early)
        try:
            work.wait(timedelta(seconds=timeout_s))
        finally:
            pending = False

    def _on_poll(self, number: int) -> bool:
        return self._engine.poll(self._signals[number])

    def _on_forget(self, numbers: list[int]) -> None:
        for number in numbers:
            self._signals.pop(number, None)
            self._works.pop(number, None)

    def _on_stream(self, number: int) -> None:
        self._streams[number] = self._accelerator.new_stream()

    def _on_current(self, number: int) -> None:
        self._accelerator.issue_to(self._streams[number])

    def _on_mark(self, stream: int, number: int) -> None:
        self._signals[number] = self._streams[stream].mark()

    def _on_put(self, stream: int, number: int) -> None:
        self._streams[stream].put(self._signals[number])

    def _on_block(self, number: int) -> float:
        self._accelerator.block(self._signals[number])
        return self._signals[number].at_s

    def _on_synchronize(self) -> None:
        self._device.synchronize()

    def _on_store(self, method: str, arguments: tuple, timeout_s: float) -> Any:
        self._store.set_timeout(timedelta(seconds=timeout_s))
        return getattr(self._store, method)(*arguments)

    def _on_fail(self, message: str) -> None:
        self._engine.fail(message)

    def _on_finish(self) -> None:
        self._process.check()
        self._device.synchronize()
        self._activity.now()
        self.has_finished = True


def _find_measured_span_s(proxies: Sequence[Proxy]) -> tuple[float, float]:
    """Return a span within that of `ScriptAttempt.workers`. It is empty until all ranks have taken a step."""
    spans_s = [proxy.find_steps_span_s() or (inf, 0.0) for proxy in proxies]
    return max(first_s for first_s, _ in spans_s), max(latest_s for _, latest_s in spans_s)


@cache
def _find_combine(name: str, by: str | None, root: int | None) -> Callable:
    """Return the function of values.py that a rank has named."""
    options = {"by": None if by is None else _REDUCTIONS[by], "root": root}
    return partial(getattr(values, name), **{key: value for key, value in options.items() if value is not None})


def _refuse_source() -> int:
    """Never called: the rank's process knows the source of a received tensor itself."""
    raise AssertionError
