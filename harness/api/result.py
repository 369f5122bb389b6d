"""`twinclock.load`: a run, as its folder records it."""

from __future__ import annotations

import io
import sys
from collections.abc import Sequence
from functools import cached_property
from pathlib import Path
from typing import Any

lazy import pandas as pd  # takes half a second
lazy import plotly.graph_objects as go
lazy from torch import nn

from harness.api.comparison import Comparison, compare
from harness.api.notebook import print_once
from harness.errors import UserError
from harness.records.record import Record
from harness.records.trust import require_built_in
from harness.terminal.calls import advise_python_caller
from harness.terminal.console import Terminal
from harness.terminal.summary import show
lazy from harness.api.trained import recall_secrets, trained_model  # imports torch


def load(folder: str | Path, config_dir: str | Path | None = None, trust: bool = False) -> Result:
    """Return the run in a folder, even if it is still running.

    Args:
        config_dir: the folder with the modules of your own problem, which `model` needs. It implies `trust`.
        trust: whether `model` may run the code and load the pickles that the folder names. A built-in problem has none.

    Raises:
        UserError: if the folder does not hold a run.
    """
    path = Path(folder).expanduser()
    if not (path / "manifest.json").is_file():
        several = "; twinclock.compare takes a folder of several runs" if path.is_dir() else ""
        raise UserError(f"{folder} has no manifest.json: name the folder that a run printed after `files`{several}")
    return Result(path, config_dir, trust=trust)


class Result:
    """A recorded run. A notebook displays its summary and its loss curve.

    Attributes:
        folder: the run's folder.
        summary: the content of `summary.json`; docs/reference/metrics.md defines its keys.
        history: the rows of `history.jsonl`, one for each evaluation point.
        config: all settings.
    """

    def __init__(
        self,
        folder: Path,
        config_dir: str | Path | None = None,
        keeps_alive: object = None,
        trust: bool = False,
        arguments: Sequence[str] = (),
    ) -> None:
        record = Record(folder)
        self.folder = folder
        self.summary = record.summary()
        self.history = record.rows()
        self.config: dict[str, Any] = record.manifest().get("config", {})
        self._config_dir = str(Path(config_dir).absolute()) if config_dir else None
        self._is_trusted = trust or bool(config_dir)
        self._arguments = arguments  # the caller's own command line, which has the secrets that the record lacks
        self._kept_alive = keeps_alive  # an object whose temporary folder is deleted once nothing refers to it

    @cached_property
    def model(self) -> nn.Module:
        """The trained model, on the CPU and in eval mode. Building it runs the code that the run's settings name.

        A run that has not finished gives the model of its last finite checkpoint. You get a warning if the training
        set differs in this process. That check is made only if your code has made the set in under two seconds.

        Raises:
            UserError: if the run has left no weights, or its problem is not trusted or cannot be built here.
        """
        if not self._is_trusted:
            require_built_in(self.config, self.folder, "pass trust=True or config_dir to twinclock.load")
        if self._config_dir and self._config_dir not in sys.path:
            sys.path.append(self._config_dir)
        manifest = Record(self.folder).manifest()
        recall_secrets(manifest, self._arguments, self._config_dir)
        return trained_model(self.folder, self.config, manifest)

    @property
    def figures(self) -> dict[str, go.Figure]:
        """Plotly figures by name, such as "loss_over_time"."""
        return self._alone.figures

    def to_dataframe(self) -> pd.DataFrame:
        """Return the history, with a column for each metric. `time/run_s` is virtual if the run is simulated."""
        return pd.DataFrame(self.history)

    def __fspath__(self) -> str:
        return str(self.folder)

    @advise_python_caller()
    def __repr__(self) -> str:
        name = self.summary.get("run/name", self.folder.name)
        status = self.summary.get("run/status")
        if status != "finished":
            return f"{name}: {status}, with {len(self.history)} rows in {self.folder}"
        text = io.StringIO()
        show(Terminal(file=text, width=120, force_jupyter=False), name, self.summary, str(self.folder), "")
        return text.getvalue().strip()

    def _ipython_display_(self) -> None:
        print_once(self)
        if self.summary.get("run/status") == "finished":
            self._alone.show_figures("loss_over_time")

    @cached_property
    def _alone(self) -> Comparison:
        return compare(self.folder)
