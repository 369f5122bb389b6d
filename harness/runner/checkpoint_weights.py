"""Lets `weights.load` name a checkpoint or an unfinished run, whose weights are copied to `<runs_dir>/weights/`.

The copy stays valid even if that run continues and deletes its checkpoints.
"""

from pathlib import Path
from typing import Any

import torch
from omegaconf import OmegaConf
from torch import nn

from harness.core.checkpoints.earlier import load_format_1_
from harness.core.checkpoints.export import checkpoint_at, export, is_of_format_1
from harness.core.checkpoints.files import writable
from harness.data_files.stamps import stamp
from harness.problems.base import Problem
from harness.records.canonical import digest
from harness.records.record import Record
from harness.records.trust import require_built_in
from harness.settings.build import build
from harness.settings.from_environment import read_again
from harness.state.tensor_files import FILE, write
from harness.state.weights import file_in

COPIES = "weights"  # the folder of the copies, in `runs_dir`


def copy_weights(path: Path, problem: Problem, runs_dir: Path) -> Path | None:
    """Return a file with the weights of the checkpoint at an absolute path; None if the path is no checkpoint.

    Raises:
        UserError: if the checkpoint cannot be read, or the file cannot be written.
    """
    copies = runs_dir.absolute() / COPIES / digest(str(path))  # it has a folder for each exported checkpoint
    if not path.exists():  # a resumed run may have started from a checkpoint that is deleted by now
        return max(copies.glob(f"*/{FILE}"), key=lambda copy: copy.stat().st_mtime, default=None)
    checkpoint = checkpoint_at(path)
    if checkpoint is None:
        return None
    file = copies / digest([checkpoint.name, list(map(stamp, checkpoint.glob("rank0.pt")))]) / FILE
    if file.exists():
        return file
    if is_of_format_1(checkpoint):
        export_format_1(checkpoint, file, problem)
    else:
        export(checkpoint, file)
    return file


def export_format_1(checkpoint: Path, file: Path, problem: Problem | None = None, is_trusted: bool = False) -> None:
    """Export the model of a checkpoint of the old format 1. Without `problem`, the problem of its run is built."""
    if problem is None and not is_trusted:
        require_built_in(_read_config(checkpoint), checkpoint, "name the folder of its modules with --config-dir")
    problem = problem or build(OmegaConf.create(read_again(_read_config(checkpoint), "problem")), "problem")
    state = load_format_1(problem, checkpoint).state_dict()
    with writable(file):
        file.parent.mkdir(parents=True, exist_ok=True)
        unfinished_file = file.with_suffix(".unfinished")
        write(state, unfinished_file)
        unfinished_file.replace(file)


def load_format_1(problem: Problem, checkpoint: Path) -> nn.Module:
    """Return the model of a checkpoint of format 1. Frozen parameters get the values that they had in its run."""
    config = _read_config(checkpoint)
    if initial_weights := config.get("weights", {}).get("load"):
        path = Path(initial_weights).expanduser()
        problem = problem.starting_from(file_in(path) if path.is_dir() else path)
    model = problem.build_model(torch.device("cpu"), config["seed"])
    load_format_1_(model, checkpoint)
    return model


def _read_config(checkpoint: Path) -> dict[str, Any]:
    return Record(checkpoint.absolute().parent.parent).manifest()["config"]  # the run's folder is two levels up
