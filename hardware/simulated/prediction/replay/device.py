"""An accelerator that can write the work that it is given onto a tape, and play tapes."""
# mypy: disable-error-code="call-arg, override"

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, override

import torch
import torch.distributed as dist
from torch import nn

from hardware.simulated.communication.exchange import ExchangePart
from hardware.simulated.costs.pace import Pace
from hardware.simulated.devices.device_memory import DeviceMemory
from hardware.simulated.devices.streams import DeviceStream, StreamDevice, Task
from hardware.simulated.engine.activity import Signal
from hardware.simulated.engine.engine import Engine
from hardware.simulated.prediction.replay.tape import (
    Charge,
    Follow,
    PostMessage,
    RecordEvent,
    StartCollective,
    Tape,
    TapedCollective,
    TapedMessage,
    TapeRecording,
    Wait,
)
from hardware.simulated.prediction.replay.tensors import storage_key


class TapedMemory(DeviceMemory):
    """Counts the memory of tapes too, for which there are no tensors.

    Attributes:
        kinds: the bytes of weights, gradients and the optimizer's state; see `sort`.
    """

    def __init__(self) -> None:
        super().__init__()
        self.recording: TapeRecording | None = None
        self.kinds: dict[str, int] = {}
        self._sorted_in = -1  # the step in which `kinds` was last found
        self.steps = 0  # the number of steps that have begun
        self._kept: dict[int, int] = {}  # the sizes of the storages at the beginning of this step

    def sort(self, modules: Iterable[nn.Module]) -> None:
        """Update `kinds`. Call it after a step's backward passes, when gradients are complete and activations gone."""
        weights = []
        for module in modules:
            weights += [weight for weight in module._parameters.values() if weight is not None]
        leaves = [weight for weight in weights if weight.is_leaf]
        weight_keys = _collect_storage_keys(weights)
        gradient_keys = _collect_storage_keys(leaf.grad for leaf in leaves)
        state_bytes = sum(self._kept[key] for key in self._kept.keys() - weight_keys - gradient_keys)
        weights_bytes = sum(self._sizes.get(key, 0) for key in weight_keys)
        gradients_bytes = sum(self._sizes.get(key, 0) for key in gradient_keys)
        if any(leaf.requires_grad and leaf.grad is None for leaf in leaves):  # FSDP has taken the gradients
            gradients_bytes = max(0, self.now_bytes - weights_bytes - state_bytes)
        # Among the calls in one step, keep the one with the most weights: it came before FSDP freed a stage.
        if self._sorted_in < self.steps or weights_bytes >= self.kinds["weights"]:
            self.kinds = {"weights": weights_bytes, "gradients": gradients_bytes, "optimizer": state_bytes}
        self._sorted_in = self.steps

    @override
    def begin(self) -> None:
        super().begin()
        self.steps, self._kept = self.steps + 1, dict(self._sizes)

    @override
    def step(self) -> None:
        before_bytes = self.kept_bytes
        super().step()
        if self.kinds:  # a replayed step does not call `sort`, and an outer optimizer creates its state late
            self.kinds["optimizer"] += self.kept_bytes - before_bytes
        self.steps, self._kept = self.steps + 1, dict(self._sizes)

    def play(self, tape: Tape) -> None:
        """Count what a tape allocates and frees."""
        if self.recording is not None:
            self.recording.tape.hold(tape.peak_bytes)
            self.recording.tape.hold(tape.net_bytes - tape.peak_bytes)
        self.peak_bytes = max(self.peak_bytes, self.now_bytes + tape.peak_bytes)
        self.now_bytes += tape.net_bytes

    @override
    def _gone(self, key: int) -> None:
        super()._gone(key)
        self._kept.pop(key, None)  # a later storage may get its key

    @override
    def _change(self, key: int, nbytes: int) -> None:
        before_bytes = self._sizes[key]
        super()._change(key, nbytes)
        if self.recording is not None:
            self.recording.changed(key, before_bytes, self._sizes[key])


def _collect_storage_keys(tensors: Iterable[Any]) -> set[int]:
    return {storage_key(getattr(tensor, "_local_tensor", tensor)) for tensor in tensors if tensor is not None}


class TapedStream(DeviceStream):
    """A stream whose events, and waits for them, go onto its device's tape."""

    device: TapedDevice

    @override
    def mark(self) -> Signal:
        if (recording := self.device.writing) is None:
            return super().mark()
        if recording.is_dry_run:
            recording.spoil("it uses streams")
        signal = super().mark()
        recording.tape.entries.append(RecordEvent(self, recording.events.setdefault(signal, object())))
        return signal

    @override
    def put(self, task: Signal | Task) -> None:
        if (recording := self.device.writing) is not None and isinstance(task, Signal):
            if task in recording.events:
                recording.tape.entries.append(Follow(self, recording.events[task]))
            else:
                recording.spoil("it waits for earlier work")
        super().put(task)


