"""The checkpoints in a run's folder.

    checkpoints/latest.json               describes the last complete checkpoint; it is replaced by one rename
    checkpoints/<number>/checkpoint.json  describes this one
    checkpoints/<number>/rank<r>.pt       the state that is a rank's own
    checkpoints/<number>/counts<r>.json   what a rank has counted for the summary; see `counts.py`
    checkpoints/<number>/...              the model and its optimizer; see `chunks.py`
    checkpoints/stop                      if it exists, the run saves a checkpoint and ends
    checkpoints-aside-<n>/<number>/       the checkpoints after the one that the nth `checkpoint.resume_from` named

All files of a checkpoint are on disk before `latest.json` names it, and earlier ones are deleted only then. In format 1
a checkpoint has only the files of the ranks, with all of their state.
"""

import json
import re
import shutil
import zipfile
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, fields
from itertools import count
from pathlib import Path
from typing import Any

import torch

from harness.core.checkpoints.files import durable, placed_on, read_json, readable, sync, writable
from harness.core.checkpoints.spent import Spent
from harness.errors import UserError

NAME = "checkpoints"
FORMAT = 2
LATEST = "latest.json"
DESCRIPTION = "checkpoint.json"


@dataclass(frozen=True)
class Checkpoint:
    """A complete checkpoint.

    Args:
        number: the checkpoint's number in the run, from 1.
        samples, updates: the samples and updates that the run had processed.
        spent: the run time up to the end of this save.
        layout: how the ranks divided the work; see `Program.layout`. None in format 1.
        step_samples: the number of samples in an optimizer step.
        unmovable: the names of tracked objects with per-rank state, which cannot be loaded in another layout.
        is_finite: whether all saved values are finite. The weights always are.
        is_last: whether the checkpoint was saved at the end of the run.
        follows_last_step: whether the end of the budget may have changed the step before it, as by a smaller batch.
        part_states: for each attribute of users' parts that training has changed, whether the checkpoint holds it.
            None before release 0.12, which saved none.
    """

    number: int
    samples: int
    updates: int
    spent: Spent
    layout: str | None = None
    step_samples: int = 0
    unmovable: tuple[str, ...] = ()
    is_finite: bool = True
    is_last: bool = False
    follows_last_step: bool = False
    format: int = FORMAT
    part_states: dict[str, bool] | None = field(default=None, hash=False)

    @property
    def is_from_cpu(self) -> bool:
        """Whether the ranks had their tensors on the CPU. Format 1 does not tell, and is taken to be from there."""
        return self.layout is None or self.layout.endswith(" on cpu")

    def has_layout(self, layout: str, device: str = "") -> bool:
        """Return whether ranks in this `Program.layout` saved the checkpoint, on this type of device if one is given.

        A saved layout without a mesh also matches a mesh of one axis, since all its workers were along that axis.
        """
        saved, _, saved_on = (self.layout or "").rpartition(" on ")  # the text ends with " on <type of device>"
        without_axis = re.sub(r" ranks, \d+$", " ranks", layout)
        return saved in (layout, without_axis) and device in ("", saved_on)


def described(path: Path) -> Checkpoint:
    """Return the checkpoint that a file describes.

    Raises:
        UserError: if the file cannot be read.
    """
    stored = read_json(path)
    with readable(path):
        if stored["format"] not in (1, FORMAT):
            raise ValueError("a later version of Twinclock wrote it")
        arguments = {declared.name: stored[declared.name] for declared in fields(Checkpoint) if declared.name in stored}
        arguments |= {key: int(stored[key]) for key in ("number", "samples", "updates")}
        arguments |= {"spent": Spent(**stored["spent"]), "unmovable": tuple(stored.get("unmovable", ()))}
        return Checkpoint(**arguments)


