"""The method `step_in` of `FSDP` and `Parallel3D`, and the training loop that calls a subclass's own."""

from functools import cache, wraps
from typing import Any

from algorithms.parts.parallelize.parallelize import parallelize
from algorithms.parts.replica.split import SoleReplica
from algorithms.parts.step.footprint import Footprint
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.worker import Worker
from harness.deprecated.subclasses import STEP_IN, find_bases, needs_adapter
from harness.problems.base import Problem


def step_in(self: Any, mesh: WorkerMesh, worker: Worker, problem: Problem, footprint: Footprint | None = None) -> Any:
    """Return the `SplitStep` of this worker, in a mesh that may have further axes. Nothing is tracked."""
    own_ranks = mesh.ranks("pipeline", "replicate", "shard", "data", "context", "tensor")
    settings = self.describe_split(len(own_ranks))
    return parallelize(
        self, problem, worker, settings, mesh=mesh, footprint=footprint, replica_class=lambda *given: given[-1]
    )


def adapt_train(cls: Any) -> None:
    """Let the `train` that a class inherits call its `step_in`, also if its own `train` calls `super()`."""
    _divert_train(find_bases(cls, STEP_IN.bases)[0])


@cache
def _divert_train(base: Any) -> None:
    usual = base.train

    @wraps(usual)
    def train(self: Any, worker: Worker, problem: Problem) -> None:
        chosen = _train_by_step_in if needs_adapter(type(self), STEP_IN) else usual
        chosen(self, worker, problem)

    base.train = train


def _train_by_step_in(algorithm: Any, worker: Worker, problem: Problem) -> None:
    settings = algorithm.describe_split(worker.num_workers)
    mesh = WorkerMesh(settings.axes, worker.rank)
    is_fsdp = settings.uses_axis("shard")
    further = [Footprint(worker)] if is_fsdp else []
    replica = SoleReplica(algorithm, mesh, worker, problem, algorithm.step_in(mesh, worker, problem, *further))
    if is_fsdp:
        replica.base_learning_rate = algorithm.scaled_learning_rate(worker)
    for batch in replica.batches():
        replica.backward(batch)
        replica.step()
        replica.observe(batch)
