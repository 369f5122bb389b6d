"""Plays tapes on the device of one rank, and records that rank's collectives."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import torch
import torch.distributed as dist

from hardware.simulated.communication import values
from hardware.simulated.devices.streams import DeviceStream
from hardware.simulated.prediction.replay.bursts import Burst, compiled
from hardware.simulated.prediction.replay.device import TapedDevice
from hardware.simulated.prediction.replay.kernel_ends import end_before
from hardware.simulated.prediction.replay.links import LoneCollective, ReservedLinks
from hardware.simulated.prediction.replay.tape import (
    Charge,
    Entry,
    Pass,
    PostMessage,
    RecordEvent,
    StartCollective,
    Tape,
    TapedCollective,
    TapedMessage,
    Wait,
)
from hardware.simulated.prediction.replay.tensors import Like
from hardware.simulated.torch_backend.messages import MessagePoster
from hardware.simulated.torch_backend.process_group import SimulatedGroup
from hardware.simulated.torch_backend.torch_world import RankWorld
from harness.core.declarations.headers import is_copied_in_background


class Replayer:
    """The tapes of one rank.

    Args:
        reserves: whether collectives that are expected to have their links to themselves bypass the network's events.
    """

    def __init__(self, rank: int, world: RankWorld, reserves: bool) -> None:
        self.device: TapedDevice = world.device
        self._rank = rank
        self._world = world
        self._fabric: Any = world.fabric
        self._reserves = reserves and isinstance(getattr(world.fabric, "links", None), ReservedLinks)
        self._begun: dict[object, Any] = {}  # the last work of each collective, and the last signal of each event
        self._alone_by_call: dict[tuple, LoneCollective | None] = {}

    def position(self, group: dist.ProcessGroup) -> int | None:
        """Return the position of a group among those of this rank; None if torch does not list it."""
        return next((number for number, listed in enumerate(self._world.pg_map) if listed is group), None)

    def meet(self, meet: Callable[..., dist.Work], group: SimulatedGroup, *arguments: Any, **options: Any) -> dist.Work:
        """Record a collective, and call it through `meet`, which is the original `SimulatedGroup._meet`."""
        call, _, kind, payload_bytes, *root = arguments  # the root is optional
        end_before(call.inputs, call.outputs)
        position = self.position(group)
        if options or position is None or not call.is_fake:
            self.device.spoil(f"it calls {call}")
            return meet(group, *arguments, **options)
        matched = [Like.of(tensor).new() for tensor in call.matched]  # the tape must not keep the originals alive
        inputs = [Like.of(tensor).new() for tensor in call.inputs]
        taped_call = replace(call, matched=matched, inputs=inputs, outputs=(), factor=None)
        collective = TapedCollective(position, taped_call, kind, payload_bytes, root[0] if root else 0)
        return self.device.start(collective, call.outputs, partial(meet, group, *arguments))

    def post(
        self, post: Callable[..., dist.Work], messages: MessagePoster, sends: bool, tensor: Any, *rest: Any
    ) -> dist.Work:
        """Record a send or a receive, and call it through `post`, which is the original `MessagePoster.post_on`."""
        call = partial(post, messages, sends, tensor, *rest)
        recording = self.device.writing
        groups: Any = self._world.pg_map
        position = next((number for number, group in enumerate(groups) if group._messages is messages), None)
        if is_copied_in_background(tensor):
            self.device.spoil("it copies in the background")
            return call()
        is_recording_step = recording is not None and recording.is_step
        if not is_recording_step or position is None or not values.is_fake(tensor):
            return call()  # the device spoils the recording
        return self.device.start(TapedMessage(position, (sends, Like.of(tensor).new(), *rest)), [tensor], call)

    def new(self, like: Like) -> torch.Tensor:
        """Return a new tensor that the device's memory counts."""
        self.device.memory.seen(tensor := like.new())
        return tensor

    def play(self, tape: Tape, is_pass: bool = False) -> None:
        """Give the device the work of a tape.

        Args:
            is_pass: whether the tape is a whole pass or a stage's part of one. The rank then does nothing else
                meanwhile, so that its collectives may reserve their links.
        """
        device = self.device
        device.memory.play(tape)
        if not tape.entries:
            return
        current = device.current_stream()
        recording = device.writing
        if recording is not None and is_pass:
            recording.tape.entries.append(Pass(current, tape))
        elif recording is not None:  # copy the entries, with the current stream in place of None
            recording.tape.entries += [type(entry)(entry[0] or current, *entry[1:]) for entry in tape.entries]
        device.writing = None
        try:
            self._issue_entries(self._compile_tape(tape, is_pass and self._reserves), current)
        finally:
            device.issue_to(current)
            device.writing = recording

    def _compile_tape(self, tape: Tape, reserves: bool) -> list[Any]:
        """Return a tape's entries, joined into bursts (bursts.py) unless the device has slowdowns or jitter."""
        if not self.device.pace.is_even:
            return tape.entries
        if (key := (reserves, reserves and self._fabric.links.is_long_run)) not in tape.compiled:
            tape.compiled[key] = compiled(tape.entries, self.device.launch_s, self._time_alone if reserves else None)
        return tape.compiled[key]

    def _issue_entries(self, entries: list[Burst | Entry], current: DeviceStream) -> None:
        device = self.device
        begun = self._begun
        for entry in entries:
            stream = entry.stream or current
            if isinstance(entry, Burst):
                self._issue_burst(entry, stream)
                continue
            device.issue_to(stream)
            if isinstance(entry, Charge):
                device.charge(entry.launch_s, entry.run_s)
            elif isinstance(entry, StartCollective):
                collective = entry.collective
                arguments = collective.call, values.nothing, collective.kind, collective.payload_bytes, collective.root
                begun[collective] = self._get_group(collective)._meet(*arguments, dense=False)
                if self._reserves:
                    self._fabric.links.issued += 1
            elif isinstance(entry, PostMessage):
                begun[entry.message] = self._get_group(entry.message)._messages.post_on(*entry.message.arguments)
            elif isinstance(entry, Pass):
                self._issue_entries(self._compile_tape(entry.tape, self._reserves), stream)
            elif isinstance(entry, Wait):
                begun[entry.collective].wait()
            elif isinstance(entry, RecordEvent):
                begun[entry.event] = stream.mark()
            else:  # a `Follow`
                stream.put(begun[entry.event])

    def _issue_burst(self, burst: Burst, stream: DeviceStream) -> None:
        """Charge the host for all launches of a burst now, and queue the device's work as one task of the stream."""
        engine = self.device.engine
        fabric = self._fabric
        host_s = engine.current.now()
        engine.current.charge(burst.host_s)
        self.device.account.issuing.add(host_s, engine.current.local_s)
        fabric.count_sent(self._rank, burst.sent_bytes, None)

        def run(stream: DeviceStream) -> None:
            burst.evaluate(stream, host_s, fabric._numbers)
            if burst.counts:
                fabric.links.reserve(self._rank, burst.counts, engine.env.now, stream.end_s)

        stream.put(run)

    def _get_group(self, collective: TapedCollective | TapedMessage) -> Any:
        return list(self._world.pg_map)[collective.group]

    def _time_alone(self, collective: TapedCollective) -> LoneCollective | None:
        """Return a collective's time on idle links (`ReservedLinks.alone`); None if it may not reserve them."""
        key = collective.group, collective.kind, collective.payload_bytes, collective.root, collective.call.targets
        if key not in self._alone_by_call:
            fabric = self._fabric
            devices = self._get_group(collective)._channel._devices
            plan = fabric._plans.get(fabric.protocol, *key[1:], devices)
            self._alone_by_call[key] = fabric.links.alone(plan, devices) if len(devices) > 1 else None
        alone = self._alone_by_call[key]
        may_reserve = alone is not None and (alone.is_inside or self._fabric.links.is_long_run)
        return alone if may_reserve else None
