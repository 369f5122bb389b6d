"""Records a simulated run on a tape, and changes nothing in that run.

The recorder wraps the methods of one simulation's objects, and no class. The tables below name the methods that are
requests, and those that a rank may call freely. Any other public method of the simulator spoils the tape, so a method
that is added later cannot make a play wrong. Reads of the clock, polls, locks and shared memory spoil it that way.
"""

import inspect
import threading
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, NamedTuple, override

import torch
from torch import nn

from hardware.simulated.communication.channel import Channel
from hardware.simulated.communication.exchange import ExchangePart
from hardware.simulated.communication.values import RankCall, nbytes, unwatched
from hardware.simulated.devices.streams import DeviceStream, StreamDevice
from hardware.simulated.execution.follower import Follower
from hardware.simulated.execution.place import SimulatedPlace
from hardware.simulated.execution.simulation import Simulation
from hardware.simulated.tapes.tape import RunTape, TapedTensor, get_sender, list_objects
from hardware.simulated.tapes.writer import DistinctRequests, Writer
from harness.core.contract.clock import SETUP_S
from harness.core.program.program import Program
from harness.core.worker import Worker

Method = Callable[..., Any]


class Methods(NamedTuple):
    """The names of an object's methods, separated by spaces.

    Args:
        requests: a play calls these with the same arguments, and compares their results.
        free: these neither return nor change a time, except through other methods, so they are not recorded.
    """

    requests: str = ""
    free: str = ""


ENGINE = Methods(free="uncharged")
CLOCK = Methods(free="paused")
FABRIC = Methods("channel")
CHANNEL = Methods("connect")
DEVICE = Methods("synchronize new_stream issue_to copy", "handed current_stream stream")
STREAM = Methods("put mark synchronize", "wait_stream wait_event record_event is_capturing")
PLACE = Methods(
    "swap count peek_samples advance dealt settle settle_model spend meet barrier leave_out_bytes",
    "off_the_clock waiting_for_data publish",
)
# These parts of a worker read the clock, but pass little on to the algorithm. So a play runs their own code.
OBSERVER = "finish finish_early finish_rounds send_last_note"
CURVES = "add_value finish send_notice"
STATE = "is_due _is_due_for_all _begin_interval"
START = "begin_setup end_setup skip_setup"
CHARGING = ("charge", "pay", "work", "copy")  # these calls charge the device by themselves, also in a play


class _CurrentWriter(threading.local):
    writer: Writer | None = None


