"""The ways to lay a training step out on a cluster.

Tensor parallelism stays within one NVLink domain. Pipelines are 1F1B, or interleaved with two stages on a GPU, and
their stages may be unequal. Micro-batches divide a replica's batch, and each is at least 1.5 times the one before.
"""

import math
import shlex
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import product
from typing import Any, Literal

from algorithms.parts.pipeline.schedules import Interleaved
from algorithms.parts.pipeline.stages import most_stages
from harness.commands.plan.question import AXES, PlanQuestion
from harness.commands.plan.weights import experts_of
from harness.records.secret_values import hide_arguments
from harness.runner.setup import Setup
from harness.terminal.commands import typed

Sharding = Literal["none", "optimizer", "full"]  # on the data axis: nothing, optimizer state (ZeRO-1), all (FSDP)
CHECKPOINTING: tuple[bool | str, ...] = (False, "selective", True)
STAGES = (1, 2)  # pipeline stages of a GPU: 1F1B, and interleaved 1F1B
_STEPS = 2  # steps of a prediction: the first creates the optimizer's state, and all later ones are like the second
_MOST_TENSOR = 8  # the largest tensor degree on a network without devices_per_host


@dataclass(frozen=True)
class Candidate:
    """One layout.

    Args:
        micro_batch: the samples of a micro-batch.
        micro_batches: how many of them each data parallel replica takes in a step.
        stages: the pipeline stages of each GPU.
        expert: the degree of expert parallelism, which divides the GPUs of a pipeline's rank, and adds none.
    """

    data: int
    tensor: int
    pipeline: int
    micro_batch: int
    micro_batches: int
    sharding: Sharding
    checkpointing: bool | str
    stages: int = 1
    context: int = 1
    expert: int = 1

    @property
    def replicas(self) -> int:
        """The number of GPUs that hold the same weights, unless those are sharded or belong to experts."""
        return self.data * self.context

    @property
    def gpus(self) -> int:
        """The number of GPUs."""
        return self.replicas * self.tensor * self.pipeline

    def setup(self, question: PlanQuestion) -> Setup:
        """Return the run that `command` composes."""
        setup = question.setup
        algorithm = question.algorithm
        mesh = replace(algorithm.mesh, data=None, **self._degrees())
        schedule = Interleaved(self.stages) if self._interleaves(question) else algorithm.pipeline_schedule
        algorithm = replace(algorithm, mesh=mesh, pipeline_schedule=schedule, **self._get_algorithm_fields())
        budget = replace(setup.settings.budget, epochs=self._compute_epochs(question))
        return replace(setup, algorithm=algorithm, settings=replace(setup.settings, budget=budget))

    def command(self, question: PlanQuestion) -> str:
        """Return the command that predicts this layout."""
        mesh = question.algorithm.mesh
        degrees = {}  # the command always names tensor and pipeline, and other axes only where they differ
        for axis, size in self._degrees().items():
            if axis in ("tensor", "pipeline") or size != getattr(mesh, axis):
                degrees[axis] = size
        if mesh.data not in (None, self.data):
            degrees["data"] = self.data
        values = {f"mesh.{axis}": size for axis, size in degrees.items()} | self._get_algorithm_fields()
        changed = {key: value for key, value in values.items() if getattr(question.algorithm, key, None) != value}
        overrides = {f"algorithm.{key}": str(value).lower() for key, value in changed.items()}
        if self._interleaves(question):
            overrides["algorithm/pipeline_schedule"] = "interleaved"
            overrides["algorithm.pipeline_schedule.stages"] = f"{self.stages}"
        overrides["budget.epochs"] = f"{self._compute_epochs(question)}"
        folder = ["--config-dir", str(question.config_dir)] if question.config_dir else []
        user_settings = [setting for setting in question.settings if setting.partition("=")[0] not in overrides]
        layout_settings = [f"{key}={value}" for key, value in overrides.items()]
        return f"{typed('run')} {shlex.join([*folder, *hide_arguments(user_settings), *layout_settings])}"

    def _degrees(self) -> dict[str, int]:
        return {axis: getattr(self, axis) for axis in AXES if axis != "data"}

    def _get_algorithm_fields(self) -> dict[str, Any]:
        return {
            "batch_size": self.micro_batch * self.micro_batches,
            "micro_batches": self.micro_batches,
            "checkpointing": self.checkpointing,
            "shard_data": self.sharding == "full",
            "distributed_optimizer": self.sharding == "optimizer",
        }

    def _interleaves(self, question: PlanQuestion) -> bool:
        return self.stages > 1 and question.searches("pipeline_schedule")

    def _compute_epochs(self, question: PlanQuestion) -> float:
        return _STEPS * self.data * self.micro_batch * self.micro_batches / question.setup.problem.num_samples


