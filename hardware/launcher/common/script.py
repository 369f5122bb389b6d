"""Run the script of a rank, and convert its exception or exit status into a Twinclock error."""

import multiprocessing
import os
import random
import re
import runpy
import sys
import traceback
from collections.abc import Callable, Sequence
from itertools import dropwhile, takewhile
from pathlib import Path
from types import ModuleType

import numpy as np
import torch
from torch.multiprocessing.spawn import ProcessException, ProcessExitedException

from hardware.launcher.common import launchers, steps
from hardware.launcher.common.steps import StepLimitReached
from harness.errors import TwinclockError, UserError, WorkerFailed, describe_error
from twinclock_imports import ROOT
from twinclock_imports.shared_names import claimed, release
from twinclock_imports.users_modules import NameClash, refuse_clashes

_OUR_FOLDER = str(Path(__file__).parents[2]) + os.sep  # hardware/
_CALLERS = (_OUR_FOLDER, os.path.dirname(multiprocessing.__file__))  # the folders of the code that calls the script
_MAX_CHARACTERS = 10_000  # a rank sends the launcher this much of a message's start, and of a traceback's end

Note = tuple[str, str, str, int]  # a serialised failure: (kind: "user" or "failed", message, traceback, exit status)


class Exited(WorkerFailed):
    """A rank has ended with an exit status other than 0, which is in `status`."""

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.status = status


class Script:
    """A Python file that a rank runs as torchrun's `python FILE ARGUMENTS` would.

    Args:
        path: path of the file, or the name of a module.
        is_module: whether to run it as `python -m` does.
        advice: returns what to put behind the message of an exception that the script raises.
    """

    def __init__(
        self,
        path: Path,
        arguments: Sequence[str],
        is_module: bool = False,
        advice: Callable[[Exception], str] = lambda error: "",
    ) -> None:
        self._path = path.absolute()
        self._folder = Path.cwd().resolve() if is_module else path.resolve().parent
        self._arguments = [str(path), *arguments]
        self._is_module = is_module
        self._advice = advice

    def run(self, rank: int) -> None:
        """Run the script, as the module `__main__`; see `explain` for what it raises."""
        self.prepare()
        self.explain(rank, self._run_as_main)

    def prepare(self) -> None:
        """Give this process the script's arguments, and put the script's folder in place of ours in `sys.path`."""
        sys.argv = self._arguments
        sys.path[:] = [str(self._folder), *(folder for folder in sys.path if os.path.abspath(folder) != ROOT)]
        release("algorithms", "experiments")  # if the user has packages with these names, imports now find those
        launchers.refuse_in_script()

    def _run_as_main(self) -> None:
        """Run the script in a new, empty module `__main__`, which multiprocessing also knows as `__mp_main__`."""
        main = sys.modules["__main__"] = sys.modules["__mp_main__"] = ModuleType("__main__")
        vars(main).update(__file__=str(self._path), __builtins__=__builtins__)
        refuse_clashes(self._path, package="", among=claimed)  # our modules must not shadow those of the user
        if self._is_module:
            runpy._run_module_as_main(self._arguments[0])  # type: ignore[attr-defined]  # what `python -m` calls
        else:
            exec(compile(self._path.read_bytes(), str(self._path), "exec"), vars(main))

    def explain(self, rank: int, code: Callable[[], None]) -> None:  # noqa: C901 - one case for each kind of exception
        """Call the script, or a part of it, and convert how it fails.

        Raises:
            Exited: if it leaves with another status than 0.
            WorkerFailed: if it raises an exception; the details are the script's part of the traceback.
        """
        try:
            code()
        except StepLimitReached:  # the script has taken the steps of --steps
            return
        except SystemExit as request:
            if status := exit_status(request):
                words = "" if isinstance(request.code, int) else f": {request.code}"
                raise Exited(f"rank {rank} exited with status {status}{words}", status) from None
        except ProcessException as error:
            raise _convert_child_error(error) from None
        except WorkerFailed as error:
            raise WorkerFailed(str(error), _format_traceback(error)) from error
        except NameClash as error:
            raise UserError(str(error)) from error
        except UserError as error:
            raise UserError(f"{error}{self._describe_location(error)}") from error
        except TwinclockError:
            raise
        except Exception as error:
            words = f"rank {rank} failed: {describe_error(error)}{self._advice(error)}"
            if "DefaultCPUAllocator: can't allocate memory" in words:
                words += " (--fake predicts the script on simulated GPUs without this memory)"
            raise WorkerFailed(words, _format_traceback(error)) from error

    def _describe_location(self, error: Exception) -> str:
        """Return the line in the script's folder at which an error was raised, to put behind its message."""
        frames = traceback.extract_tb(error.__traceback__)
        script_frames = [frame for frame in frames if Path(frame.filename).resolve().is_relative_to(self._folder)]
        return f", at {os.path.relpath(script_frames[-1].filename)}:{script_frames[-1].lineno}" if script_frames else ""


