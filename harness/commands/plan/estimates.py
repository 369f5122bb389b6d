"""Cheap estimates of time and memory. They decide which layouts are simulated, order ties, and are never printed.

Both are a little low, since a needless simulation is better than a missed layout. Similar layouts form classes. An
estimate is multiplied by the least ratio of simulated to estimated value in its narrowest class that has a simulation.
"""

from collections.abc import Hashable
from functools import cache, partial

from harness.commands.plan.durations import step_s
from harness.commands.plan.effort import effort
from harness.commands.plan.layouts import Candidate
from harness.commands.plan.memory import MemoryEstimates
from harness.commands.plan.model import Model
from harness.commands.plan.preference import guess_slowdown
from harness.commands.plan.question import PlanQuestion
from harness.commands.plan.simulation import Prediction

_TRUST = 0.97  # factor of the estimated activation memory until a similar layout has been simulated


class Estimates:
    """The estimates for one model.

    Attributes:
        peak: returns the uncorrected memory of a layout's fullest GPU.
        effort: returns the host's work for simulating a layout.
    """

    def __init__(self, model: Model) -> None:
        self._model = model
        self.peak = cache(MemoryEstimates(model).peak)
        self.effort = partial(effort, model)
        self._steps_s: dict[tuple[Candidate, float], float] = {}
        self._slower: dict[Hashable, float] = {}  # by class of layouts, the least ratio of simulated to estimated time
        self._fuller: dict[Hashable, float] = {}  # the same for temporary memory, such as activations

    def learn(self, question: PlanQuestion, found: Prediction) -> None:
        """Correct the estimates of all classes of a layout by `found`, its simulation."""
        layout = found.layout
        peak = self.peak(layout)
        time_ratio = found.step_s / self._step_s(question, layout)
        for key in _classify_for_time(layout):
            self._slower[key] = min(time_ratio, self._slower.get(key, time_ratio))
        # Only the temporary memory is corrected. Weights, gradients and the optimizer's state are taken as exact.
        memory_ratio = (found.memory_bytes - peak.state_bytes) / max(peak.passing_bytes, 1.0)
        for key in _classify_for_memory(layout):
            self._fuller[key] = min(memory_ratio, self._fuller.get(key, memory_ratio))

    def step_s(self, question: PlanQuestion, layout: Candidate) -> float:
        """Return the estimated seconds of a step."""
        ratio = next((self._slower[key] for key in _classify_for_time(layout) if key in self._slower), 1.0)
        return ratio * self._step_s(question, layout)

    def network_s(self, question: PlanQuestion, layout: Candidate) -> float:
        """Return the estimated seconds that a step loses if an unmeasured network is slower than it is modelled."""
        if not question.doubts_network:
            return 0.0
        return self._step_s(question, layout, guess_slowdown(layout.replicas)) - self._step_s(question, layout)

    def memory_bytes(self, layout: Candidate) -> float:
        """Return the estimated peak of the fullest GPU."""
        ratio = next((self._fuller[key] for key in _classify_for_memory(layout) if key in self._fuller), _TRUST)
        return self.peak(layout).state_bytes + ratio * self.peak(layout).passing_bytes

    def _step_s(self, question: PlanQuestion, layout: Candidate, slowdown: float = 1.0) -> float:
        if (layout, slowdown) not in self._steps_s:
            self._steps_s[layout, slowdown] = step_s(self._model, question.hardware, layout, slowdown)
        return self._steps_s[layout, slowdown]


def _classify_for_time(layout: Candidate) -> tuple[Hashable, ...]:
    """Return the keys of a layout's classes, from narrow to wide. Estimates of time in a class have a similar error."""
    within_layers = layout.tensor, layout.context, layout.expert, layout.sharding == "full"  # how each layer is split
    mesh = within_layers, layout.data, layout.pipeline
    return (mesh, layout.stages), mesh, within_layers, None  # None is the class of all layouts


def _classify_for_memory(layout: Candidate) -> tuple[Hashable, ...]:
    """Return the keys of a layout's classes, narrow and wide. Estimates of memory in a class have a similar error."""
    degrees = layout.tensor, layout.context, layout.expert, layout.pipeline, layout.stages
    kind = layout.sharding == "full", layout.checkpointing
    return (kind, degrees), (kind, *(degree > 1 for degree in degrees))  # the wide class only asks which axes are used
