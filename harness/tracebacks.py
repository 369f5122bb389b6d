"""Finds the user's own lines in a traceback, since an error in their component is rarely the fault of ours."""

import os
import traceback
from itertools import dropwhile
from pathlib import Path
from typing import NamedTuple

from harness.libraries import LIBRARIES
from twinclock_imports import PACKAGES

_ROOT = Path(__file__).parents[1]
_PROJECT = tuple(f"{_ROOT / name}{os.sep}" for name in (*PACKAGES, "twinclock_imports"))
_NOT_THE_USERS = (*_PROJECT, str(_ROOT / "run.py"), *LIBRARIES)
_PASSING_ON = ("nn/modules/module.py", "torch/_ops.py", "costs/metering.py")  # frames that only forward calls


class CodePlace(NamedTuple):
    """A line of code. As text it is ", at <file>:<line>", or empty if no line is known."""

    path: str = ""
    line: int = 0

    def __str__(self) -> str:
        return f", at {os.path.relpath(self.path)}:{self.line}" if self.path else ""


def own_place(error: BaseException) -> CodePlace:
    """Return the innermost line of the user's own code in an error's traceback."""
    user_frames = [frame for frame in traceback.extract_tb(error.__traceback__) if _is_own(frame.filename)]
    return CodePlace(user_frames[-1].filename, user_frames[-1].lineno or 0) if user_frames else CodePlace()


def shortened(error: BaseException) -> str:
    """Return an error's traceback from the first line of the user's own code on; the whole one if it has none."""
    report = traceback.TracebackException.from_exception(error)
    user_frames = list(dropwhile(lambda frame: not _is_own(frame.filename), report.stack))
    is_users_syntax = isinstance(error, SyntaxError) and _is_own(error.filename or "<")  # it names its line itself
    if user_frames or is_users_syntax:
        shown_frames = [frame for frame in user_frames if not frame.filename.endswith(_PASSING_ON)]
        report.stack = traceback.StackSummary.from_list(shown_frames)
    return "".join(report.format())


def _is_own(path: str) -> bool:
    return not path.startswith(_NOT_THE_USERS)
