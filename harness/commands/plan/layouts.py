"""The ways to lay a training step out on a cluster."""

import math
import shlex
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import product
from typing import Any, Literal

from algorithms.parts.pipeline.schedules import Interleaved
from algorithms.parts.pipeline.stages import most_stages
from harness.commands.plan.question import Question
from harness.runner.setup import Setup
from harness.terminal.commands import typed

Sharding = Literal["none", "optimizer", "full"]  # on the data axis: nothing, optimizer state (ZeRO-1), all (FSDP)
CHECKPOINTING = (False, "selective", True)
STAGES = (1, 2)  # pipeline stages of a GPU: 1F1B, and interleaved 1F1B
_STEPS = 2  # the first creates the optimizer's state, and all later ones take as long as the second
_MOST_TENSOR = 8  # the largest tensor degree on a network without devices_per_host


@dataclass(frozen=True)
class Layout:
    """One layout.

    Args:
        micro_batch: the samples of a micro-batch.
        micro_batches: how many of them each data parallel replica takes in a step.
        stages: the pipeline stages of each GPU.
    """

    data: int
    tensor: int
    pipeline: int
    micro_batch: int
    micro_batches: int
    sharding: Sharding
    checkpointing: bool | str
    stages: int = 1

    def setup(self, question: Question) -> Setup:
        """Return the run that `command` composes."""
        setup, algorithm = question.setup, question.algorithm
        mesh = replace(algorithm.mesh, data=None, tensor=self.tensor, pipeline=self.pipeline)
        schedule = Interleaved(self.stages) if self._interleaves(question) else algorithm.pipeline_schedule
        algorithm = replace(algorithm, mesh=mesh, pipeline_schedule=schedule, **self._fields())
        budget = replace(setup.settings.budget, epochs=self._epochs(question))
        return replace(setup, algorithm=algorithm, settings=replace(setup.settings, budget=budget))

    def command(self, question: Question) -> str:
        """Return the command that predicts this layout."""
        values = {"mesh.tensor": self.tensor, "mesh.pipeline": self.pipeline} | self._fields()
        differ = {key: value for key, value in values.items() if getattr(question.algorithm, key, None) != value}
        own = {f"algorithm.{key}": str(value).lower() for key, value in differ.items()}
        if self._interleaves(question):
            own |= {
                "algorithm/pipeline_schedule": "interleaved",
                "algorithm.pipeline_schedule.stages": f"{self.stages}",
            }
        own["budget.epochs"] = f"{self._epochs(question)}"
        folder = ["--config-dir", str(question.config_dir)] if question.config_dir else []
        kept = [each for each in question.settings if each.partition("=")[0] not in own]
        return f"{typed('run')} {shlex.join([*folder, *kept, *(f'{key}={value}' for key, value in own.items())])}"

    def _fields(self) -> dict[str, Any]:
        return {
            "batch_size": self.micro_batch * self.micro_batches,
            "micro_batches": self.micro_batches,
            "checkpointing": self.checkpointing,
            "shard_data": self.sharding == "full",
            "distributed_optimizer": self.sharding == "optimizer",
        }

    def _interleaves(self, question: Question) -> bool:
        return self.stages > 1 and "algorithm/pipeline_schedule" not in question.pinned

    def _epochs(self, question: Question) -> float:
        return _STEPS * self.data * self.micro_batch * self.micro_batches / question.setup.problem.num_samples


def layouts(question: Question) -> Iterator[Layout]:
    """Yield the layouts that divide the GPUs and the global batch evenly, and keep the user's settings."""
    algorithm, pinned = question.algorithm, question.pinned
    kinds = [algorithm.checkpointing] if "algorithm.checkpointing" in pinned else CHECKPOINTING
    for data, tensor, pipeline in meshes(question):
        samples = question.global_batch // data
        sizes = [question.micro_batch] if question.micro_batch else _micro_batch_sizes(samples)
        for size, sharding, kind in product(sizes, _shardings(question, data), kinds):
            for stages in _stages(question, pipeline, samples // size) if samples % size == 0 else ():
                yield Layout(data, tensor, pipeline, size, samples // size, sharding, kind, stages)


def meshes(question: Question) -> Iterator[tuple[int, int, int]]:
    """Yield the degrees of data, tensor and pipeline parallelism. A tensor group is in one host, unless pinned."""
    gpus, mesh = question.gpus, question.algorithm.mesh
    pinned = {axis for axis in ("data", "tensor", "pipeline") if question.pinned & {f"algorithm.mesh.{axis}"}}
    pinned |= {"data", "tensor", "pipeline"} if "algorithm.mesh" in question.pinned else set()
    fixed = {axis: getattr(mesh, axis) for axis in pinned if getattr(mesh, axis) is not None}
    per_host = getattr(question.hardware.network, "devices_per_host", _MOST_TENSOR)
    for tensor, pipeline in product(divisors(gpus), repeat=2):
        data, rest = divmod(gpus, tensor * pipeline)
        sizes = {"data": data, "tensor": tensor, "pipeline": pipeline}
        if rest or question.global_batch % data or any(sizes[axis] != size for axis, size in fixed.items()):
            continue
        is_near = "tensor" in fixed or (tensor <= per_host and (gpus <= per_host or per_host % tensor == 0))
        if is_near and (pipeline == 1 or "pipeline" in fixed or pipeline <= most_stages(question.setup.problem)):
            yield data, tensor, pipeline


def divisors(number: int) -> list[int]:
    """Return the divisors of a number, in ascending order.

    >>> divisors(12)
    [1, 2, 3, 4, 6, 12]
    """
    small = [each for each in range(1, math.isqrt(number) + 1) if number % each == 0]
    return sorted({*small, *(number // each for each in small)})


def _micro_batch_sizes(samples: int) -> list[int]:
    """Return divisors of a batch size, each at least 1.5 times the one before.

    >>> _micro_batch_sizes(60)
    [1, 2, 3, 5, 10, 15, 30, 60]
    """
    sizes = [1]
    for each in divisors(samples):
        sizes += [each] * (2 * each >= 3 * sizes[-1])
    return sizes


def _shardings(question: Question, data: int) -> list[Sharding]:
    algorithm, pinned = question.algorithm, question.pinned
    if data == 1:
        return ["none"]
    is_distributed = algorithm.distributed_optimizer or "algorithm.distributed_optimizer" not in pinned
    replicated: Sharding = "optimizer" if is_distributed else "none"
    if "algorithm.shard_data" in pinned:
        return ["full" if algorithm.shard_data else replicated]
    return [replicated, "full"]


def _stages(question: Question, pipeline: int, micro_batches: int) -> list[int]:
    if pipeline == 1:
        return [1]
    if "algorithm/pipeline_schedule" in question.pinned:
        schedule = question.algorithm.pipeline_schedule
        return [schedule.stages_per_worker] * schedule.fits(pipeline, micro_batches)
    most = most_stages(question.setup.problem) // pipeline
    return [each for each in STAGES if each == 1 or (each <= most and Interleaved(each).fits(pipeline, micro_batches))]
