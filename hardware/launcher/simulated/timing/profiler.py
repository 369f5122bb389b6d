"""Let `torch.profiler` show the virtual time of operators and labels. Torch's own recorder would show real time.

The profile has no collectives, memory, flops or stacks. The run's timeline has the collectives and the streams.
"""
# mypy: disable-error-code="attr-defined, assignment, method-assign, union-attr"

import json
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from types import MethodType
from typing import Any

import torch
from torch.autograd import DeviceType, ProfilerActivity
from torch.autograd import profiler as torchs
from torch.autograd.profiler_util import FunctionEvent

from hardware.launcher.simulated.ranks.device import RankHost
from hardware.launcher.simulated.timing.notes import note
from hardware.simulated.costs.phases import BEGIN_PHASE
from harness.environment import torch_private
from harness.environment.patching import patch


@dataclass
class _Span:
    """An operator or a label: when the host began and ended it, and for how long it kept the GPU busy."""

    name: str
    begin_s: float
    end_s: float
    device_s: float = 0.0
    shapes: list[list[int]] = field(default_factory=list)


class Profiler:
    """Records for `torch.profiler` what `meter` charges. The meter is the dispatch mode that times operators."""

    def __init__(self, device: RankHost, meter: Any) -> None:
        self._device = device
        self._meter = meter
        self._spans = list[_Span]()
        self._labels = list[_Span]()  # the stack of open labels (`record_function`); they are in `_spans` too

    def install(self) -> None:
        """Take the place of torch's recorder, permanently."""
        activities = {ProfilerActivity.CPU, ProfilerActivity.CUDA} if self._device.streams else {ProfilerActivity.CPU}
        patch_private = partial(patch, may_be_missing=True)  # only scripts that profile need these names
        patch_private(torch.autograd, "_supported_activities", lambda: set(activities))
        patch_private(torchs, "_supported_activities", lambda: set(activities))
        patch_private(torch.autograd, "_add_metadata_json", lambda *_, **__: None)
        patch_private(torchs, "_prepare_profiler", lambda *_, **__: None)
        patch_private(torchs, "_enable_profiler", self._start)
        patch_private(torchs, "_disable_profiler", self._stop)
        patch_private(torchs, "_toggle_collection_dynamic", lambda records, activities: self._listen(records))
        patch_private(torchs.profile, "_parse_kineto_results", _make_events)
        patch(torchs.profile, "export_chrome_trace", _export_chrome_trace)

    def _start(self, *arguments: Any, **options: Any) -> None:
        torch_private.require("torch.profiler in a simulated script")
        note(
            "torch.profiler shows the virtual time of operators and labels, but no collectives, memory, flops or "
            "stacks; the run's timeline has the collectives and the streams"
        )
        self._spans = []
        self._labels = []
        self._listen(True)

    def _stop(self) -> list[_Span]:
        self._listen(False)
        for label in self._labels:
            label.end_s = self._device.engine.now_s()
        return self._spans

    def _listen(self, records: bool) -> None:
        """Begin or stop recording. To record, `_record` shadows the meter's own `__torch_dispatch__`."""
        vars(self._meter).pop("__torch_dispatch__", None)
        if records:
            self._meter.__torch_dispatch__ = MethodType(self._record, self._meter)

    def _record(self, meter: Any, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        engine = self._device.engine
        begin_s = engine.now_s()
        issued_s = self._device.issued_s
        output = type(meter).__torch_dispatch__(meter, func, types, args, kwargs)
        if func is BEGIN_PHASE:  # a label begins; any other operator of the profiler ends one
            self._labels.append(_Span(args[0], begin_s, begin_s))
            self._spans.append(self._labels[-1])
        elif func.namespace == "profiler":
            if self._labels:  # else it began before the profiler
                self._labels.pop().end_s = begin_s
        elif engine.now_s() > begin_s and hasattr(func, "overloadpacket"):
            shapes = [list(arg.shape) if isinstance(arg, torch.Tensor) else [] for arg in args]
            name = f"{func.namespace}::{func.overloadpacket.__name__}"
            self._spans.append(_Span(name, begin_s, engine.now_s(), self._device.issued_s - issued_s, shapes))
        return output


def _make_events(profile: torchs.profile, spans: list[_Span], **options: Any) -> list[FunctionEvent]:
    """Return torch's events of the host, and one for each kernel."""
    events = list[FunctionEvent]()
    for span in spans:
        begin_us = 1e6 * span.begin_s
        end_us = 1e6 * span.end_s
        device_us = 1e6 * span.device_s
        shapes = span.shapes if profile.record_shapes else []
        common = {"input_shapes": shapes, "stack": [], "use_device": profile.use_device, "flops": 0}
        events.append(FunctionEvent(len(events), span.name, 1, begin_us, end_us, **common))
        if device_us and profile.use_device:
            name = f"kernel of {span.name}"
            events[-1].append_kernel(name, 0, device_us)
            kernel_span_us = end_us, end_us + device_us
            events.append(FunctionEvent(len(events), name, 0, *kernel_span_us, device_type=DeviceType.CUDA, **common))
    return events


def _export_chrome_trace(profile: torchs.profile, path: str, *arguments: Any, **options: Any) -> None:
    """Write the host's events as a Chrome trace, with the time of each operator's kernel as an argument."""
    events = [
        {"name": span.name, "ph": "X", "pid": "host, in virtual time", "tid": 1, "ts": 1e6 * span.begin_s}
        | {"dur": 1e6 * (span.end_s - span.begin_s), "args": {"kernel (us)": 1e6 * span.device_s}}
        for span in profile.kineto_results or ()
    ]
    Path(path).write_text(json.dumps({"traceEvents": events}))
