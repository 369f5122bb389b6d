"""Keeps the results of all runs together if `hydra.job.chdir=true` makes each run work in its own folder."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from omegaconf import DictConfig, OmegaConf

from harness.environment.working_directory import remember_project_folder
from harness.settings.invocation import Invocation


@contextmanager
def keep_runs_together(config: DictConfig) -> Iterator[None]:
    """Let `runs_dir`, `tracking.directory` and printed paths refer to the folder that Hydra has left."""
    hydra = Invocation.current().hydra
    if not hydra.job.chdir:
        yield
        return
    _make_absolute_(config, "runs_dir", hydra.runtime.cwd)
    _make_absolute_(config.tracking, "directory", hydra.runtime.cwd)
    with remember_project_folder(Path(hydra.runtime.cwd)):
        yield


def _make_absolute_(section: DictConfig, key: str, parent: str) -> None:
    """Put `parent` before a relative path. Interpolations stay unresolved, so records still hide variables' values."""
    value = section.get(key)
    if isinstance(value, str | int | float) and not os.path.isabs(str(value)):
        written: Any = OmegaConf.to_container(section)
        section[key] = os.path.join(parent.replace("${", r"\${"), str(written[key]))
