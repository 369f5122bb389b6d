"""The `Place` of a rank with fake tensors, which also records its steps and counts its memory."""

from typing import override

from hardware.simulated.devices.device import Device
from hardware.simulated.devices.streams import StreamDevice
from hardware.simulated.execution.place import SimulatedPlace
from hardware.simulated.execution.run_state import Machine
from hardware.simulated.prediction.collapse.links import CollapsedLinks
from hardware.simulated.prediction.steps import RankSteps, ServerReport


class PredictedPlace(SimulatedPlace):
    """One rank of a prediction.

    Args:
        is_asynchronous: whether workers claim their batches from a common counter.
        has_rounds: whether a server hands out the work, so that workers do not begin together.
    """

    def __init__(self, machine: Machine, rank: int, device: Device, is_asynchronous: bool, has_rounds: bool) -> None:
        super().__init__(machine, rank, device)
        self.steps = RankSteps(device, machine.fabric.sent[rank])
        self._on_output = device.memory.seen  # counts the memory of every operator's output
        self._is_asynchronous = is_asynchronous
        self._has_rounds = has_rounds

    @override
    def count(self, samples: int, updates: int, alone: bool) -> tuple[int, int]:
        samples_before, updates_before = super().count(samples, updates, alone)
        if self._has_rounds:  # a server counts each result that it receives, and rounds are timed by these reports
            sent_bytes = sum(self._machine.fabric.sent_bytes)
            self.steps.reports.append(ServerReport(self.timelines.mark(), samples_before + samples, sent_bytes))
        return samples_before, updates_before

    @override
    def dealt(self, num_samples: int) -> None:
        """Begin a step, and charge the cost of its batch. All ranks begin the first step together."""
        if not self.steps.begins and not self._has_rounds:
            self._begin_together()
        self.steps.begin()
        if self._is_asynchronous and len(self.steps.begins) > 1 and isinstance(self.timelines, StreamDevice):
            # Wait until the GPU has begun the previous step. Else the host would run far ahead and claim all batches.
            self.timelines.block(self.steps.begins[-2])
        super().dealt(num_samples)

    def _begin_together(self) -> None:
        """Wait for this rank's device, and then for all other workers."""
        self.settle()
        links = self._machine.fabric.links
        if isinstance(links, CollapsedLinks):
            links.begin_together()
        self.meet(self.num_workers - self._machine.num_servers)
