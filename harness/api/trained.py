"""Builds a run's model again, with its trained weights."""

import os
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import torch
from omegaconf import OmegaConf
from torch import nn

from harness.api import objects
from harness.api.pickling import protect_classes
from harness.core.checkpoints.export import checkpoint_at, export, is_of_format_1
from harness.errors import UserError
from harness.problems.sample_sketch import warn_about_callers_samples
from harness.records.class_defaults import TAGGED
from harness.records.secret_values import export_secrets, find_secret, hide_arguments, list_variables
from harness.runner.checkpoint_weights import load_format_1
from harness.settings.build import build
from harness.settings.from_environment import Key, dotted, mapped, read_again
from harness.state.random_streams import forked_generators
from harness.state.weights import FILE, file_in, load_weights_
lazy from harness.settings.composing import quoted  # few models need Hydra's composition
lazy from harness.settings.outside_hydra import composed_as_typed

_OF_DATA = ("dataset", "test_dataset", "collate_fn", "test_collate_fn")


def recall_secrets(manifest: Mapping[str, Any], arguments: Sequence[str], config_dir: str | None) -> None:
    """Find the secrets of a run's problem in the caller's own command line, or else in the caller's YAML files."""
    if not _lacks_secret(manifest.get("config", {}).get("problem")) or not (arguments or config_dir):
        return
    option = manifest["tags"][TAGGED.index("problem")]
    with _restore_variables():  # composing hides the secrets, and this process then remembers them
        hide_arguments(map(quoted, arguments))
        composed_as_typed(list(map(quoted, arguments)) or [f"--config-dir={config_dir}", f"problem={option}"])


def trained_model(folder: Path, config: Mapping[str, Any], manifest: Mapping[str, Any] | None = None) -> nn.Module:
    """Return the model of a run's problem, with its final weights or those of its last finite checkpoint.

    No random generator, class or model of the caller's is changed.

    Args:
        manifest: the run's manifest. With it, the caller is warned if this process has other samples than the run had.
    """
    checkpoint = checkpoint_at(folder)
    if checkpoint is None and not file_in(folder).exists():
        reason = "a run writes that file if it trains one model with weights.save=true, and does not diverge"
        raise UserError(f"{folder} has no {FILE} and no checkpoint: {reason}")
    # Checkpoints of the old format 1 are loaded while the model is built. All other weights are loaded afterwards.
    with forked_generators(), protect_classes():
        problem_settings = _read_problem(config)
        problem = build(OmegaConf.create(problem_settings), "problem")
        warning = warn_about_callers_samples(problem, manifest or {}) if _can_make_samples(config) else ""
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


def _read_problem(config: Mapping[str, Any]) -> Any:
    """Return the settings of a run's problem, with the values that its record hides."""

    def check_secret(key: Key, value: Any) -> Any:
        if not _lacks_secret(value):
            return value
        if key[1] in (*_OF_DATA, "metrics"):  # the model does not need it
            return None
        variables = " and ".join(list_variables(value))
        raise UserError(f"no record holds the secret of {dotted(key)}: put it into the environment as {variables}")

    problem = mapped(config["problem"], check_secret, ("problem",))
    with _restore_variables():
        export_secrets(str(config))
        return read_again({**config, "problem": problem}, "problem")


def _can_make_samples(config: Mapping[str, Any]) -> bool:
    """Return whether this process can make a run's samples without a pickle, and has the secrets for that."""
    data_settings = str([config["problem"].get(name) for name in _OF_DATA])
    return objects.__name__ not in data_settings and not _lacks_secret(data_settings)


def _lacks_secret(settings: Any) -> bool:
    return None in map(find_secret, list_variables(str(settings)))


@contextmanager
def _restore_variables() -> Iterator[None]:
    """Remove the variables of the secrets that this block has put into the caller's environment."""
    before = set(os.environ)
    try:
        yield
    finally:
        for variable in filter(list_variables, os.environ.keys() - before):
            del os.environ[variable]
