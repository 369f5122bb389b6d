"""Writes the trained model into the folder of its run."""

from collections.abc import Collection, Sequence
from pathlib import Path

from torch import nn

from harness.problems.base import Problem
from harness.state.loss_state import LOSS_STATE
from harness.state.weights import rename_for_member, save_merged, save_weights


def write_models(
    problem: Problem, models: Sequence[nn.Module], changed: Collection[str], home: Path | None, folder: Path
) -> None:
    """Write a model and its tokenizer into a folder. Further members of an ensemble are model-1.safetensors, and so on.

    Args:
        changed: the names of the buffers that training has changed.
        home: the run's folder, to which the files will be moved.
    """
    changed = [name for name in changed if name != LOSS_STATE]
    for member, model in reversed(list(enumerate(models))):  # member 0 comes last, since all are saved under its name
        problem.prepare_for_use_(model)
        save = save_merged if problem.merges_adapters else save_weights
        save(model, folder, changed, home)
        if member:
            rename_for_member(folder, member)
    problem.export_model(models[0], folder)
    if (tokenizer := problem.tokenizer_to_save(models[0])) is not None:
        tokenizer.save_pretrained(folder)
