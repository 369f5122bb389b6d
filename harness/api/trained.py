"""Builds a run's model again, with its trained weights."""

import warnings
from collections.abc import Mapping
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import torch
from omegaconf import OmegaConf
from torch import nn

from harness.api.pickling import protect_classes
from harness.core.checkpoints.export import checkpoint_at, export, is_of_format_1
from harness.errors import UserError
from harness.problems.sample_sketch import warn_about_callers_samples
from harness.runner.checkpoint_weights import load_format_1
from harness.settings.build import build
from harness.settings.from_environment import read_again
from harness.state.random_streams import forked_generators
from harness.state.weights import FILE, file_in, load_weights_


def trained_model(folder: Path, config: Mapping[str, Any], manifest: Mapping[str, Any] | None = None) -> nn.Module:
    """Return the model of a run's problem, with its final weights or those of its last finite checkpoint.

    No random generator, class or model of the caller's is changed.

    Args:
        manifest: the run's manifest. With it, the caller is warned if this process has other samples than the run had.
    """
    checkpoint = checkpoint_at(folder)
    if checkpoint is None and not file_in(folder).exists():
        reason = "a run writes that file if it trains one model to the end, with weights.save=true"
        raise UserError(f"{folder} has no {FILE} and no checkpoint: {reason}")
    # Checkpoints of the old format 1 are loaded while the model is built. All other weights are loaded afterwards.
    with forked_generators(), protect_classes():
        problem_settings = read_again(config, "problem")  # with hidden values taken from the current environment
        problem = build(OmegaConf.create(problem_settings), "problem")
        warning = warn_about_callers_samples(problem, manifest or {})
        if checkpoint is not None and is_of_format_1(checkpoint):
            model = load_format_1(problem, checkpoint)
        else:
            model = problem.build_model(torch.device("cpu"), config["seed"])
    if warning:
        warnings.warn(warning, stacklevel=4)  # the line that reads `result.model`
    if checkpoint is None:  # the run has left its final weights
        load_weights_(model, file_in(folder), "the run's file")
    elif not is_of_format_1(checkpoint):  # convert the checkpoint into a file like that of final weights
        with TemporaryDirectory() as temporary:
            export(checkpoint, Path(temporary, FILE))
            load_weights_(model, Path(temporary, FILE), f"the model of {checkpoint}, as a file")
    problem.prepare_for_use_(model)
    model.eval()
    return model
