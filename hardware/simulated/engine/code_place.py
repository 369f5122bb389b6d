"""Finds the line of the user's code that an activity is running, and words the errors that name it."""

import sys
from collections.abc import Iterable, Sequence
from functools import cache
from pathlib import Path
from traceback import walk_tb
from types import FrameType

from hardware.simulated.engine.activity import Activity, TimedOut
from harness.core import program, worker
from harness.errors import TwinclockError, WorkerFailed, describe_error, wrap_failure
from harness.libraries import LIBRARIES
from harness.problems.fake import tensors as fake_tensors
from harness.tracebacks import CodePlace

_OURS = (Path(__file__).parents[2], *worker.__path__, *program.__path__, fake_tensors.__file__)
_NOT_THE_USERS = (*map(str, _OURS), *LIBRARIES)


def code_place(frame: FrameType | None) -> CodePlace:
    """Return the innermost line of a frame's stack that is not in torch, Python or Twinclock."""
    while frame is not None:
        path = frame.f_code.co_filename
        if is_the_users(path):
            return CodePlace(path, frame.f_lineno)
        frame = frame.f_back
    return CodePlace()


def read_of_values(error: BaseException) -> str:
    """Return an explanation if `error` is torch's refusal to read the values of a fake tensor, else ""."""
    if type(error).__name__ not in ("DataDependentOutputException", "DynamicOutputShapeException"):
        return ""
    for frame, line in reversed(list(walk_tb(error.__traceback__))):
        if is_the_users(path := frame.f_code.co_filename):
            reads = f"{frame.f_code.co_qualname}{CodePlace(path, line)}, needs the values of a tensor"
            fix = "use tensors whose shapes do not depend on values, or train a problem with real tensors"
            return f"{reads}, and the fake tensors of a prediction have none: {fix}"
    return ""


@cache
def is_the_users(path: str) -> bool:
    """Return whether a file belongs to the user, and not to torch, Python or Twinclock."""
    return not path.startswith(_NOT_THE_USERS)


def frames(activities: Iterable[Activity]) -> dict[Activity, FrameType]:
    """Return the innermost frame of each activity that has begun and not ended."""
    frame_by_thread = sys._current_frames()
    innermost = {}
    for activity in activities:
        if activity.thread is not None and not activity.finished:
            thread_id = activity.thread.ident or 0
            if thread_id in frame_by_thread:
                innermost[activity] = frame_by_thread[thread_id]
    return innermost


def find_places(activities: Sequence[Activity]) -> dict[Activity, object]:
    """Return where in the user's code each activity is."""
    innermost = frames(activities)
    places: dict[Activity, object] = {}
    for activity in activities:
        places[activity] = code_place(innermost.get(activity)) if activity.where is None else activity.where()
    return places


def describe_waits(activities: Sequence[Activity]) -> str:
    """Describe what every activity waits for and at which line. Activities with equal waits are grouped."""
    places = find_places(activities)
    waiting: dict[str, list[str]] = {}
    for activity in activities:
        reason = activity.waits_for if isinstance(activity.waits_for, str) else activity.waits_for()
        waiting.setdefault(f"{reason}{places[activity]}", []).append(activity.name)
    clauses = []
    for reason, names in waiting.items():
        verb = "waits" if len(names) == 1 else "wait"
        clauses.append(f"{', '.join(names)} {verb} for {reason}")
    return "; ".join(clauses)


def describe_failure(error: BaseException, subject: str) -> TwinclockError:
    """Return the error that users see for an exception in an activity or an event; `subject` says which has failed."""
    if isinstance(error, TwinclockError):
        return error
    if isinstance(error, TimedOut):
        return WorkerFailed(f"{subject}: {error.sentence()}")
    return wrap_failure(f"{subject}: {read_of_values(error) or describe_error(error)}", error)
