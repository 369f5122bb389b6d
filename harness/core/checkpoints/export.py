"""Turns a checkpoint into `model.safetensors`, one tensor at a time. It builds no model and runs no code."""

import os
from collections.abc import Mapping
from functools import partial
from pathlib import Path

import torch

from harness.core.checkpoints.chunks import CPU, INDEX, ChunkReader
from harness.core.checkpoints.files import read_json, writable
from harness.core.checkpoints.folder import DESCRIPTION, LATEST, NAME, CheckpointFolder
from harness.core.checkpoints.named import MODEL
from harness.core.checkpoints.saving import BUFFERS
from harness.errors import UserError
from harness.state.lazy_tensors import LazyTensor, ValueSource
from harness.state.tensor_files import write_one_by_one
from harness.state.weights import file_in


def checkpoint_at(path: Path) -> Path | None:
    """Return the checkpoint to load weights from; None if the path has final weights, or no checkpoint.

    `path` is one checkpoint, a run's `checkpoints` or the run's folder. Of several, the last finite one is preferred.
    """
    if (path / DESCRIPTION).is_file() or (path / "rank0.pt").is_file():  # the path is one checkpoint
        return path
    if (path / NAME / LATEST).is_file():  # the path is a run's folder, which has checkpoints/latest.json
        if _has_final_weights(path):
            return None
        folder = CheckpointFolder(path)
    elif path.name == NAME and (path / LATEST).is_file():  # the path is the folder `checkpoints` of a run
        folder = CheckpointFolder(path.parent)
    else:
        return None
    checkpoints = folder.kept()
    finite = [checkpoint for checkpoint in checkpoints if checkpoint.is_finite]
    return folder.of((finite or checkpoints)[-1].number)


def is_of_format_1(checkpoint: Path) -> bool:
    """Return whether a checkpoint has format 1, which has the ranks' files and no index."""
    return not (checkpoint / INDEX).exists() and not (checkpoint / ".metadata").exists()


def export(checkpoint: Path, file: Path) -> None:
    """Write a checkpoint's model to `file`, and the buffers outside its `state_dict` to a second file.

    Raises:
        UserError: if the checkpoint is damaged, or lacks a part of the model.
    """
    reader = ChunkReader(checkpoint)
    names = reader.index["state_dict"]
    missing = [name for name in names if (MODEL, name) not in reader.entries]
    if missing or not names:
        lacking = missing[0] if missing else "a model"
        reason = "its algorithm had observed no model, or has sharded that tensor by itself"
        raise UserError(f"{checkpoint} lacks {lacking}, since {reason}: resume the run until it has finished")

    def read_lazily(*key: str) -> torch.Tensor:
        template = torch.empty(list(reader.entries[key].shape or ()), dtype=reader.dtype(key), device="meta")
        return LazyTensor(template, CPU, ValueSource(partial(reader.value, key), postpones=False))

    rest_file = file.with_name(f"{file.stem}.rest{file.suffix}")
    if buffers := {key[1]: read_lazily(*key) for key in reader.under(BUFFERS)}:
        _write_atomically(buffers, rest_file)
    else:
        rest_file.unlink(missing_ok=True)
    _write_atomically({name: read_lazily(MODEL, name) for name in names}, file)


def _write_atomically(tensors: Mapping[str, torch.Tensor], file: Path) -> None:
    temporary = file.with_name(f".{file.name}.{os.getpid()}")
    with writable(file):
        file.parent.mkdir(parents=True, exist_ok=True)
        try:
            write_one_by_one(tensors, temporary)
            temporary.replace(file)
        finally:
            temporary.unlink(missing_ok=True)


def _has_final_weights(run: Path) -> bool:
    """Return whether a run has final weights that are not older than its last checkpoint."""
    if not (file := file_in(run)).exists():
        return False
    is_finished = (run / "summary.json").exists() and read_json(run / "summary.json").get("run/status") == "finished"
    return is_finished or file.stat().st_mtime > (run / NAME / LATEST).stat().st_mtime
