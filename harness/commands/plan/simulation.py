"""Predicts the step of one layout, as `twinclock run` does."""

from dataclasses import dataclass, replace
from typing import Any

from algorithms.parts.optimizers.embeddings import name_embeddings
from hardware.simulated.prediction.collapse.symmetry import CannotCollapse
from harness.commands.plan.layouts import Candidate
from harness.commands.plan.preference import USUAL_ERROR, Standing
from harness.commands.plan.probes import PassMemory, Watcher
from harness.commands.plan.question import PlanQuestion
from harness.errors import TwinclockError, UserError
from harness.runner.program.eager_figures import predict_eagerly
from harness.runner.program.making import make_program
from harness.runner.setup import Setup

KINDS = ("weights", "gradients", "optimizer", "activations")
_SMALL = 0.1  # fraction of a step: if no loss of time is larger, computing is the bottleneck
_MOST_UNCOLLAPSED = 16  # up to this many GPUs, every rank is simulated if the ranks are not symmetric


@dataclass(frozen=True)
class Prediction:
    """The simulator's result for a layout.

    Args:
        metrics: the simulation's metrics, by the keys of docs/reference/metrics.md.
        settings: the overrides that `twinclock run` needs for this prediction, besides those of the layout.
        pass_memory: the memory of each block, if this simulation is a probe (see model.py).
        network_s, has_slow_pipeline: see `Standing`.
    """

    layout: Candidate
    metrics: dict[str, Any]
    settings: tuple[str, ...] = ()
    pass_memory: PassMemory | None = None
    network_s: float = 0.0
    has_slow_pipeline: bool = False

    def __getitem__(self, name: str) -> Any:
        """Return a predicted metric."""
        return self.metrics[f"predicted/{name}"]

    @property
    def step_s(self) -> float:
        """The virtual seconds of a step."""
        return self["step_s"]

    @property
    def memory_bytes(self) -> int:
        """The peak of the GPU that has the least memory left."""
        return sum(self.memory_by_kind.values())

    @property
    def memory_by_kind(self) -> dict[str, int]:
        """The parts of that peak."""
        return {kind: self[f"memory/{kind}_bytes"] for kind in KINDS}

    @property
    def missing_bytes(self) -> int:
        """The memory that this GPU lacks; it is at most 0 if the layout fits."""
        return -self["memory/free_bytes"]

    @property
    def free_frac(self) -> float:
        """The fraction of this GPU's memory that is left."""
        return -self.missing_bytes / (self.memory_bytes - self.missing_bytes)

    @property
    def error_frac(self) -> float:
        """The known error of the step, in the median; 0 if there is none."""
        return self.metrics.get("predicted/step_error_frac") or 0.0

    @property
    def tie_frac(self) -> float:
        """The fraction of the step within which slower layouts tie with this one."""
        return self.error_frac or USUAL_ERROR

    @property
    def standing(self) -> Standing:
        """The figures by which the layout is ranked."""
        return Standing(self.step_s, self.free_frac, self.network_s, self.has_slow_pipeline)

    @property
    def bottleneck(self) -> str:
        """The largest loss of time with its fraction of a step, or "compute" if all are small."""
        link = self.metrics.get("sim/busiest_link", "")
        where = "in hosts" if link.startswith("device") else ""
        if link.startswith("card"):
            where = "between hosts"
        losses = {
            f"communication {where}".strip(): self["exposed_comm_frac"],
            "pipeline bubble" if self.layout.pipeline > 1 else "waiting": self["bubble_frac"],
            "kernel launches": self["host_frac"],
        }
        name = max(losses, key=losses.__getitem__)
        return f"{name} {losses[name]:.0%}" if losses[name] >= _SMALL else "compute"


def refusal(question: PlanQuestion, layout: Candidate) -> str:
    """Return why `twinclock run` refuses a layout; "" if it does not."""
    try:
        _ = _build_setup(question, layout).preflight  # reading this property raises the refusal
    except UserError as error:
        return str(error)
    return ""


def predict(question: PlanQuestion, layout: Candidate) -> Prediction | str:
    """Return the prediction of a layout, also if it does not fit, or why there is none."""
    try:
        return (_simulate_probe if question.is_probe else _simulate_step)(_build_setup(question, layout), layout)
    except TwinclockError as error:
        if not isinstance(error, CannotCollapse) or question.gpus > _MOST_UNCOLLAPSED:
            return str(error)
    uncollapsed = replace(question.setup, hardware=replace(question.hardware, collapse="none"))  # simulate every rank
    prediction = predict(replace(question, setup=uncollapsed), layout)
    return prediction if isinstance(prediction, str) else replace(prediction, settings=("hardware.collapse=none",))


def describe_eager_step(question: PlanQuestion, prediction: Prediction) -> str:
    """Return which fused kernels a real run of a layout lacks, with its eager figures; "" if none was priced."""
    setup = _build_setup(question, prediction.layout)
    if "hardware.collapse=none" in prediction.settings:
        setup = replace(setup, hardware=replace(question.hardware, collapse="none"))
    return predict_eagerly(setup).get("predicted/eager_note", "")


def _build_setup(question: PlanQuestion, layout: Candidate) -> Setup:
    setup = layout.setup(question)
    return replace(setup, algorithm=name_embeddings(setup.algorithm, setup.problem))


def _simulate_probe(setup: Setup, layout: Candidate) -> Prediction:
    with (watcher := Watcher()).watching():
        return replace(_simulate_step(setup, layout), pass_memory=watcher.found())


def _simulate_step(setup: Setup, layout: Candidate) -> Prediction:
    machine = setup.machine
    machine.check_alike(setup.preflight.axes)
    execution = machine.execute(make_program(setup), lambda samples: None)
    if "predicted/step_s" not in execution.metrics:
        raise execution.failure or UserError("the model has no operator that takes time: name another problem")
    return Prediction(layout, execution.metrics)
