"""How earlier versions told a script that starts its own ranks from a rank."""

import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from types import FrameType
from typing import Any, NoReturn

import torch.distributed as dist

from hardware.launcher.common.options import Options
from hardware.launcher.common.spawning import RAN_IN_EVERY_RANK
from harness.errors import UserError
from harness.libraries import LIBRARIES

_STARTS = re.compile(r"\b(ddp_)?spawn\b|\bstart_processes\b|(?<!psutil\.)\bProcess[()]")
_IMPORTS = re.compile(r"^\s*(?:from\s+(\.*)([\w.]*)\s+import\s+\(?\s*(\w+)|import\s+([\w.]+))", re.M)
_TEST_RUNNERS = ("pytest", "py.test", "unittest")
_OURS = tuple(os.path.join(Path(__file__).parents[2], name, "") for name in ("hardware", "harness"))


def may_spawn(options: Options) -> bool:
    """Return whether the script runs tests, or it or a module of its folder names a way to start processes."""
    source = options.source()
    if source is None or options.script.name in _TEST_RUNNERS:
        return True
    folder = Path.cwd() if options.is_module else source.parent
    files = [source.resolve()]
    for file in files:
        text = file.read_text("utf-8", "replace")
        if _STARTS.search(text):
            return True
        files += [each for each in dict.fromkeys(_imported(text, file, folder)) if each not in files]
    return False


def _imported(text: str, file: Path, folder: Path) -> Iterator[Path]:
    """Yield the files in a folder that the text of a file imports."""
    for dots, package, name, module in _IMPORTS.findall(text):
        base = file.parent.joinpath(*[".."] * (len(dots) - 1)) if dots else folder
        path = base.joinpath(*(module or package).split("."))
        for each in (f"{path}.py", path / "__init__.py", path / f"{name}.py"):
            if os.path.isfile(each) and os.access(each, os.R_OK):
                yield Path(each).resolve()


class Sleeps:
    """Notices a loop in which the script sleeps, since it may be waiting there for a file of another rank.

    Attributes:
        has_looped: whether a line of the user's has slept twice, outside a process group and a test runner.
    """

    def __init__(self) -> None:
        self.has_looped = False
        self._lines = set[tuple[str, int]]()

    def add(self) -> None:
        """Add the sleep that the calling code has asked for."""
        frame: FrameType = sys._getframe()
        while frame.f_code.co_filename.startswith(_OURS) and frame.f_back is not None:
            frame = frame.f_back
        line = frame.f_code.co_filename, frame.f_lineno
        runs_tests = any(part in _TEST_RUNNERS for part in Path(sys.argv[0]).parts[-2:])
        if not (line[0].startswith(LIBRARIES) or dist.is_initialized() or runs_tests):
            self.has_looped |= line in self._lines
            self._lines.add(line)

    def note(self) -> str:
        """Return the note for a script that has run in every rank, and then started its own."""
        return RAN_IN_EVERY_RANK


def refuse_spawn(*_: Any, **__: Any) -> NoReturn:
    """Refuse to start ranks from a rank."""
    raise UserError("torch.multiprocessing.spawn cannot be simulated in a process that is a rank already")