@dataclass(frozen=True)
class CheckpointFolder:
    """The files of a run's checkpoints. Its methods raise a UserError for a file that cannot be read or written."""

    run: Path  # the folder of the run, which all ranks must reach under this absolute path

    @property
    def path(self) -> Path:
        """The folder of the checkpoints."""
        return self.run / NAME

    @property
    def stop_file(self) -> Path:
        """The file that asks the run to save a checkpoint and end."""
        return self.path / "stop"

    def of(self, number: int) -> Path:
        """Return the folder of one checkpoint."""
        return self.path / str(number)

    def latest(self) -> Checkpoint | None:
        """Return the last complete checkpoint, or None."""
        return described(self.path / LATEST) if (self.path / LATEST).exists() else None

    def kept(self) -> list[Checkpoint]:
        """Return the complete checkpoints, oldest first. Older ones without a readable description are skipped."""
        if (latest := self.latest()) is None:
            return []
        checkpoints = [latest]
        for number in self._list_numbers():
            if number < latest.number:
                with suppress(UserError):
                    checkpoints.append(described(self.of(number) / DESCRIPTION))
        return sorted(checkpoints, key=lambda checkpoint: checkpoint.number)

    def write(self, number: int, rank: int, state: dict[str, Any]) -> int:
        """Write the rank-local state of one rank, and return its size in bytes."""
        path = self._locate_rank_file(number, rank)
        with writable(path):
            path.parent.mkdir(exist_ok=True)
        with durable(path) as file:
            torch.save(state, file)
            return file.tell()

    def read(self, number: int, rank: int, device: torch.device) -> tuple[dict[str, Any], int]:
        """Return the rank-local state of one rank, and its size in bytes. GPU tensors are loaded onto `device`."""
        with readable(path := self._locate_rank_file(number, rank)):
            with zipfile.ZipFile(path) as archive:  # torch.load does not verify checksums
                if damaged := archive.testzip():
                    raise ValueError(f"the checksum of {damaged} is wrong")
            return torch.load(path, placed_on(device), weights_only=True), path.stat().st_size

    def commit(self, checkpoint: Checkpoint, keep: int = 1) -> None:
        """Make a fully written checkpoint the latest, and delete all checkpoints but the last `keep`.

        The last finite checkpoint is kept too. The run's final save deletes nothing, since a run that is killed now
        resumes from an earlier checkpoint.
        """
        with durable(self.of(checkpoint.number) / DESCRIPTION) as file:
            file.write(_encode_description(checkpoint))
        self._mark_as_latest(checkpoint)
        if not checkpoint.is_last:
            complete = self.kept()
            finite = [saved for saved in complete if saved.is_finite]
            self._delete_all_but(complete[-max(1, keep) :] + finite[-1:])

    def go_back(self, checkpoint: Checkpoint | None) -> None:
        """Make an earlier checkpoint the latest, and delete the later ones. With None, delete all checkpoints."""
        if checkpoint is None:
            (self.path / LATEST).unlink(missing_ok=True)
            self.tidy()
        elif checkpoint != self.latest():
            self._mark_as_latest(checkpoint)
            self.tidy()

    def set_aside(self, checkpoints: Sequence[Checkpoint]) -> Path:
        """Move checkpoints into a new folder, from which no run deletes them, and return it. Call `go_back` next."""
        candidates = (self.run / f"{NAME}-aside-{number}" for number in count(1))
        aside = next(path for path in candidates if not path.exists())
        with writable(aside):
            aside.mkdir()
            for checkpoint in checkpoints:
                with suppress(FileNotFoundError):  # a command that was killed here has moved it already
                    self.of(checkpoint.number).rename(aside / str(checkpoint.number))
        return aside

    def finish(self, keep: int) -> None:
        """Delete a finished run's checkpoints, except the last `keep` and the one from which it can be extended."""
        complete = self.kept() if keep else []  # with `keep` 0, all are deleted
        extendable = [saved for saved in complete if not saved.follows_last_step]
        self._delete_all_but(complete[-keep:] + extendable[-1:])
        if not complete:
            self.delete()

    def tidy(self) -> None:
        """Delete everything but the complete checkpoints, such as the files of an interrupted save."""
        folder_names = [str(checkpoint.number) for checkpoint in self.kept()]
        for path in [path for path in self.path.glob("*") if path.name not in (*folder_names, LATEST)]:
            with suppress(OSError):
                if path.is_dir():
                    shutil.rmtree(path)
                else:
                    path.unlink()

    def delete(self) -> None:
        """Delete all checkpoints."""
        with suppress(OSError):
            (self.path / LATEST).unlink()
        shutil.rmtree(self.path, ignore_errors=True)

    def _mark_as_latest(self, checkpoint: Checkpoint) -> None:
        with durable(temporary := self.path / "next.json") as file:
            file.write(_encode_description(checkpoint))
        with writable(temporary):
            temporary.replace(self.path / LATEST)
            sync(self.path)

    def _list_numbers(self) -> Sequence[int]:
        return [int(path.name) for path in self.path.glob("*") if path.name.isdecimal()]

    def _delete_all_but(self, to_keep: Collection[Checkpoint]) -> None:
        for number in set(self._list_numbers()) - {checkpoint.number for checkpoint in to_keep}:
            with suppress(OSError):  # delete the description first, so a half-deleted checkpoint is never complete
                (self.of(number) / DESCRIPTION).unlink()
            shutil.rmtree(self.of(number), ignore_errors=True)

    def _locate_rank_file(self, number: int, rank: int) -> Path:
        return self.of(number) / f"rank{rank}.pt"


def _encode_description(checkpoint: Checkpoint) -> bytes:
    return json.dumps(asdict(checkpoint), indent=2).encode() + b"\n"
