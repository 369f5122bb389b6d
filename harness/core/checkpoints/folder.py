"""The checkpoints in a run's folder.

    checkpoints/latest.json         names the last complete checkpoint; it is replaced by one rename
    checkpoints/<number>/rank<r>.pt the state of each rank
    checkpoints/stop                if it exists, the run saves a checkpoint and ends

All files of a checkpoint are on disk before `latest.json` names it, and the one before is deleted only then.
"""

import json
import os
import pickle
import shutil
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import IO, Any

import torch

from harness.core.checkpoints.spent import Spent
from harness.errors import UserError, unwritable

NAME = "checkpoints"
FORMAT = 1
_DAMAGED = (pickle.UnpicklingError, zipfile.BadZipFile)


@dataclass(frozen=True)
class Checkpoint:
    """A complete checkpoint.

    Args:
        number: its number in the run, from 1.
        samples, updates: what the run had processed.
        spent: the run's time up to the end of this save.
    """

    number: int
    samples: int
    updates: int
    spent: Spent


@dataclass(frozen=True)
class CheckpointFolder:
    """The files of a run's checkpoints.

    Args:
        run: the folder of the run, which all ranks must reach under this absolute path.
    """

    run: Path

    @property
    def path(self) -> Path:
        """The folder of the checkpoints."""
        return self.run / NAME

    @property
    def stop_file(self) -> Path:
        """The file that asks the run to save a checkpoint and end."""
        return self.path / "stop"

    def latest(self) -> Checkpoint | None:
        """Return the last complete checkpoint, or None.

        Raises:
            UserError: if its description cannot be read.
        """
        path = self.path / "latest.json"
        if not path.exists():
            return None
        with _readable(path):
            found = json.loads(path.read_text(encoding="utf-8"))
            if found["format"] != FORMAT:
                raise ValueError("another version of Twinclock wrote it")
            counts = (int(found[key]) for key in ("number", "samples", "updates"))
            return Checkpoint(*counts, Spent(**found["spent"]))  # type: ignore[call-arg, arg-type]

    def write(self, number: int, rank: int, state: dict[str, Any]) -> int:
        """Write the state of one rank, and return its bytes.

        Raises:
            UserError: if it cannot be written.
        """
        path = self._file(number, rank)
        with _writable(path):
            path.parent.mkdir(exist_ok=True)
            with _durable(path) as file:
                torch.save(state, file)
            return path.stat().st_size

    def read(self, number: int, rank: int, device: torch.device) -> tuple[dict[str, Any], int]:
        """Return the state of one rank, and its bytes. Tensors that were on a GPU go to the rank's device.

        Raises:
            UserError: if it cannot be read, or holds anything else than tensors and plain values.
        """

        def placed(storage: Any, location: str) -> Any:
            return storage if location == "cpu" else storage.to(device=device)

        with _readable(path := self._file(number, rank)):
            with zipfile.ZipFile(path) as archive:  # torch.load does not verify checksums
                if damaged := archive.testzip():
                    raise ValueError(f"the checksum of {damaged} is wrong")
            return torch.load(path, placed, weights_only=True), path.stat().st_size

    def commit(self, checkpoint: Checkpoint) -> None:
        """Make a checkpoint the latest, once all ranks have written it, and delete the one before.

        Raises:
            UserError: if that cannot be written.
        """
        aside = self.path / "next.json"
        with _writable(aside):
            with _durable(aside) as file:
                file.write(json.dumps({"format": FORMAT, **asdict(checkpoint)}, indent=2).encode() + b"\n")
            aside.replace(self.path / "latest.json")
            _sync(self.path)
        shutil.rmtree(self.path / str(checkpoint.number - 1), ignore_errors=True)

    def tidy(self) -> None:
        """Delete all but the latest checkpoint, such as one that was cut short."""
        kept = ("latest.json", str(latest.number)) if (latest := self.latest()) else ()
        for path in [each for each in self.path.glob("*") if each.name not in kept]:
            with suppress(OSError):
                shutil.rmtree(path) if path.is_dir() else path.unlink()

    def delete(self) -> None:
        """Delete all checkpoints."""
        shutil.rmtree(self.path, ignore_errors=True)

    def _file(self, number: int, rank: int) -> Path:
        return self.path / str(number) / f"rank{rank}.pt"


@contextmanager
def _durable(path: Path) -> Iterator[IO[bytes]]:
    with path.open("wb") as file:
        yield file
        file.flush()
        os.fsync(file.fileno())
    _sync(path.parent)


def _sync(folder: Path) -> None:
    descriptor = os.open(folder, os.O_RDONLY)
    with suppress(OSError):  # some file systems cannot sync a folder
        os.fsync(descriptor)
    os.close(descriptor)


@contextmanager
def _writable(path: Path) -> Iterator[None]:
    try:
        yield
    except (OSError, RuntimeError) as error:
        cause: BaseException | None = error
        while cause is not None and not isinstance(cause, OSError):  # torch raises an error of its own after it
            cause = cause.__context__
        if cause is None:
            raise
        raise UserError(unwritable(path, cause)) from error


@contextmanager
def _readable(path: Path) -> Iterator[None]:
    try:
        yield
    except (OSError, RuntimeError, EOFError, LookupError, TypeError, ValueError, *_DAMAGED) as error:
        is_unsafe = isinstance(error, pickle.UnpicklingError)
        reason = "it is not just tensors and plain values" if is_unsafe else str(error).partition(". ")[0]
        raise UserError(f"{path} cannot be read ({reason}): restore a copy of it, or start a new run") from error
