"""How workers share a model: one for all, or replicas that are merged periodically.

    shared              all workers on one model (Hogwild!, Niu et al., NIPS 2011)
    replica_per_worker  every worker on its own replica: nothing is contended between two merges
    replica_per_node    one replica for each socket: cache lines never cross sockets between two merges
                        (DimmWitted, Zhang and Re, VLDB 2014, section 3.3: PerMachine, PerCore and PerNode)
    hot_replica         every worker has its own replica of the hottest coordinates, the rest is shared

A merge adds the replica's change since its last merge, its *delta*, to the common model, and then copies the common
model back:

    delta_sum   w <- w + delta
    average     w <- w + delta / replicas
    ring        as delta_sum, but in turn: a token goes round the replicas, and a replica without it continues without
                merging (HogWild++, Zhang, Hsieh, Akella, ICDM 2016, without its decay of old deltas)

Samples count as processed once their updates are merged into the common model, which is the model that is evaluated.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Literal, override

import torch

from algorithms.parts.shared_memory.precision import decode, encode
from algorithms.parts.shared_memory.vector import SharedVector
from harness.core.contract.kernel_job import Merge
from harness.core.worker import Worker
from harness.kernels.access import Access
from harness.kernels.base import Model, SplitModel
from harness.kernels.merge import merge
from harness.state.stateful import Stateful

Sharing = Literal["shared", "replica_per_worker", "replica_per_node", "hot_replica"]
Merging = Literal["delta_sum", "average", "ring"]


def as_it_is(model: torch.Tensor) -> torch.Tensor:
    """Return the model unchanged: the `restore` function of the default layout."""
    return model


class SharedModelCopy(Stateful, ABC):
    """A worker's access to its model, which may be private, shared, or merged with others.

    Attributes:
        model: the weights to which updates are applied.
        access: how kernels apply updates.
        max_chunk: the largest number of samples between two calls of `processed`; None for any number.
        is_private: whether only this worker uses `model`, which is then on its device.
    """

    model: Model
    access: Access
    max_chunk: int | None = None
    is_private = False

    @abstractmethod
    def processed(self, samples: int, updates: int = 1) -> None:
        """Record that samples have been processed, and merge or observe the model if that is due."""

    @abstractmethod
    def whole(self) -> torch.Tensor:
        """Return the common model, which is evaluated, shape (parameters,). It may share memory with `model`."""

    def merge(self) -> None:
        """Merge now, whether or not it is this replica's turn."""

    def finish(self) -> None:
        """Merge a last time, whether or not it is this replica's turn."""

    def delegating_merges(self) -> AbstractContextManager[Merge | None]:
        """Return a context in which compiled code does the work of `processed`. It gives None if nothing is merged."""
        return nullcontext()

    def vector(self, worker: Worker) -> SharedVector:
        """Return the model for updates by torch, on a CPU or a GPU."""
        assert isinstance(self.model, torch.Tensor)
        return SharedVector(self.model, worker.device, None if self.is_private else worker.memory.host)

    def locked(self, worker: Worker) -> AbstractContextManager[object]:
        """Return a context that holds the lock that the settings ask for, while torch updates the model."""
        return nullcontext() if self.access.locking == "none" else worker.lock("model")


class UnsharedModel(SharedModelCopy):
    """A model that a single worker uses, without sharing."""

    is_private = True

    def __init__(self, worker: Worker, weights: torch.Tensor) -> None:
        self.model: torch.Tensor = weights
        self.access = Access()
        self._worker = worker

    @override
    def whole(self) -> torch.Tensor:
        return self.model

    @override
    def processed(self, samples: int, updates: int = 1) -> None:
        self._worker.observe(self.model, samples, updates)


class Shared(SharedModelCopy):
    """One model for all workers.

    Args:
        weights: the initial weights in their memory layout, shape (parameters,).
        precision: the dtype in which the model is stored; see `Precision`.
        restore: converts the weights back to the problem's order.
    """

    def __init__(
        self,
        worker: Worker,
        weights: torch.Tensor,
        access: Access,
        precision: str,
        restore: Callable[[torch.Tensor], torch.Tensor] = as_it_is,
    ) -> None:
        self.model: torch.Tensor = worker.memory.shared("model", encode(weights, precision, access.quantum))
        self.access = access
        self._worker = worker
        self._precision = precision
        self._restore = restore
        self.stateful = ("model",) if worker.rank == 0 else ()

    @override
    def processed(self, samples: int, updates: int = 1) -> None:
        self._worker.observe(self.whole, samples, updates)

    @override
    def whole(self) -> torch.Tensor:
        return self._restore(decode(self.model, self._precision, self.access.quantum))


