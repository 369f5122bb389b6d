"""Tells a terminal from a notebook, which can show lines of text but cannot move a cursor."""

import os
from typing import IO


def is_screen(file: IO[str]) -> bool:
    """Return whether a file is a terminal on which a progress bar can be redrawn.

    rich cannot tell in a process that a notebook has started: Jupyter's kernel sets FORCE_COLOR, which rich takes for a
    terminal even on a pipe, and it gives the command of a `!` line a pseudo-terminal.
    """
    return "JPY_PARENT_PID" not in os.environ and file.isatty()