def layouts(question: PlanQuestion) -> Iterator[Candidate]:
    """Yield the layouts that divide the GPUs and the global batch evenly, and keep the settings that are fixed."""
    kinds = CHECKPOINTING if question.searches("checkpointing") else [question.algorithm.checkpointing]
    for data, tensor, pipeline, context, expert in _list_meshes(question):
        samples = question.global_batch // data
        shardings = _list_shardings(question, data * context)
        for size in [question.micro_batch] if question.micro_batch else _list_micro_batch_sizes(samples):
            if samples % size or _splits_needlessly(question, context, size):
                continue
            stage_counts = _list_stage_counts(question, pipeline, samples // size)
            for sharding, kind, stages in product(shardings, kinds, stage_counts):
                yield Candidate(data, tensor, pipeline, size, samples // size, sharding, kind, stages, context, expert)


def _list_meshes(question: PlanQuestion) -> Iterator[tuple[int, int, int, int, int]]:
    """Yield the degrees of data, tensor, pipeline, context and expert parallelism."""
    gpus = question.gpus
    problem = question.setup.problem
    per_host = getattr(question.hardware.network, "devices_per_host", _MOST_TENSOR)
    within_host = [size for size in divisors(gpus) if gpus <= per_host or per_host % size == 0]  # no group spans hosts
    tensors = _degrees(question, "tensor", within_host)
    pipelines = _degrees(question, "pipeline", [size for size in divisors(gpus) if size <= _most_stages(question)])
    contexts = _degrees(question, "context", divisors(math.gcd(gpus, problem.tokens_per_sample or 1)))
    experts = _degrees(question, "expert", divisors(experts_of(problem).per_layer))
    for tensor, pipeline, context, expert in product(tensors, pipelines, contexts, experts):
        data, remainder = divmod(gpus, tensor * pipeline * context)
        divides_evenly = remainder == 0 and question.global_batch % data == 0 and (gpus // pipeline) % expert == 0
        if divides_evenly and data in _degrees(question, "data", [data]):  # the user may have fixed another degree
            yield data, tensor, pipeline, context, expert


def _degrees(question: PlanQuestion, axis: str, searched: list[int]) -> list[int]:
    """Return the degrees to try on an axis: `searched`, unless the user or the preset has fixed the degree."""
    degree = getattr(question.algorithm.mesh, axis)
    return searched if degree is None or question.searches(f"mesh.{axis}") else [degree]


def _most_stages(question: PlanQuestion) -> int:
    return max(1, most_stages(question.setup.problem))


def _splits_needlessly(question: PlanQuestion, context: int, micro_batch: int) -> bool:
    """Return whether more replicas with smaller micro-batches give a GPU as many tokens, with less communication."""
    may_change = question.searches("mesh.context") and question.searches("mesh.data") and not question.micro_batch
    return may_change and math.gcd(context, micro_batch) > 1  # a common factor can move from both to the data axis


def divisors(number: int) -> list[int]:
    """Return the divisors of a number, in ascending order.

    >>> divisors(12)
    [1, 2, 3, 4, 6, 12]
    """
    small = [divisor for divisor in range(1, math.isqrt(number) + 1) if number % divisor == 0]
    return sorted({*small, *(number // divisor for divisor in small)})


def _list_micro_batch_sizes(samples: int) -> list[int]:
    """Return divisors of a batch size, each at least 1.5 times the one before.

    >>> _list_micro_batch_sizes(60)
    [1, 2, 3, 5, 10, 15, 30, 60]
    """
    sizes = [1]
    for size in divisors(samples):
        if 2 * size >= 3 * sizes[-1]:
            sizes.append(size)
    return sizes


def _list_shardings(question: PlanQuestion, replicas: int) -> list[Sharding]:
    """Return the shardings that the switches `shard_data` and `distributed_optimizer` allow, searched or fixed."""
    if replicas == 1:
        return ["none"]
    shardings: list[Sharding] = []
    shard_data = _list_switch_values(question, "shard_data")
    if False in shard_data:
        for is_distributed in _list_switch_values(question, "distributed_optimizer"):
            shardings.append("optimizer" if is_distributed else "none")
    return [*shardings, "full"] if True in shard_data else shardings


def _list_switch_values(question: PlanQuestion, name: str) -> list[bool]:
    return [True, False] if question.searches(name) else [getattr(question.algorithm, name)]


def _list_stage_counts(question: PlanQuestion, pipeline: int, micro_batches: int) -> list[int]:
    if pipeline == 1:
        return [1]
    if not question.searches("pipeline_schedule"):
        schedule = question.algorithm.pipeline_schedule
        return [schedule.stages_per_worker] if schedule.fits(pipeline, micro_batches) else []
    most = _most_stages(question) // pipeline
    counts = []
    for stages in STAGES:
        if stages == 1 or (stages <= most and Interleaved(stages).fits(pipeline, micro_batches)):
            counts.append(stages)
    return counts
