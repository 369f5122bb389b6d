"""Finds the settings by which a user names a folder, as in `hydra.run.dir='lr${algorithm.learning_rate}'`.

Hydra names the folder before the run begins, and so before the harness has replaced any default (`defaults.py`).
"""

import re
from collections.abc import Callable, Mapping
from typing import Any

from omegaconf import DictConfig, OmegaConf, read_write

from harness.errors import UserError
from harness.settings.defaults import written
from harness.settings.invocation import Invocation

_REFERENCE = re.compile(r"\$\{((?:algorithm|budget|hardware|problem)\.[\w.]+)\}")


def list_named_settings(config: DictConfig, folder: str) -> list[str]:
    """Return the replaceable settings that a folder's name refers to. `folder` is a key such as "hydra.run.dir"."""
    return _REFERENCE.findall(str(written(config, folder)))


def fill_in_settings_(config: DictConfig, folder: str, find_value: Callable[[str], Any]) -> None:
    """Put values in place of the settings that `list_named_settings` finds. Other interpolations in the name stay."""
    name = _REFERENCE.sub(lambda match: str(find_value(match[1])), written(config, folder))
    with read_write(config.hydra):
        OmegaConf.update(config, folder, name)


def check_job_folder(invocation: Invocation, notes: Mapping[str, str]) -> None:
    """Refuse a job whose folder was named by a default that has since been replaced.

    Args:
        notes: `Defaults.notes`, which has a sentence for each setting whose value was replaced.
    """
    if invocation.config is None or not invocation.is_job:
        return
    for folder in ("hydra.sweep.dir", "hydra.sweep.subdir"):
        for key in filter(notes.get, list_named_settings(invocation.config, folder)):
            fix = f"give {key} a value, or leave it out of the name"
            raise UserError(f"{folder} has ${{{key}}}, whose default is known only after the folder is made: {fix}")
