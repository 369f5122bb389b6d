"""Keeps what a user's metrics pass to `wandb.log` in the run's folder, from where W&B gets it with the rows.

An evaluation after n samples writes `logged/n.json`, and its pictures go to `logged/media/`. So it may take place in
any process, and before the W&B run has begun. The file has each value of a nested dict twice, as in
`values["errors"]["worst"]` and `values["errors.worst"]`. W&B gets only the second form.
"""

import json
import shutil
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass, field
from functools import cache
from pathlib import Path
from typing import Any, override

from harness.environment.wandb_calls.receivers import SUMMARY, Receiver, flatten_values, is_nested, print_note
from harness.environment.wandb_calls.routing import get_receiver, send_calls_to

FOLDER = "logged"


@dataclass(frozen=True)
class LoggedValues:
    """The values that metrics have logged during one evaluation."""

    values: dict[str, Any] = field(default_factory=dict)  # the keys and values, as W&B stores them in a row
    files: list[str] = field(default_factory=list)  # the files that these values name, relative to the folder `logged`


@contextmanager
def catch_logs(folder: Path | None = None, samples: int | None = None) -> Iterator[None]:
    """Keep what this thread passes to wandb in the block. Of nested blocks, the outermost decides where logs go.

    Args:
        folder: the run's folder; None to discard what is logged.
        samples: the value of `progress/sample` in the row that is being evaluated; None to discard too.
    """
    if isinstance(get_receiver(), _EvaluationReceiver):  # an outer block already receives this thread's calls
        yield
        return
    logged_folder = None if folder is None or samples is None else folder / FOLDER
    with ExitStack() as stack, send_calls_to(_EvaluationReceiver(logged_folder, samples or 0, stack)):
        yield


def read_logged(folder: Path | None, samples: object) -> LoggedValues:
    """Return what was logged in a run's folder at the evaluation after this number of samples, which may be nothing."""
    try:
        content = json.loads((folder / FOLDER / f"{samples}.json").read_bytes()) if folder else {}
        logged = LoggedValues(**content)
    except OSError, ValueError, TypeError:
        return LoggedValues()
    for key, value in list(logged.values.items()):
        if is_nested(value) and flatten_values({key: value}).keys() <= logged.values.keys():
            del logged.values[key]  # drop the nested form, since the keys with dots have the same values
    return logged


def copy_logged_files(folder: Path | None, samples: object, destination: Path) -> list[str]:
    """Copy the files of one evaluation into a W&B run's folder of files, and return their relative paths."""
    copied = []
    for name in read_logged(folder, samples).files:
        source = Path(folder or "", FOLDER, name)
        if source.is_file() and source.resolve().is_relative_to(Path(folder or "").resolve()):
            (destination / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(source, destination / name)
            copied.append(name)
    return copied


class _EvaluationReceiver(Receiver):
    """Makes one row of what an evaluation logs. The row also has all values that the summary has so far.

    Args:
        folder: the folder `logged`; None to discard the row.
        stack: saves the row when it closes.
    """

    records = True  # what is logged here reaches the run

    def __init__(self, folder: Path | None, samples: int, stack: ExitStack) -> None:
        super().__init__()
        self._folder = folder
        self._samples = samples
        self._stack = stack
        self._run: Any = None  # a `FolderRun`, which `prepare` creates on first use
        self._nested: dict[str, Any] = {}  # the row's values again, in the nested dicts in which they were logged

    @override
    def prepare(self) -> None:
        from harness.core.user_logs import wandb_media  # noqa: PLC0415 - imports wandb now, and not on the clock

        if self._run is None:
            self._run = wandb_media.FolderRun(self._folder, self._samples)
            if self._folder is not None:
                self.summary = _get_summary(self._folder)
            self._stack.enter_context(wandb_media.use_own_temporary_folder())
            self._stack.callback(self._save)  # runs when the block of `catch_logs` ends

    @override
    def log_nested(self, data: Mapping[str, Any]) -> None:
        self.log(flatten_values(data))
        self._copy_converted(data, self._nested)

    @override
    def log(self, data: Mapping[str, Any]) -> None:
        self.prepare()
        self._run.log(dict(data))

    @override
    def note(self, sentence: str) -> None:
        print_note(sentence)

    @override
    def get_folder(self) -> str | None:
        return str(self._folder)

    def _copy_converted(self, data: Mapping[str, Any], nested: dict[str, Any], prefix: str = "") -> None:
        """Nest the row's values like `data`, into `nested`. They are JSON already, so no picture is saved twice."""
        for key, value in data.items():
            name = str(key)
            if is_nested(value):
                if not is_nested(nested.get(name)):
                    nested[name] = {}
                self._copy_converted(value, nested[name], f"{prefix}{name}.")
            else:
                nested[name] = self._run.values.get(f"{prefix}{key}")

    def _save(self) -> None:
        if self.summary:
            self._run.log({f"{SUMMARY}{key}": value for key, value in self.summary.items()})
        if self._folder is not None and self._run.values:
            self._folder.mkdir(exist_ok=True)
            logged = LoggedValues(self._nested | self._run.values, self._run.files)
            (self._folder / f"{self._samples}.json").write_text(json.dumps(asdict(logged)), "utf-8")


@cache
def _get_summary(folder: Path) -> dict[str, Any]:
    """Return the summary that the evaluations of one run share in this process."""
    return {}
