"""Finds the weights in a checkpoint of format 1, which stores no shapes, and no names for flat vectors.

The ranks must have saved whole flat models, pipeline stages, or rows of each parameter. Replicas are averaged.
"""

from collections.abc import Mapping, Sequence
from itertools import product
from pathlib import Path
from typing import Any

import torch
from torch import nn

from harness.core.checkpoints.chunks import CPU
from harness.core.checkpoints.folder import CheckpointFolder
from harness.errors import UserError
from harness.state.buffers import joined_buffers, load_buffers_
from harness.state.parameters import layout_of, trainable
from harness.state.statistics import find_statistics

# The paths in a rank's tracked state (what its algorithm saved) at which a flat model may lie, in the order of search.
_COMMON_MODEL = (
    ("center",),
    ("server", "model"),
    ("server", "_weights"),
    ("search", "_weights"),
    ("replica", "common"),
)
_MODEL_OF_EACH_RANK = (("weights",), ("replica", "model"))


def load_format_1_(model: nn.Module, checkpoint: Path) -> None:
    """Load the weights and buffers of a checkpoint into a new model of the run's problem.

    Raises:
        UserError: if the checkpoint does not record how a parameter is sharded.
    """
    num_ranks = len(list(checkpoint.glob("rank*.pt")))
    folder = _Folder(checkpoint)
    # `_Folder` ignores the checkpoint's number. `read` returns a rank's state and its size.
    rank_states = [folder.read(number=0, rank=rank, device=CPU)[0] for rank in range(num_ranks)]
    tracked = [state["tracked"] for state in rank_states]
    layout = layout_of(model)
    # Decentralised algorithms tracked one of these keys: "done" (as local SGD did), "rows" (gossip), "known" (AD-PSGD).
    is_decentralised = any(state.keys() & {"done", "rows", "known"} for state in tracked)
    changed = []  # the buffers that each rank has changed in its first model
    for state in rank_states:
        models_by_seed = state["runtime"]["the models' buffers"]["buffers"]  # a list of models' buffers for each seed
        if models_of_first_seed := next(iter(models_by_seed.values()), None):
            changed.append(models_of_first_seed[0])
    load_buffers_(model, joined_buffers(changed, find_statistics(model), are_replicas=is_decentralised))
    vector = _find_flat_model(tracked, length=layout[-1].stop, num_ranks=num_ranks)
    for slot, parameter in zip(layout, trainable(model).values(), strict=True):
        values = _join_parameter(tracked, slot.name, slot.shape) if vector is None else slot.view(vector)
        if values is None:
            fix = "resume the run until it has saved again"
            raise UserError(f"{checkpoint} is of an earlier version, and does not tell how {slot.name} is split: {fix}")
        parameter.detach().copy_(values)


class _Folder(CheckpointFolder):
    """The folder of one checkpoint, wherever it has been copied to."""

    def of(self, number: int) -> Path:
        return self.run


def _look_up(state: Any, path: Sequence[str]) -> Any:
    for key in path:
        state = state.get(key) if isinstance(state, Mapping) else None
    return state


def _find_flat_model(tracked: Sequence[Mapping[str, Any]], length: int, num_ranks: int) -> torch.Tensor | None:
    """Return the mean of the flat models that the ranks have saved; None if they have saved none."""
    for path in (*_COMMON_MODEL, *_MODEL_OF_EACH_RANK):
        candidates = [_look_up(state, path) for state in tracked]
        vectors = [candidate for candidate in candidates if isinstance(candidate, torch.Tensor)]
        if vectors and vectors[0].ndim == 2:  # an ensemble has a row for each member; take the first
            vectors = [vectors[0][0]]
        # The algorithm zero1_plain pads the vector so that the ranks can divide it, by less than `num_ranks` elements.
        if vectors and all(length <= len(vector) < length + num_ranks for vector in vectors):
            return vectors[0] + torch.stack([vector - vectors[0] for vector in vectors]).mean(0)  # exact if all equal
    return None


def _join_parameter(tracked: Sequence[Mapping[str, Any]], name: str, shape: torch.Size) -> torch.Tensor | None:
    """Return a parameter from a rank that has all of it, or joined from FSDP's shards; None if neither works."""
    candidates = []
    for state, key in product(tracked, ("shards", "stages", "stage")):
        candidates += [_look_up(state, (key, "_optimizer", "weights", name)), _look_up(state, (key, "weights", name))]
    pieces = [tensor for tensor in candidates if tensor is not None]
    has_outer_model = any("common" in state for state in tracked)  # as in local SGD; the pieces are then a replica's
    if has_outer_model or not pieces:
        return None
    if pieces[0].shape == shape:
        return pieces[0]
    # Only FSDP's shards can be joined; its optimizer's state is a list. Tensor parallelism, which has a flat optimizer,
    # may have sharded fused matrices in another order.
    is_fsdp = all(isinstance(_look_up(state, ("shards", "_optimizer", "optimizer")), list | None) for state in tracked)
    are_rows = all(piece.ndim <= 1 or piece.shape[1:] == shape[1:] for piece in pieces)
    if not (is_fsdp and are_rows):
        return None
    # Replicated shards give several copies of the parameter, one after the other. They must all be equal.
    elements = torch.cat([piece.flatten() for piece in pieces])
    if len(elements) % shape.numel() != 0:
        return None
    copies = elements.view(-1, shape.numel())
    return copies[0].view(shape) if (copies == copies[0]).all() else None
