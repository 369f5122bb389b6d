"""The base class of algorithms whose workers push gradients to servers, each of which holds a shard of the weights."""

from abc import ABC
from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass
from itertools import pairwise
from typing import Annotated, ClassVar, Literal, override

import torch

from algorithms.base import Preflight
from algorithms.flat import flat_parameters
from algorithms.parts.combining.rules import find_combining
from algorithms.parts.optimizers.coupling import notes_of_coupling, takes_whole_model
from algorithms.parts.optimizers.schedules import Constant, Schedule
from algorithms.parts.replica.flat import FlatReplica
from algorithms.parts.replica.inner import SingleWorker
from algorithms.parts.replica.outer import OuterAlgorithm
from algorithms.parts.replica.replica import Replica
from algorithms.parts.servers.bucketed_client import BucketedConnection
from algorithms.parts.servers.buckets import MOST_BUCKETS, Pieces, lay_out_pieces
from algorithms.parts.servers.client import ServerConnection
from algorithms.parts.servers.combining_server import CombiningServer
from algorithms.parts.servers.pipelined import PipelinedConnection, PipelinedServer
from algorithms.parts.servers.server import Server, find_compressor, find_optimizer
from algorithms.parts.servers.sparse_client import SparseConnection
from algorithms.parts.servers.sparse_server import SparseServer
from algorithms.parts.servers.sparse_shard import SparseShard, align_to_rows
from algorithms.parts.servers.statistics import ServerStatistics, WorkerStatistics
from algorithms.parts.sparse.model import choose_tables
from algorithms.parts.step.statistics import RunningStatistics
from harness.core.worker import Worker
from harness.errors import require
from harness.problems.base import Problem
from harness.problems.outline import whole_layout
from harness.rules import Count, Within, optional
from harness.state.parameters import Slot, layout_of, whole_parameter_shards


