"""Tries whether a folder can hold a run's files. A mounted bucket takes new files, but often cannot change them."""

import mmap
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from harness.environment.json_lines import append_line
from harness.errors import NOT_A_BUCKET, UserError, find_remedy


def check_file_system(runs_dir: Path, directory: Path) -> None:
    """Refuse a `runs_dir`, or a run's folder elsewhere, that lacks a needed operation. The `UserError` names it."""
    _try_operations(runs_dir, f"runs_dir={runs_dir}")
    if not directory.resolve().is_relative_to(runs_dir.resolve()):
        _try_operations(directory, f"the run's folder {directory}")


def _try_operations(folder: Path, name: str) -> None:
    """Try each operation on temporary files in a folder, or in its nearest existing parent. Errors call it `name`."""
    with ExitStack() as stack:
        try:
            existing = next(path for path in (folder, *folder.absolute().parents) if path.exists())
            temporary = tempfile.TemporaryDirectory(prefix=".check-", dir=existing, ignore_cleanup_errors=True)
            first = Path(stack.enter_context(temporary), "first")
            second = first.with_name("second")
            for path in (first, second):
                path.write_bytes(b"{}\n")
        except OSError:
            return  # the run's first file reports a folder that cannot be written at all
        operations: dict[str, Callable[[], object]] = {
            "append to a file": lambda: append_line(first, "{}"),
            "rename a file": lambda: first.replace(second),
            "map a file into memory": lambda: _map_file(second),
            "delete a file": second.unlink,
        }
        for action, operation in operations.items():
            try:
                operation()
            except OSError as error:
                fix = find_remedy(error) + f"choose a folder {NOT_A_BUCKET}"
                raise UserError(f"{name} is on a file system that cannot {action} ({error.strerror}): {fix}") from error


def _map_file(path: Path) -> None:
    with path.open("rb") as file:
        mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY).close()
