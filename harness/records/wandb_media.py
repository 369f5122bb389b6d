"""Converts what `wandb.log` takes, such as pictures, figures and tables, to JSON and to files in a folder.

W&B's own classes do the work. They need a run to put their files into, but not W&B's service.
"""

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import wandb
from typing_extensions import override
from wandb.plot.custom_chart import CustomChart
from wandb.sdk.data_types.utils import history_dict_to_json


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
            row = history_dict_to_json(self, self._bind_tables(data), self._row_step)
            self.values |= json.loads(wandb.util.json_dumps_safer_history(row))

    @override
    def _publish_file(self, fname: str) -> None:
        self.files.append(fname)

    def _bind_tables(self, data: Mapping[str, Any]) -> dict[str, Any]:
        """Return a copy of a row whose tables are files, since W&B would make artifacts, which need its service."""
        row = {}
        for key, value in data.items():
            own = value.table if isinstance(value, CustomChart) else value
            if isinstance(own, wandb.Table) or wandb.util.is_pandas_data_frame(own):
                own = own if isinstance(own, wandb.Table) else wandb.Table(dataframe=own)
                own.bind_to_run(self, key, self._row_step)
            row[key] = self._bind_tables(own) if isinstance(own, dict) else own
        return row


def make_table(rows: Sequence[Mapping[str, Any]]) -> wandb.Table:
    """Return a table with a column for every key that any row has."""
    columns: list[Any] = list(dict.fromkeys(key for row in rows for key in row))
    data = [[row.get(key) for key in columns] for row in rows]
    return wandb.Table(columns=columns, data=data, allow_mixed_types=True)
