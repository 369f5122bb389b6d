"""Data parallel SGD whose optimizer's state is sharded by torch's ZeroRedundancyOptimizer (ZeRO-1, Rajbhandari et al.,
SC 2020, section 5.1).

    g_i    <- gradient of worker i's batch at w
    g      <- 1/P sum_i g_i                        all-reduce
    w[own] <- w[own] - eta g[own]                  the tensors that this worker owns
    w      <- every worker's w[own]                broadcasts

Every worker has the whole model and its whole gradient, but updates only some tensors. It keeps their optimizer state,
and broadcasts them after each step. Torch assigns whole tensors, the largest first, to the worker that has the fewest
elements so far, so that a model with one large tensor is not balanced.

Gradients are all-reduced whole. Together with the broadcasts, 1.5 times as many bytes are sent as with `all_reduce`;
`zero1_plain` needs no more than `all_reduce`. Each worker owns different tensors, so a prediction has to simulate every
worker; with `zero1_plain` one rank stands for all.
"""

from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any, ClassVar, override

import torch.distributed as dist
from torch.distributed.optim import ZeroRedundancyOptimizer

from algorithms.base import Preflight
from algorithms.parts.optimizers.coupling import takes_whole_model
from algorithms.parts.replica.data_parallel import DataParallelReplica, ShardedOptimizerState
from algorithms.parts.replica.forward_writes import share_writes
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.state.parameters import trainable


@dataclass(frozen=True)
class Zero1(ShardedOptimizerState):
    """ZeRO-1 by torch's ZeroRedundancyOptimizer, which assigns each tensor to one worker."""

    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        notes = self.notes_of_optimizer(num_workers)
        if notes or num_workers == 1 or not problem.is_fake:  # with a note, the optimizer's state is not sharded
            return Preflight(notes=notes)
        slow = "this takes minutes for tens of ranks, and hours for hundreds"
        cause = f"zero1 is simulated rank by rank, {num_workers} of them, as torch assigns whole tensors"
        alternative = "algorithm=zero1_plain, with equal shards, needs only one simulated rank"
        return Preflight(notes=[f"{cause}: {slow}; {alternative}"])

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        if takes_whole_model(self.optimizer, worker):  # it may combine several tensors, so its state cannot be sharded
            return self.train_unsharded(worker, problem)
        replica = _Zero1Replica(self, worker, problem)
        replica.track_model()
        for batch in replica.batches():
            with share_writes(replica.written):  # the owner's broadcast would undo the writes of the other workers
                replica.backward(batch)
            gradient, _ = replica.gradient()
            dist.all_reduce(gradient)
            gradient /= replica.count
            replica.step()  # torch updates this worker's tensors, then broadcasts them all
            replica.observe(batch)


class _Zero1Replica(DataParallelReplica):
    """A replica whose steps torch's ZeroRedundancyOptimizer takes.

    Attributes:
        written: the parameters that the forward pass writes to in place, if there are other workers.
    """

    def __init__(self, algorithm: Zero1, worker: Worker, problem: Problem) -> None:
        super().__init__(algorithm, worker, problem)
        parameters = trainable(self._model.module)
        learning_rate = self.base_learning_rate
        may_differ = worker.num_workers > 1 and worker.sees_values and problem.runs_user_code
        self.written = [parameters[name] for name in problem.traits.constrained] if may_differ else []

        def bind_optimizer(groups: list[dict[str, Any]]) -> SimpleNamespace:
            """Build the optimizer of this worker's tensors. Torch takes this function in place of a class."""
            assigned = {parameter for group in groups for parameter in group["params"]}
            shard = {name: parameter for name, parameter in parameters.items() if parameter in assigned}
            bound = algorithm.optimizer.bind(shard, learning_rate)
            # Torch needs only `param_groups` and `step`. It keeps this object as `optim`, where we find `bound` again.
            return SimpleNamespace(param_groups=[{}], step=bound.step, bound=bound)

        self._sharded: Any = ZeroRedundancyOptimizer(list(parameters.values()), bind_optimizer)  # type: ignore[arg-type]

    @override
    def track_model(self) -> None:
        self._model.track(self._worker, self._sharded.optim.bound)

    @override
    def step(self) -> None:
        with self._model.stepping(self._sharded.optim.bound):
            self._sharded.step(learning_rate=self._learning_rate())