class TapeRecorder(Follower):
    """Follows one run, and fills `tape`."""

    def __init__(self) -> None:
        self.tape = RunTape()
        self._distinct = DistinctRequests(self.tape)
        self._thread = _CurrentWriter()

    @override
    def begin(self, simulation: Simulation) -> None:
        machine = simulation.machine
        self._watch(machine.engine, ENGINE)
        _wrap(machine.fabric, "_make_channel", self._make_channel)
        self._watch(machine.fabric, FABRIC)
        for place in simulation.places:
            _wrap(place, "live", partial(self._run_rank, simulation, place))
            self._intercept(place, "add", _write_add)
            self._watch(place, PLACE)
            self._watch(place.clock, CLOCK)
            self._watch_device(place.timelines)

    @override
    def run_worker(self, worker: Worker, program: Program, place: SimulatedPlace) -> None:
        activity = place._machine.engine.current
        writer = Writer(self.tape, self._distinct, activity, list_objects(worker))
        _wrap(activity, "pay", partial(writer.call, "pay"))
        self._intercept(activity, "now", _write_payment)
        self._watch(activity, Methods())
        self._intercept(worker._observer, "observe", self._write_observation)
        self._intercept(worker.state, "_end_interval", _write_end_of_interval)
        self._record(worker._observer, OBSERVER)
        self._record(worker._observer.curves, CURVES)
        self._record(worker.state, STATE)
        self._record(worker.state._start, START)
        # `timing` and `sampler` have stored these methods before they were wrapped, and need the wrapped ones.
        worker.timing._end_setup = worker.state._start.end_setup
        if program.algorithm.synchronous:
            worker.sampler._is_due = worker.state._is_due_for_all
        self._thread.writer = writer
        program.run(worker)

    def _run_rank(self, simulation: Simulation, place: SimulatedPlace, live: Method, *arguments: Any) -> None:
        """Run a rank, and add its track to the tape. A rank's last waits and charges come after its program."""
        try:
            live(*arguments)
            writer = self._get_writer()
        finally:
            self._thread.writer = None
        if writer is None:
            return
        writer.write_charges()
        writer.track.measures = {key: value for key, value in place.measures.items() if key != SETUP_S}
        writer.track.interleaving = place.interleaving
        self.tape.tracks[place.rank] = writer.track
        if len(self.tape.tracks) == len(simulation.places):
            self.tape.unpriced = simulation.machine.repeats.count_unpriced()

    def _get_writer(self) -> Writer | None:
        """Return the writer of the calling rank; None if the present call is not to be written."""
        writer = self._thread.writer
        if writer is None or writer.inside or self.tape.why_spoiled:
            return None
        return writer

    def _intercept(self, target: Any, name: str, write: Method) -> None:
        """Pass a rank's own calls of a method to `write`, which first gets its writer and the original method."""
        method = getattr(target, name)

        def call(*arguments: Any, **options: Any) -> Any:
            writer = self._get_writer()
            if writer is None:
                return method(*arguments, **options)
            return write(writer, method, *arguments, **options)

        setattr(target, name, call)

    def _record(self, target: Any, names: str) -> None:
        for name in names.split():
            self._intercept(target, name, self._write_call)

    def _watch(self, target: Any, methods: Methods) -> None:
        """Record the requests to an object, and let its other methods spoil the tape unless they are wrapped."""
        for name in _list_methods(target.__class__):
            if name in methods.requests.split():
                self._record(target, name)
            elif name not in methods.free.split() and name not in vars(target):
                self._intercept(target, name, self._spoil)

    def _watch_device(self, device: Any) -> None:
        device.make_tally = lambda factor: None  # with a tally, compiled code would charge operators unseen
        _wrap(device, "charge", self._charge)
        _wrap(device, "on_exchange", self._watch_exchange)
        self._intercept(device, "work", _write_start)
        self._intercept(device, "host_work", _write_start)
        self._intercept(device, "read", self._write_read)
        self._intercept(device.futures, "add", self._write_new_future)
        self._watch(device, DEVICE)
        if isinstance(device, StreamDevice):
            self._watch(device.all_streams[0], STREAM)

    def _make_channel(self, make: Method, ranks: tuple[int, ...]) -> Channel:
        channel = make(ranks)
        self._intercept(channel, "meet", _write_collective)
        self._intercept(channel, "post", _write_message)
        self._watch(channel, CHANNEL)
        return channel

    def _watch_exchange(self, on_exchange: Method, part: ExchangePart, block: Method) -> Method:
        block = on_exchange(part, block)
        writer = self._thread.writer
        if writer is None:
            return block
        writer.num_exchanges += 1
        return _ExchangeWait(self._get_writer, writer.num_exchanges - 1, part, block)

    def _spoil(self, writer: Writer, method: Any, *arguments: Any, **options: Any) -> Any:
        self.tape.spoil(f"a rank calls `{method.__qualname__}`, which a tape cannot hold")
        return method(*arguments, **options)

    def _charge(self, charge: Method, launch_s: float, run_s: float) -> None:
        """Charge an operator, and note it for the tape unless a play charges it by itself."""
        writer = self._thread.writer
        if writer is None or writer.activity.uncharged or writer.inside in CHARGING or self.tape.why_spoiled:
            charge(launch_s, run_s)
        elif writer.inside:
            self.tape.spoil(f"an operator is charged inside `{writer.inside}`")
            charge(launch_s, run_s)
        else:
            writer.charges_s += launch_s, run_s
            writer.call("charge", charge, launch_s, run_s)

    def _write_call(self, writer: Writer, method: Any, *arguments: Any, **options: Any) -> Any:
        result = writer.call(method.__name__, method, *arguments, **options)
        writer.write_call(method.__self__, method.__name__, arguments, options, result)
        if isinstance(result, DeviceStream):
            self._watch(result, STREAM)
        return result

    def _write_read(self, writer: Writer, read: Method) -> None:
        if not writer.activity.uncharged:  # off the clock, a read waits for nothing
            self._write_call(writer, read)

    def _write_new_future(self, writer: Writer, add: Any, future: Any) -> None:
        """Add a future. `Outstanding.add` completes the oldest exchange if it has ended, so write that it has not."""
        pending = next((older for older in add.__self__._futures if older._work is not None), None)
        if pending is not None:
            if pending.over.at_s <= writer.activity.local_s:
                self.tape.spoil("the network decides when the callback of a future runs")
            writer.write_for_player("has_ended", writer.count_back(pending._work._block.number), answer=False)
        add(future)

    def _write_observation(
        self, writer: Writer, observe: Any, model: Any, samples: int, updates: int, part: Any
    ) -> None:
        if not isinstance(model, nn.Module | torch.Tensor):
            model = partial(self._get_model, writer, model)
        writer.call("observe", observe, model, samples, updates, part)
        observer = observe.__self__
        writer.write_for_player("observe", samples, updates, answer=(observer.samples, observer.updates))

    def _get_model(self, writer: Writer, get_model: Method) -> Any:
        """Call the function that an algorithm has passed to `observe`. A play would not make its requests."""
        num_requests = len(writer.track.requests)
        model = writer.call("", get_model)  # with an empty name, its requests are written, and so can be counted
        if len(writer.track.requests) > num_requests:
            self.tape.spoil("a rank communicates or waits while its model is copied")
        return model