class TapedDevice(StreamDevice):
    """An accelerator with a recorder.

    Attributes:
        writing: the recording that gets the device's calls; None if there is none, or while a recorded call is running.
    """

    memory: TapedMemory

    def __init__(self, engine: Engine, pace: Pace, launch_s: float, share: float = 0.0) -> None:
        self.writing: TapeRecording | None = None
        super().__init__(engine, pace, launch_s, share)
        self._default.__class__ = TapedStream  # the base class has made a plain `DeviceStream`
        self.memory = TapedMemory()
        self.engine = engine
        self.launch_s = launch_s

    @contextmanager
    def recording(self, is_dry_run: bool = False, is_step: bool = False) -> Iterator[TapeRecording]:
        """Record the work in this context. A dry run leaves no trace on the clock, in memory or on another tape."""
        outer = self.writing
        peak_bytes = self.memory.peak_bytes
        old_keys = set(self.memory._sizes) if is_dry_run else set()
        self.writing = self.memory.recording = recording = TapeRecording(is_dry_run, is_step)
        begun_bytes = self.memory.now_bytes
        try:
            yield recording
            if recording.pending:
                recording.spoil("it leaves a collective in flight")
        finally:
            self.writing = self.memory.recording = outer
            if is_dry_run:
                self.memory.recording = None
                for key in self.memory._sizes.keys() - old_keys:  # stop counting the storages that it has left behind
                    self.memory._change(key, 0)
                self.memory.recording = outer
                self.memory.peak_bytes = peak_bytes
            elif outer is not None:
                outer.include(recording, self.memory.now_bytes - begun_bytes)

    @contextmanager
    def unrecorded(self) -> Iterator[None]:
        """Keep the calls in this context off the tape."""
        recording, self.writing = self.writing, None
        try:
            yield
        finally:
            self.writing = recording

    def start(
        self, collective: TapedCollective | TapedMessage, tensors: Sequence[torch.Tensor], call: Callable[[], Any]
    ) -> dist.Work:
        """Record a collective or a message that fills `tensors`, and `call` it unless this is a dry run."""
        recording = self.writing
        assert recording is not None
        stream = self._get_stream_for_tape()
        entry = (
            PostMessage(stream, collective)
            if isinstance(collective, TapedMessage)
            else StartCollective(stream, collective)
        )
        recording.tape.entries.append(entry)
        recording.pending.add(collective)
        with self.unrecorded():
            work = None if recording.is_dry_run else call()
        return _RecordedWork(self, collective, tensors, work)

    def wait(self, collective: TapedCollective | TapedMessage) -> None:
        """Record that the current stream waits for a collective."""
        if (recording := self.writing) is not None:
            recording.tape.entries.append(Wait(self._get_stream_for_tape(), collective))
            recording.pending.discard(collective)

    def spoil(self, why: str) -> None:
        """Note that the present work, if it is recorded, cannot be replayed."""
        if self.writing is not None:
            self.writing.spoil(why)

    def _get_stream_for_tape(self) -> DeviceStream | None:
        return None if self.writing is not None and self.writing.is_dry_run else self.current_stream()

    @override
    def charge(self, launch_s: float, run_s: float) -> None:
        if (recording := self.writing) is not None and not self._engine.current.uncharged:
            recording.tape.entries.append(Charge(self._get_stream_for_tape(), launch_s, run_s))
            if recording.is_dry_run:
                return
        super().charge(launch_s, run_s)

    @override
    def new_stream(self, carries: bool = False) -> DeviceStream:
        stream = super().new_stream(carries)
        if not carries:
            stream.__class__ = TapedStream
        return stream

    @override
    def issue_to(self, stream: DeviceStream) -> None:
        if self.writing is not None and self.writing.is_dry_run:
            self.spoil("it uses streams")
        super().issue_to(stream)

    @override
    def work(self, part: ExchangePart, *arguments: Any, **options: Any) -> dist.Work:
        self.spoil("it sends or receives")  # `start` has taken collectives off the tape
        return super().work(part, *arguments, **options)

    @override
    def block(self, signal: Signal) -> None:
        self.spoil("the host waits for the device")
        super().block(signal)

    @override
    def hold(self, part: ExchangePart, timeout_s: float) -> None:
        self.spoil("it waits for earlier work")
        super().hold(part, timeout_s)

    @override
    def passed(self, signal: Signal) -> bool:
        self.spoil("it depends on the time")
        return super().passed(signal)


class _RecordedWork(dist.Work):
    """A recorded collective. Like a real one, it keeps its tensors alive."""

    def __init__(
        self,
        device: TapedDevice,
        collective: TapedCollective | TapedMessage,
        tensors: Sequence[torch.Tensor],
        work: dist.Work | None,
    ) -> None:
        super().__init__()
        self._device = device
        self._collective = collective
        self._tensors = tensors
        self._work = work
        self._recording = device.writing

    def wait(self, *timeout: Any, **options: Any) -> bool:
        if self._device.writing is not self._recording:
            return self._spoil_and_get_work("it waits for earlier work").wait(*timeout, **options)
        self._device.wait(self._collective)
        with self._device.unrecorded():
            return self._work is None or self._work.wait(*timeout, **options)

    def is_completed(self) -> bool:
        return self._spoil_and_get_work("it depends on the time").is_completed()

    def get_future(self) -> torch.futures.Future:
        return self._spoil_and_get_work("it uses futures").get_future()

    def _spoil_and_get_work(self, reason: str) -> dist.Work:
        self._device.spoil(reason)
        assert self._work is not None
        return self._work
