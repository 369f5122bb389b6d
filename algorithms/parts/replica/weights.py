"""A worker's shard of its replica's weights, which an outer algorithm reads and writes as one vector.

Workers of one replica may hold the same parameter: data parallel workers share all parameters, and tensor-parallel
workers share the norms. Each of these workers is then responsible for different rows of the parameter, and a write
all-gathers the rows. So a replica sends each weight once over the slow links between replicas, and lossy compression
cannot make its copies differ.

Each holder does send a parameter that is tied across pipeline stages, or that tensor parallelism replicates under a
distributed optimizer. `algorithms/inner.py` rules out lossy compression then.

The vector may be a copy, since FSDP owns the memory of its shards. A single worker gets its flat vector itself.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from itertools import accumulate, pairwise

import torch
import torch.distributed as dist

from algorithms.parts.split_models.local_parameters import DimShard, FlatShard, LocalParameter
from harness.core.declarations.inner_work import inner_work
from harness.state.parameters import Slot


@dataclass(frozen=True)
class ParameterPiece:
    """The elements of one parameter that a worker is responsible for.

    Args:
        parameter: where `held` lies in the unsplit model.
        held: the tensor that the worker's optimizer updates.
        cuts: how `held` is divided among the workers that also hold it.
    """

    parameter: LocalParameter
    held: torch.Tensor
    cuts: Sequence[DimShard] = ()

    @classmethod
    def of(cls, parameter: LocalParameter, held: torch.Tensor, groups: Sequence[dist.ProcessGroup]) -> ParameterPiece:
        """Return this worker's piece of a tensor, divided further over each group that does not shard it yet."""
        piece = cls(parameter, held)
        if any(isinstance(shard, FlatShard) for shard in parameter.shards):
            return piece  # a distributed optimizer's shards differ in length among workers, so they are not cut again
        if (replicas := parameter.expert_replicas) is not None:  # an expert is divided only among workers that hold it
            groups = [replicas] if replicas.size() > 1 else []
        for group in groups:
            is_sharded_by_group = any(shard.group is group for shard in parameter.shards)
            if not is_sharded_by_group and held.numel():
                num_rows = len(piece.take(torch.atleast_1d(held)))  # the rows that earlier cuts have left this worker
                piece = replace(piece, cuts=[*piece.cuts, DimShard(group, dim=0, length=num_rows)])
        return piece

    def take(self, held: torch.Tensor) -> torch.Tensor:
        """Return this worker's rows of a tensor like `held`, as a view."""
        rows = held
        for cut in self.cuts:
            rows = cut.take(torch.atleast_1d(rows))
        return rows

    def with_cuts(self) -> LocalParameter:
        """Return where this worker's rows lie in the unsplit model, as a `LocalParameter`."""
        cuts: Sequence[DimShard | FlatShard] = self.cuts
        if cuts and self.held.dim() == 0:  # a scalar has no rows, so describe the cuts as a range of its one element
            num_elements = len(self.take(self.held))  # 1 on the worker that is responsible for it, and 0 on the others
            cuts = [FlatShard(cuts[0].group, self.held.shape, elements=slice(num_elements))]
        return replace(self.parameter, shards=[*self.parameter.shards, *cuts])

    def gather(self, rows: torch.Tensor) -> torch.Tensor:
        """Return a tensor like `held`, from the rows of all workers that hold it."""
        for cut in reversed(self.cuts):
            rows = cut.gather(rows) if cut.length else rows  # an earlier cut may have left this group no rows
        return rows.view(self.held.shape)


class ReplicaWeights:
    """Some or all of a worker's weights. The worker's peers in other replicas hold the same elements.

    Args:
        empty: a tensor without elements, which is the vector of a worker that has no pieces.
        reload: a callback that gets the names of the parameters that a write has changed.
        flat: the flat vector of which the pieces are views, if there is one.

    Attributes:
        layout: where each parameter, or its shard, lies in the vector.
        shapes: the shape of each parameter or shard.
    """

    def __init__(
        self,
        pieces: Sequence[ParameterPiece],
        empty: torch.Tensor,
        reload: Callable[[Collection[str]], None] = lambda names: None,
        flat: torch.Tensor | None = None,
    ) -> None:
        self.pieces = pieces
        self._empty = empty
        self._reload = reload
        self._flat = flat
        self.shapes = [piece.take(piece.held).shape for piece in pieces]
        starts = accumulate((shape.numel() for shape in self.shapes), initial=0)
        spans = zip(pieces, pairwise(starts), strict=True)
        self.layout = [Slot(piece.parameter.name, piece.parameter.shape, start, stop) for piece, (start, stop) in spans]

    def read(self) -> torch.Tensor:
        """Return the weights, shape (elements,). The result may be the model's own vector: clone it to keep it."""
        if self._flat is not None:
            return self._flat
        return self.join([piece.held for piece in self.pieces])

    def read_into(self, vector: torch.Tensor) -> None:
        """Bring an earlier result of `read` up to date."""
        if vector is not self._flat:
            vector.copy_(self.read())

    @inner_work
    def write(self, vector: torch.Tensor) -> None:
        """Write weights into the model. All workers of the replica call this, also after editing `read()` in place."""
        if self._flat is not None:
            if vector is not self._flat:
                self._flat.copy_(vector)
        elif self.pieces:
            for piece, rows in zip(self.pieces, self.split(vector), strict=True):
                piece.held.copy_(piece.gather(rows))
            self._reload({slot.name for slot in self.layout})

    def select(self, names: Collection[str]) -> ReplicaWeights:
        """Return the subset of this worker's weights that belongs to the named parameters."""
        return ReplicaWeights(
            [piece for piece in self.pieces if piece.parameter.name in names], self._empty, self._reload
        )

    def join(self, tensors: Sequence[torch.Tensor]) -> torch.Tensor:
        """Concatenate this worker's rows of tensors that are shaped like the held ones, such as their gradients."""
        rows = [piece.take(tensor).flatten() for piece, tensor in zip(self.pieces, tensors, strict=True)]
        return torch.cat(rows) if rows else self._empty

    def split(self, vector: torch.Tensor) -> list[torch.Tensor]:
        """Return a view of each parameter's rows in a vector."""
        slots_and_shapes = zip(self.layout, self.shapes, strict=True)
        return [vector[slot.start : slot.stop].view(shape) for slot, shape in slots_and_shapes]

    def indices(self) -> torch.Tensor:
        """Return the index of each element in the unsplit flat model, int64."""
        indices = [torch.arange(0)]  # `torch.cat` needs at least one tensor
        for piece in self.pieces:
            whole = torch.arange(piece.parameter.shape.numel()).view(piece.parameter.shape) + piece.parameter.offset
            indices.append(piece.take(piece.parameter.take(whole)).flatten())
        return torch.cat(indices)
