"""The base class of algorithms whose workers push gradients to servers, each of which holds a shard of the weights."""

from abc import ABC
from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass
from itertools import pairwise
from typing import ClassVar

from typing_extensions import override

from algorithms.flat import flat_parameters
from algorithms.parts.optimizers.coupling import notes_of_coupling, takes_whole_model
from algorithms.parts.optimizers.schedules import Constant, Schedule
from algorithms.parts.replica.outer import OuterAlgorithm
from algorithms.parts.replica.replica import Replica
from algorithms.parts.servers.client import ServerConnection
from algorithms.parts.servers.server import Server, find_compressor, find_optimizer
from harness.core.worker import Worker
from harness.errors import require
from harness.problems.base import Problem
from harness.problems.outline import whole_layout
from harness.rules import Count, optional
from harness.state.parameters import Slot, layout_of, layout_of_shard, whole_parameter_shards


@dataclass(frozen=True)
class ServerAlgorithm(OuterAlgorithm, ABC):
    """An algorithm with parameter servers. Its `train` calls `connect`, and its `serve` calls `build_server`.

    A field named `optimizer` configures the servers' steps, and one named `compression` the pushes. The defaults are
    plain SGD and no compression.

    Args:
        num_servers: the number of servers, each with an equal shard of the weights. Shards consist of whole parameters
            if the optimizer is not elementwise.
        schedule: the learning rate schedule, which advances with the samples of the pushes that a server has received.
    """

    updates_a_copy: ClassVar[bool] = True

    num_servers: Count
    _: KW_ONLY
    schedule: Schedule = optional(Constant(warmup_epochs=0.0, warmup_start=0.1))

    @override
    def servers(self) -> int:
        return self.num_servers

    def connect(self, worker: Worker, replica: Replica) -> ServerConnection:
        """Return a replica's connection to all servers, and track it for checkpoints. Only its leader sends."""
        weights = replica.gather(replica.weights.read())
        layout = replica.whole_layout
        shards = self._assign_shards(layout, worker)
        return ServerConnection(worker, find_compressor(self), weights, layout, shards if replica.is_leader else [])

    def build_server(self, worker: Worker, problem: Problem) -> Server | None:
        """Return this rank's server, and track it for checkpoints; None if the optimizer leaves it no shard."""
        model = problem.build_model(worker.device, worker.seed)
        number = worker.rank - worker.num_workers
        shards = self._assign_shards(layout_of(model), worker)
        if number >= len(shards):
            return None
        weights = flat_parameters(model)[shards[number]].clone()
        layout = layout_of_shard(layout_of(model), shards[number].start, shards[number].stop)
        del model
        push_epochs = self.step_samples(worker.num_workers) / problem.num_samples
        server = Server(self, worker, weights, layout, num_shards=len(shards), push_epochs=push_epochs)
        worker.state.track(server=server)
        return server

    def check_servers(self, problem: Problem) -> list[str]:
        """Refuse a compression or a number of servers that cannot work, and return warnings about idle servers."""
        find_compressor(self)
        if self.num_servers == 1:
            return []
        layout = whole_layout(problem)
        size = sum(slot.shape.numel() for slot in layout)
        rule = f"must be at most {size}, the number of parameters"
        require(self.num_servers <= size, "algorithm.num_servers", rule, self.num_servers)
        if notes := notes_of_coupling(find_optimizer(self), self.num_servers, "one server has the whole model"):
            return notes
        busy = len(self._cut_model(layout))
        idle = f"algorithm.num_servers={self.num_servers}: the optimizer needs unsplit tensors, so {busy} are used"
        return [idle] if busy < self.num_servers else []

    def _assign_shards(self, layout: Sequence[Slot], worker: Worker) -> list[slice]:
        """Return the result of `_cut_model`, or a single shard if the optimizer needs all parameters."""
        is_whole = self.num_servers > 1 and takes_whole_model(find_optimizer(self), worker)
        return [slice(0, layout[-1].stop)] if is_whole else self._cut_model(layout)

    def _cut_model(self, layout: Sequence[Slot]) -> list[slice]:
        """Return each server's slice of the flat weights, leaving out servers that get none."""
        if find_optimizer(self).is_elementwise:
            return self._cut_evenly(layout[-1].stop)
        return [shard for shard in whole_parameter_shards(layout, self.num_servers) if shard.start < shard.stop]

    def _cut_evenly(self, num_parameters: int) -> list[slice]:
        """Return equal shards of the flat weights, one for each server."""
        ends = [num_parameters * server // self.num_servers for server in range(self.num_servers + 1)]
        return [slice(begin, end) for begin, end in pairwise(ends)]
