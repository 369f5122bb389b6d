"""Identifies a call site in a user's code, so that it is recognized in other batches and processes."""

import dis
import sys
from collections import Counter
from functools import cache
from pathlib import Path
from types import CodeType
from typing import Any, NamedTuple

import torch

_NOT_THE_LOSS = (f"{Path(torch.__file__).parent}/", f"{Path(__file__).parent}/")  # the folders that `caller` skips


class Site(NamedTuple):
    """The place where a loss calls a mean, a sum or a division. `site[:3]` is equal for all repetitions of that call.

    A loop may skip a call for one batch and not for another. The turn gives the calls after it equal sites in both:

        for task in tasks:
            if masks[task].any():  # a branch on a tensor: its third run begins turn 2, whatever was skipped before
                loss += errors[task].mean()

    Args:
        turn: the iteration of such a loop, from 0; always 0 if no branch on a tensor precedes the call.
        number: how often the line has made the call before, in that turn.
    """

    file: str
    line: int
    function: str  # the name of the function that is called
    turn: int
    number: int


class LossSites:
    """Numbers the calls of one computation of a loss."""

    def __init__(self) -> None:
        self._calls = Counter[tuple]()  # by file, line, function and turn
        self._branches = Counter[tuple[CodeType, int]]()  # how often each `if` has run, by function and bytecode offset
        self._last_if = dict[CodeType, int]()  # the bytecode offset of each function's last branch on a tensor

    def note_branch(self) -> None:
        """Record that the caller has branched on a tensor's truth value."""
        frame = caller()
        self._last_if[frame.f_code] = frame.f_lasti
        self._branches[frame.f_code, frame.f_lasti] += 1

    def of_call(self, function: str) -> Site:
        """Return the site at which the user's code is now calling `function`."""
        frame = caller()
        code = frame.f_code
        turn = 0
        if code in self._last_if:
            if_offset = self._last_if[code]
            has_left_loop = any(if_offset in loop and frame.f_lasti not in loop for loop in _find_loops(code))
            turn = 0 if has_left_loop else self._branches[code, if_offset] - 1
        place = code.co_filename, frame.f_lineno, function, turn
        self._calls[place] += 1
        return Site(*place, number=self._calls[place] - 1)


def caller() -> Any:
    """Return the innermost stack frame outside of torch and of this folder."""
    frame: Any = sys._getframe(1)
    while frame.f_code.co_filename.startswith(_NOT_THE_LOSS):
        frame = frame.f_back
    return frame


@cache
def _find_loops(code: CodeType) -> list[range]:
    """Return the range of bytecode offsets of each loop in a function. A loop ends with a backward jump."""
    ends: dict[int, int] = {}  # maps the start of each loop to its last backward jump
    for instruction in dis.get_instructions(code):
        if "JUMP_BACKWARD" in instruction.opname:
            ends[instruction.argval] = instruction.offset
    return [range(start, end + 1) for start, end in ends.items()]