@dataclass(frozen=True)
class _ExchangeWait:
    """Waits for an exchange, which has this number among those of its rank."""

    get_writer: Callable[[], Writer | None]
    number: int
    part: ExchangePart
    block: Method

    def __call__(self, timeout_s: float) -> None:
        writer = self.get_writer()
        if writer is None:
            self.block(timeout_s)
            return
        writer.call("wait", self.block, timeout_s)
        writer.write_for_player("wait", writer.count_back(self.number), timeout_s, answer=get_sender(self.part))


def _write_collective(
    writer: Writer, meet: Any, number: int, rank: int, call: RankCall, combine: Any, *rest: Any
) -> ExchangePart:
    matched = tuple(TapedTensor(tensor.dtype, tuple(tensor.shape)) for tensor in call.matched)
    with unwatched(call.inputs):
        input_bytes = tuple(map(nbytes, call.inputs))
    described = call.operation, matched, input_bytes, call.gives, call.targets
    writer.write_for_player("meet", writer.encode(meet.__self__), rank, described, *rest)
    return writer.call("meet", meet, number, rank, call, combine, *rest)


def _write_message(
    writer: Writer, post: Any, sends: bool, rank: int, peer: int | None, tag: int, tensor: torch.Tensor, *rest: Any
) -> Any:
    shape = TapedTensor(tensor.dtype, tuple(tensor.shape))
    writer.write_for_player("post", writer.encode(post.__self__), sends, rank, peer, tag, shape, *rest)
    return writer.call("post", post, sends, rank, peer, tag, tensor, *rest)


def _write_start(writer: Writer, work: Any, part: ExchangePart, tensors: Any, source: Any, *rest: Any) -> Any:
    writer.write_for_player("start", work.__name__, *rest)
    return writer.call("work", work, part, tensors, source, *rest)


def _write_add(writer: Writer, add: Any, counter: str, amount: int) -> int:
    before = writer.call("add", add, counter, amount)
    if counter == "paths":  # the answer only tells which rank is the last, and so has to check a sum
        writer.write_for_player("add_unread", counter, amount)
    else:
        writer.write_call(add.__self__, "add", (counter, amount), {}, before)
    return before


def _write_payment(writer: Writer, now: Any) -> float:
    """Write a call of `Activity.now` if it pays a deferred charge. Only `Engine.uncharged` calls it, for that."""
    if writer.activity._owed_s:
        writer.write_for_player("pay")
    return writer.call("pay", now)


def _write_end_of_interval(writer: Writer, end_interval: Any) -> bool:
    is_last = writer.call("end_interval", end_interval)
    writer.write_for_player("end_interval", answer=(is_last, end_interval.__self__.has_ended))
    return is_last


def _wrap(target: Any, name: str, wrapper: Method) -> None:
    """Pass all calls of an object's method to `wrapper`, with the original method as its first argument."""
    setattr(target, name, partial(wrapper, getattr(target, name)))


@cache
def _list_methods(kind: Any) -> list[str]:
    return [name for name, _ in inspect.getmembers(kind, inspect.isfunction) if not name.startswith("_")]