class Merged(SharedModelCopy):
    """A replica that is merged into a common model.

    Args:
        weights: the initial weights in their memory layout, shape (parameters,).
        member: the replica's index, 0 .. members - 1, which is the index of the worker or of its node.
        rule: how replicas are merged; see `Merging`.
        every: the number of samples that this worker processes between two merges.
        part: the name of the part of the model that is replicated.
        whole: returns the whole model; None if the replica covers the whole model.
        restore: returns the whole model in the problem's order.
    """

    def __init__(
        self,
        worker: Worker,
        weights: torch.Tensor,
        access: Access,
        member: int,
        members: int,
        rule: str,
        every: int,
        part: str = "model",
        whole: Callable[[], torch.Tensor] | None = None,
        restore: Callable[[torch.Tensor], torch.Tensor] = as_it_is,
    ) -> None:
        self.common = worker.memory.shared(part, weights)
        self.model: torch.Tensor = _allocate_for_member(worker, f"{part} of replica", weights, member, members)
        self.access = access
        self.max_chunk = every
        self.is_private = members == worker.num_workers
        self._worker = worker
        self._member = member
        self._members = members
        self._rule = rule
        self._share = 1 / members if rule == "average" else 1.0  # the factor of a delta
        self._every = every
        # `_known` is the replica as of its last merge, so `model - _known` is the delta.
        self._known = _allocate_for_member(worker, f"{part} known to replica", weights, member, members)
        self._turn = worker.memory.shared("turn", torch.zeros((), dtype=torch.int64))  # the replica with the token
        self._workers = worker.memory.shared("workers of replicas", torch.zeros(members, dtype=torch.int64))
        with worker.lock("merge"):
            self._workers[member] += 1  # each replica counts its workers that have not finished
        worker.barrier()
        self._whole = whole or (lambda: self.common)
        self._restore = restore
        self._samples = self._updates = 0  # since this worker's last merge
        self.stateful = ("model", "_known", "_samples", "_updates")
        if worker.rank == 0:
            self.stateful = (*self.stateful, "common", "_turn")
        with worker.clock.paused():
            empty = self.common[:0]
            merge(empty, empty, empty, 1.0)  # compile the kernel now, before the clock starts

    @override
    def processed(self, samples: int, updates: int = 1) -> None:
        self._samples = self._samples + samples
        self._updates = self._updates + updates
        if self._samples >= self._every:
            with self._worker.lock("merge"):
                if self._rule == "ring" and int(self._turn) != self._member:
                    return  # another replica has the token, so try again after the next samples
                self._merge()
            self._observe()

    @override
    def whole(self) -> torch.Tensor:
        return self._restore(self._whole())

    @override
    def merge(self) -> None:
        with self._worker.lock("merge"):
            self._merge()
        self._observe()

    @override
    def finish(self) -> None:
        with self._worker.lock("merge"):
            self._merge()
            self._workers[self._member] -= 1
            self._pass_token()
        self._observe()

    @contextmanager
    @override
    def delegating_merges(self) -> Iterator[Merge]:
        turn = self._turn if self._rule == "ring" else None
        rule = Merge(self.model, self._known, self.common, self._share, self._every, turn, self._member, self._members)
        rule.samples = self._samples  # compiled code continues these two counts
        rule.updates = self._updates
        yield rule
        self._samples = rule.samples
        self._updates = rule.updates

    def _merge(self) -> None:
        if self.is_private and (host := self._worker.memory.host) is not None:  # the replica is on a GPU
            host.add(self.common, self.model - self._known, self._share)
            host.read(self._known, self.common)
            self.model.copy_(self._known)
        else:
            self._worker.memory.merge(self.model, self._known, self.common, self._share)
        self._pass_token()

    def _pass_token(self) -> None:
        """Give the token to the next replica that a worker still uses."""
        if self._rule == "ring" and int(self._turn) == self._member:
            ring_from_here = [(self._member + step) % self._members for step in range(1, self._members + 1)]
            members_in_use = (member for member in ring_from_here if self._workers[member] > 0)
            self._turn.fill_(next(members_in_use, self._member))

    def _observe(self) -> None:
        samples = self._samples
        updates = self._updates
        self._samples = 0
        self._updates = 0
        if samples:
            self._worker.observe(self.whole, samples, updates)


class HotReplica(SharedModelCopy):
    """A shared model whose most often updated coordinates are replicated on each worker.

    Args:
        weights, restore: as in `Shared`.
        hot: the offsets in memory of the parameters to replicate, int64, shape (K,).
    """

    def __init__(
        self,
        worker: Worker,
        weights: torch.Tensor,
        access: Access,
        hot: torch.Tensor,
        rule: str,
        every: int,
        restore: Callable[[torch.Tensor], torch.Tensor] = as_it_is,
    ) -> None:
        self._cold = worker.memory.shared("model", weights)
        arguments = (worker, weights[hot], access, worker.rank, worker.num_workers, rule, every)  # a replica per worker
        self._hot = Merged(*arguments, part="hot coordinates", whole=self._join_hot_and_cold, restore=restore)
        self._places = hot
        self.max_chunk = every
        self.stateful = ("_hot", "_cold") if worker.rank == 0 else ("_hot",)
        slots = torch.full((len(weights),), -1, dtype=torch.int32)  # each parameter's index in `hot`, or -1
        slots[hot] = torch.arange(len(hot), dtype=torch.int32)
        hot_come_first = torch.equal(hot, torch.arange(len(hot)))  # then kernels find them without reading `slots`
        prefix = len(hot) if hot_come_first else 0
        self.model: SplitModel = SplitModel(self._cold, self._hot.model, slots, prefix)
        self.access = access

    @override
    def processed(self, samples: int, updates: int = 1) -> None:
        self._hot.processed(samples, updates)

    @override
    def merge(self) -> None:
        self._hot.merge()

    @override
    def finish(self) -> None:
        self._hot.finish()

    @override
    def whole(self) -> torch.Tensor:
        return self._hot.whole()

    @override
    def delegating_merges(self) -> AbstractContextManager[Merge]:
        return self._hot.delegating_merges()

    def _join_hot_and_cold(self) -> torch.Tensor:
        return self._cold.index_copy(0, self._places, self._hot.common)


def _allocate_for_member(worker: Worker, name: str, weights: torch.Tensor, member: int, members: int) -> torch.Tensor:
    """Allocate a replica's tensor: private to a worker, or in a node's memory and shared by that node's workers."""
    if members == worker.num_workers:
        return weights.clone()
    # All workers must make the same calls of `shared`, so each asks for every node's tensor, and keeps its node's.
    return [worker.memory.shared(f"{name} {node}", weights, node) for node in range(members)][member]
