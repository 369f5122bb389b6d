"""Converts what `wandb.log` takes, such as pictures, figures and tables, to JSON and to files in a folder.

W&B's own classes do the work. They need a run to put their files into, but not W&B's service.
"""

import base64
import copy
import json
import os
import shutil
import tempfile
from collections.abc import Mapping, Sequence
from functools import cache
from multiprocessing.util import Finalize
from pathlib import Path
from typing import Any, override

import numpy as np
import wandb
from wandb.plot.custom_chart import CustomChart
from wandb.sdk.data_types._private import MEDIA_TMP
from wandb.sdk.data_types.base_types.media import Media
from wandb.sdk.data_types.utils import history_dict_to_json

from harness.environment.patching import Patch, patch


class FolderRun(wandb.Run):
    """A stand-in for a W&B run, which can only log one row.

    Args:
        folder: the folder for the row's files; None to discard all that is logged.
        step: a number for the names of these files.

    Attributes:
        values: the row, in JSON's types.
        files: the row's files, relative to the folder.
    """

    def __init__(self, folder: Path | None, step: int = 0) -> None:
        self._settings = wandb.Settings(mode="offline")
        self._attach_id = None  # W&B's properties read this
        self._folder = folder
        self._row_step = step
        self.values: dict[str, Any] = {}
        self.files: list[str] = []

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(f"{name} is missing, since the W&B run of a metric can only log")

    @property
    @override
    def dir(self) -> str:
        return str(self._folder)

    @override
    def log(self, data: dict[str, Any], step: int | None = None, commit: bool | None = None) -> None:
        if self._folder is not None:
            row = history_dict_to_json(self, self._prepare("", data), self._row_step)
            self.values |= json.loads(wandb.util.json_dumps_safer_history(row))

    @override
    def _publish_file(self, fname: str) -> None:
        self.files.append(fname)

    def _prepare(self, key: str, value: Any) -> Any:
        """Return a copy of a logged value, since W&B ties media to one run, and the user may log them again.

        Tables become files at once. Otherwise W&B would make artifacts of them, which need its service.
        """
        if isinstance(value, dict):
            return {name: self._prepare(name, inner) for name, inner in value.items()}
        if isinstance(value, list | tuple):
            return [self._prepare(key, inner) for inner in value]
        if isinstance(value, CustomChart):
            value = value.table
        elif wandb.util.is_pandas_data_frame(value):
            value = wandb.Table(dataframe=value)
        elif wandb.util.is_plotly_figure_typename(wandb.util.get_full_typename(value)):
            return type(value)(_decode_arrays(value.to_plotly_json()), _validate=False)
        if isinstance(value, Media):
            value = copy.copy(value)
            value._is_tmp = False  # its file is copied, not moved
        if isinstance(value, wandb.Table):
            value.bind_to_run(self, key, self._row_step)
        return value


def _decode_arrays(value: Any) -> Any:
    """Return a figure's JSON with lists in place of Plotly's arrays in base64, which W&B has drawn as empty figures."""
    if isinstance(value, dict) and "bdata" in value:
        shape = [int(size) for size in value.get("shape", "-1").split(",")]
        return np.frombuffer(base64.b64decode(value["bdata"]), value["dtype"]).reshape(shape).tolist()
    if isinstance(value, dict):
        return {key: _decode_arrays(inner) for key, inner in value.items()}
    return list(map(_decode_arrays, value)) if isinstance(value, list | tuple) else value


def use_own_temporary_folder(folder: str | None = None) -> Patch:
    """Let W&B make media in `folder`, or in one of this process, since any fork that ends deletes W&B's usual one."""
    return patch(MEDIA_TMP, "name", folder or _make_temporary_folder(os.getpid()))


@cache
def _make_temporary_folder(pid: int) -> str:  # cached by `pid`, so that a forked process makes a folder of its own
    folder = tempfile.mkdtemp(prefix=f"twinclock-media-{pid}-")
    Finalize(None, shutil.rmtree, (folder, True), exitpriority=0)  # it runs only in this process, also in a worker
    return folder


def make_table(rows: Sequence[Mapping[str, Any]]) -> wandb.Table:
    """Return a table with a column for every key that any row has."""
    columns: list[Any] = list(dict.fromkeys(key for row in rows for key in row))
    data = [[row.get(key) for key in columns] for row in rows]
    return wandb.Table(columns=columns, data=data, allow_mixed_types=True)
