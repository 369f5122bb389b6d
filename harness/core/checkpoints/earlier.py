"""Finds the weights in a checkpoint of format 1, which stores no shapes, and no names for flat vectors.

The ranks must have saved whole flat models, pipeline stages, or rows of each parameter. Replicas are averaged.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import torch
from torch import nn

from harness.core.checkpoints.chunks import CPU
from harness.core.checkpoints.folder import CheckpointFolder
from harness.errors import UserError
from harness.state.buffers import load_buffers_, mean_buffers
from harness.state.parameters import layout_of, trainable

_OF_ONE_RANK = (("center",), ("server", "model"), ("server", "_weights"), ("search", "_weights"), ("replica", "common"))
_OF_EACH_RANK = (("weights",), ("replica", "model"))


def load_format_1_(model: nn.Module, checkpoint: Path) -> None:
    """Load the weights and buffers of a checkpoint into a new model of the run's problem.

    Raises:
        UserError: if the checkpoint does not record how a parameter is sharded.
    """
    count = len(list(checkpoint.glob("rank*.pt")))
    folder = _Folder(checkpoint)
    ranks = [folder.read(0, rank, CPU)[0] for rank in range(count)]
    tracked = [each["tracked"] for each in ranks]
    layout = layout_of(model)
    is_decentralised = any("done" in each or "rows" in each or "known" in each for each in tracked)
    changed = [
        copies[0]
        for each in ranks
        for copies in list(each["runtime"]["the models' buffers"]["buffers"].values())[:1]
        if copies
    ]
    lowest_first = {name: buffer for each in reversed(changed) for name, buffer in each.items()}
    load_buffers_(model, mean_buffers(changed) if is_decentralised else lowest_first)
    vector = _flat(tracked, layout[-1].stop, count)
    for slot, parameter in zip(layout, trainable(model).values(), strict=True):
        values = _joined(tracked, slot.name, slot.shape) if vector is None else slot.view(vector)
        if values is None:
            fix = "resume the run until it has saved again"
            raise UserError(f"{checkpoint} is of an earlier version, and does not tell how {slot.name} is split: {fix}")
        parameter.detach().copy_(values)


class _Folder(CheckpointFolder):
    """The folder of one checkpoint, wherever it has been copied to."""

    def of(self, number: int) -> Path:
        return self.run


def _at(state: Any, path: Sequence[str]) -> Any:
    for key in path:
        state = state.get(key) if isinstance(state, Mapping) else None
    return state


def _flat(tracked: Sequence[Mapping[str, Any]], length: int, count: int) -> torch.Tensor | None:
    for path in (*_OF_ONE_RANK, *_OF_EACH_RANK):
        found = [each for each in (_at(state, path) for state in tracked) if isinstance(each, torch.Tensor)]
        found = [found[0][0]] if found and found[0].ndim == 2 else found  # of an ensemble, take the first member
        if found and all(length <= len(each) < length + count for each in found):  # zero1_plain pads its vector
            return found[0] + torch.stack([each - found[0] for each in found]).mean(0)
    return None


def _joined(tracked: Sequence[Mapping[str, Any]], name: str, shape: torch.Size) -> torch.Tensor | None:
    """Return a parameter from a rank that has all of it, or joined from FSDP's shards; None if neither works."""
    paths = [(key, *inner, "weights") for key in ("shards", "stages", "stage") for inner in (("_optimizer",), ())]
    held = [each for state in tracked for path in paths if (each := _at(state, (*path, name))) is not None]
    if any("common" in state for state in tracked) or not held:
        return None
    if held[0].shape == shape:
        return held[0]
    # Only FSDP's shards can be joined. Tensor parallelism, which has a flat optimizer, may have sharded fused matrices
    # in another order.
    is_fsdp = all(isinstance(_at(state, ("shards", "_optimizer", "optimizer")), list | None) for state in tracked)
    if not is_fsdp or any(each.ndim > 1 and each.shape[1:] != shape[1:] for each in held):
        return None
    elements = torch.cat([each.flatten() for each in held])
    copies = elements.view(-1, shape.numel()) if len(elements) % shape.numel() == 0 else None
    return copies[0].view(shape) if copies is not None and bool((copies == copies[0]).all()) else None