@dataclass(frozen=True)
class ServerAlgorithm(OuterAlgorithm, ABC):
    """An algorithm with parameter servers. Its `train` calls `connect`, and its `serve` calls `build_server`.

    A field named `optimizer` configures the servers' steps, one named `compression` the pushes, and one named
    `combining` the rule of `Server.apply_mean`. The defaults are plain SGD, no compression and the mean.

    Args:
        num_servers: the number of servers, each with an equal shard of the weights. Shards consist of whole parameters
            if the optimizer is not elementwise.
        schedule: the learning rate schedule, which advances with the samples of the pushes that a server has received.
        servers_on: where servers run. "devices" gives each a place like a worker's, such as the next GPU. The others
            give each a core: "worker_hosts" on the workers' hosts in turn, whose network cards it then shares, and
            "own_hosts" on a host of its own.
        push_buckets: the number of buckets of a push. Several overlap the backward pass (`buckets.py`).
    """

    updates_a_copy: ClassVar[bool] = True

    num_servers: Count
    _: KW_ONLY
    schedule: Schedule = optional(Constant(warmup_epochs=0.0, warmup_start=0.1))
    servers_on: Literal["devices", "worker_hosts", "own_hosts"] = optional("devices")
    push_buckets: Annotated[int, Within(1, MOST_BUCKETS)] = optional(1)

    @property
    @override
    def why_dense_gradients(self) -> str:
        if self.push_buckets > 1:
            return "the buckets of a push need dense gradients: set algorithm.push_buckets=1"
        return super().why_dense_gradients

    @property
    def answers_buckets(self) -> bool:
        """Whether servers update and answer each bucket by itself (`pipelined.py`)."""
        return False

    @override
    def servers(self) -> int:
        return self.num_servers

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        rule = "must be 1 unless algorithm/inner is none or all_reduce, as split gradients are gathered after the pass"
        is_possible = self.push_buckets == 1 or self.inner.has_whole_models
        require(is_possible, "algorithm.push_buckets", rule, self.push_buckets)
        combining = find_combining(self)
        rule = f"must be 1 with algorithm/combining={type(combining).__name__}, which does not declare is_elementwise"
        require(self.num_servers == 1 or combining.is_elementwise, "algorithm.num_servers", rule, self.num_servers)
        return super().preflight(problem, num_workers, epochs)

    def connect(self, worker: Worker, replica: Replica, *, pull_every: int = 1) -> ServerConnection:
        """Return a replica's connection to all servers, and track it for checkpoints. Only its leader sends.

        Args:
            pull_every: the number of pushes for each pull. The senders of the other pushes do not wait for an answer.
        """
        connection = self._open_connection(worker, replica, pull_every)
        if replica.is_leader and self._keeps_statistics(worker):
            statistics = replica.running_statistics()
            if statistics.buffers:
                connection.statistics = WorkerStatistics(statistics, server=worker.num_workers)
        return connection

    def _keeps_statistics(self, worker: Worker) -> bool:
        """Return whether the first server keeps BatchNorm's statistics, which several asynchronous replicas need."""
        has_stages = self.inner.has_stages(self, self.inner.size(worker.num_workers))  # a pipeline sends no buffers
        return not (self.synchronous or has_stages) and self.num_replicas(worker.num_workers) > 1

    def _open_connection(self, worker: Worker, replica: Replica, pull_every: int) -> ServerConnection:
        """Build the kind of connection that the model and settings need: sparse, pipelined, bucketed or plain."""
        weights = replica.gather(replica.weights.read())
        layout = replica.whole_layout
        shards = self._assign_shards(layout, worker)
        if isinstance(replica, FlatReplica) and replica.flat_model.sparse is not None:
            shards = align_to_rows(shards, layout, replica.flat_model.sparse.tables)
            return SparseConnection(worker, replica, shards, pull_every)
        compressor = find_compressor(self)
        if self.push_buckets > 1:
            assert isinstance(replica, FlatReplica)
            if self.answers_buckets:
                return PipelinedConnection(worker, compressor, replica, self._cut_buckets(layout, shards))
            return BucketedConnection(worker, compressor, replica, self._cut_buckets(layout, shards), pull_every)
        shards = shards if replica.is_leader else []
        return ServerConnection(worker, compressor, weights, layout, shards, replica=replica, pull_every=pull_every)

    def build_server(self, worker: Worker, problem: Problem) -> Server | None:
        """Return this rank's server, and track it for checkpoints; None if the optimizer leaves it no shard."""
        model = problem.build_model(worker.device, worker.seed)
        number = worker.rank - worker.num_workers  # servers have the ranks after the workers
        layout = layout_of(model)
        tables = choose_tables(worker)  # the parameters whose gradients are sparse
        shards = align_to_rows(self._assign_shards(layout, worker), layout, tables)
        if number >= len(shards):
            return None
        pieces = [shards[number]] if tables else self._cut_buckets(layout, shards)[number]
        whole = flat_parameters(model)
        weights = torch.cat([whole[piece] for piece in pieces])
        statistics = RunningStatistics(model, adds_spread=worker.program.pools_statistics)
        del model, whole
        push_epochs = self.step_samples(worker.num_workers) / problem.num_samples
        if tables:
            shard = SparseShard(weights, shards[number], layout, tables)
            server: Server = SparseServer(self, worker, shard, len(shards), push_epochs)
        elif self.answers_buckets:
            server = PipelinedServer(self, worker, weights, layout, len(shards), push_epochs, pieces)
        else:
            server_class = Server if find_combining(self).is_mean else CombiningServer
            shard_layout = lay_out_pieces(layout, pieces)
            server = server_class(self, worker, weights, shard_layout, len(shards), push_epochs, pieces)
        if number == 0 and statistics.buffers and self._keeps_statistics(worker):
            server.statistics = ServerStatistics(statistics, self.leaders(worker.num_workers))
        worker.state.track(server=server)
        return server

    def check_servers(self, problem: Problem) -> list[str]:
        """Refuse a compression or a number of servers that cannot work, and return warnings about idle servers."""
        find_compressor(self)  # refuses a compression that servers cannot use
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

    def require_single_workers(self, name: str) -> None:
        """Refuse a value other than 1 of this setting, if groups of workers push."""
        value = getattr(self, name)
        rule = "must be 1 unless algorithm/inner=none, since a group's leader exchanges whole vectors after each pass"
        require(value == 1 or isinstance(self.inner, SingleWorker), f"algorithm.{name}", rule, value)

    def _cut_buckets(self, layout: Sequence[Slot], shards: Sequence[slice]) -> list[Pieces]:
        """Return, for each server, its slice of the flat weights in each bucket. `buckets.py` has a picture."""
        if self.answers_buckets:  # cut the weights into equal pieces, and deal these out to the servers in turn
            pieces = _cut_slice(slice(0, layout[-1].stop), self.push_buckets * len(shards))
            return [pieces[number :: len(shards)] for number in range(len(shards))]
        buckets = whole_parameter_shards(layout, self.push_buckets)
        gives_all_a_piece = max(bucket.stop - bucket.start for bucket in buckets) >= len(shards)
        if find_optimizer(self).is_elementwise and gives_all_a_piece:  # divide every bucket evenly among the servers
            pieces_by_bucket = [_cut_slice(bucket, len(shards)) for bucket in buckets]
            return list(zip(*pieces_by_bucket, strict=True))
        # The optimizer needs whole parameters, or a server would get nothing. So each keeps its slice in `shards`.
        return [[_intersect_slices(shard, bucket) for bucket in buckets] for shard in shards]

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
        return _cut_slice(slice(0, num_parameters), self.num_servers)


def _cut_slice(whole: slice, count: int) -> list[slice]:
    ends = [whole.start + (whole.stop - whole.start) * number // count for number in range(count + 1)]
    return [slice(begin, end) for begin, end in pairwise(ends)]


def _intersect_slices(first: slice, second: slice) -> slice:
    start = max(first.start, second.start)
    return slice(start, max(start, min(first.stop, second.stop)))