def _convert_child_error(error: ProcessException) -> TwinclockError:
    """Convert the exception of `torch.multiprocessing.spawn` into the failure of the rank that the script spawned."""
    if isinstance(failure := getattr(error, "failure", None), TwinclockError):  # a simulated spawn attaches its failure
        return failure
    rank = f"rank {error.error_index}"
    if not isinstance(error, ProcessExitedException):  # the child has raised an exception
        details = error.msg.partition("following error:\n")[2]  # torch's message ends with the child's traceback
        from_last_frame = details.rpartition('\n  File "')[2]
        # A frame's lines are indented, so the first line that is not begins the text, such as "ValueError: ...".
        exception_text = re.split(r"\n(?=\S)", from_last_frame, maxsplit=1)[-1]
        return WorkerFailed(f"{rank} failed: {exception_text.strip()}", details)
    if error.signal_name:
        return WorkerFailed(f"{rank} was killed by {error.signal_name}")
    return Exited(f"{rank} exited with status {error.exit_code}", error.exit_code)


def exit_status(request: SystemExit) -> int:
    """Return the status with which Python ends a process on this request.

    >>> [exit_status(SystemExit(code)) for code in (None, True, -1, 256, 0.0, "why")]
    [0, 1, 255, 0, 1, 1]
    """
    if isinstance(request.code, int):
        return int(request.code) % 256 if abs(request.code) <= sys.maxsize else 255
    return int(request.code is not None)


def seed_rank(seed: int, rank: int, spawn: int = 0) -> None:
    """Seed the generators of Python, numpy and torch's CPU differently in each rank, in case the script sets no seed.

    Args:
        spawn: the number of the rank's spawn, from 1, if the script has started it; 0 if the launcher has.
    """
    rank_seed = int(np.random.SeedSequence((seed, rank, spawn) if spawn else (seed, rank)).generate_state(1)[0])
    random.seed(rank_seed)
    np.random.seed(rank_seed)
    torch.default_generator.manual_seed(rank_seed)  # torch.manual_seed would also seed devices, which costs a megabyte


def note_of(error: BaseException, rank: int) -> Note:
    """Serialise a rank's failure into plain types, for the launcher."""
    kind = "user" if isinstance(error, UserError) else "failed"
    message = str(error)
    status = 0
    if isinstance(error, TwinclockError):
        details = getattr(error, "details", "")
        status = error.status if isinstance(error, Exited) else 0
    else:
        message = f"rank {rank} failed: {describe_error(error)}"
        details = "".join(traceback.format_exception(error))
    return kind, message[:_MAX_CHARACTERS], details[-_MAX_CHARACTERS:], status


def failure_of(note: Note) -> TwinclockError:
    """Rebuild the error from a rank's serialised failure."""
    kind, message, details, status = note
    if kind == "user":
        return UserError(message)
    return Exited(message, status) if status else WorkerFailed(message, details)


def _format_traceback(error: Exception) -> str:
    """Return the script's part of a traceback, without the frames that call it or those of our code that it calls."""
    report = traceback.TracebackException.from_exception(error)
    below = dropwhile(lambda frame: "runpy" in frame.filename or frame.filename.startswith(_CALLERS), report.stack)
    # steps.py only wraps torch's backward pass. Drop its frames, so that the cut below keeps those of torch.
    frames = [frame for frame in below if frame.filename != steps.__file__]
    script_frames = takewhile(lambda frame: not frame.filename.startswith(_OUR_FOLDER), frames)
    report.stack = traceback.StackSummary.from_list(list(script_frames))
    return "".join(report.format())
