"""The errors that users see, each as one sentence.

    TwinclockError
    ├── UserError (ValueError)   a setting that cannot work: the message names field, value, rule and fix
    │   ├── UnknownSetting       a key that the class of its component lacks
    │   ├── Unfit                a problem that an algorithm cannot train; the command line lists those it can
    │   └── DoesNotFit           a prediction needs more memory than a simulated device has
    ├── Diverged                 the loss or the model is no longer finite
    └── WorkerFailed             a worker raised, was killed or hung; what was observed until then is kept
        ├── RanOutOfMemory       an allocation failed, or a process was killed as Linux does when memory runs out
        ├── TooManyFaults        injected faults killed workers more often than faults.max_restarts allows
        ├── WaitedInVain         it timed out waiting for other workers, or lost the connection to one (LostConnection)
        └── Unexpected           any other error: a bug in this project or in a user's own component

The command line prints the message, after the traceback that `WorkerFailed` errors carry.
"""

import errno
import re
from contextlib import suppress

from harness.hidden_devices import explain_hidden_devices
from harness.tracebacks import own_place, shortened

REMEDIES = {
    errno.ENOSPC: "free disk space, or ",
    errno.EDQUOT: "free disk space, or ",
    errno.EFBIG: "raise the limit of file sizes (`ulimit -f`), or ",
}
NOT_A_BUCKET = "on a disk or a network file system, not on a mounted bucket"
# torch, CUDA's libraries and C++ raise a plain RuntimeError for most failed allocations.
_NO_MEMORY = re.compile(r"out of memory|can(no|')t allocate memory|_ALLOC_FAILED|bad_alloc", re.IGNORECASE)
_LONGEST = 400  # the characters that are kept of a message whose lines are joined


class TwinclockError(Exception):
    """Base of every error that reaches a user as one sentence."""


class UserError(TwinclockError, ValueError):
    """A setting that cannot work. The message names the field, the value, the rule and the fix.

    Args:
        field: the name of the setting, if the message begins with it.
    """

    def __init__(self, message: str = "", field: str = "") -> None:
        super().__init__(message)
        self.field = field


class UnknownSetting(UserError):
    """The class of a component has no setting with the key that `field` names."""


class Unfit(UserError):
    """An algorithm cannot train this problem. The message says why; the command line adds the names of both."""


class DoesNotFit(UserError):
    """A prediction needs more memory than a simulated device has.

    Args:
        peak_bytes: the memory that the fullest device needs.
    """

    def __init__(self, message: str = "", peak_bytes: float = 0.0) -> None:
        super().__init__(message)
        self.peak_bytes = peak_bytes


class Diverged(TwinclockError):
    """The loss or the model is nan or infinite."""


class WorkerFailed(TwinclockError):
    """A worker raised, was killed or hung.

    Args:
        message: one sentence that names the worker.
        details: the worker's own traceback, or "".
    """

    def __init__(self, message: str, details: str = "") -> None:
        super().__init__(message)
        self.details = details

    def __reduce__(self) -> tuple:
        return type(self), (str(self), self.details)


class RanOutOfMemory(WorkerFailed):
    """An allocation failed, or a process got SIGKILL, which Linux sends when the host has no memory left."""


class TooManyFaults(WorkerFailed):
    """Injected faults have killed workers more often than `faults.max_restarts` allows."""


class WaitedInVain(WorkerFailed):
    """A worker waited for others, which did not answer. The cause is another worker's failure."""


class LostConnection(WaitedInVain):
    """A worker lost its connection to another one, which has most likely ended."""


class Unexpected(WorkerFailed):
    """An unforeseen error in the parent process, with its traceback."""

    @classmethod
    def of(cls, error: Exception) -> WorkerFailed:
        """Wrap any exception, with its traceback."""
        if isinstance(error, MemoryError) or "can't allocate memory" in str(error):
            size = re.search(r"allocate ([\d.]+ \w+)", str(error))
            request = f" when {size[1]} were asked for" if size else ""
            fix = "take a smaller model, less data or fewer workers"
            return RanOutOfMemory(f"memory has run out{request}: {fix}", shortened(error))
        kind = RanOutOfMemory if is_failed_allocation(error) else cls
        return kind(f"unexpected {describe_error(error)}", shortened(error))


def describe_error(error: BaseException) -> str:
    """Return the type and the message of an error of Python or of a library, as the last line of a traceback has them.

    If the first line of the message is blank, the result is one line. It has the error's cause or, if there is neither
    a cause nor a message, the user's line that has raised the error.

    >>> error = RuntimeError("\\n    Stage 1 has failed:\\n    args: ()")
    >>> error.__cause__ = KeyError("skip")
    >>> describe_error(error)
    "RuntimeError: Stage 1 has failed, caused by KeyError: 'skip'"
    """
    name = type(error).__name__
    message = str(error)
    fix = explain_hidden_devices(error)
    if fix and fix not in message:
        return f"{name}: {' '.join(message.split())[:_LONGEST]} ({fix})"
    if message.partition("\n")[0].strip():
        return f"{name}: {message}"
    message = message.strip()
    cause = error.__cause__ if error.__suppress_context__ else error.__context__
    if cause is None or cause is error:
        return f"{name}: {' '.join(message.split())[:_LONGEST]}" if message else f"{name}{own_place(error)}"
    heading = message.partition("\n")[0].rstrip(": ")
    failure = f"{name}: {heading}" if heading else name
    return f"{failure}, caused by {summarize_error(cause)}"


def summarize_error(error: BaseException) -> str:
    """Return the first line of `describe_error`."""
    return describe_error(error).partition("\n")[0]


def is_failed_allocation(error: BaseException) -> bool:
    """Return whether an error of Python or of a library says that memory has run out."""
    return isinstance(error, MemoryError) or bool(_NO_MEMORY.search(str(error)))


def wrap_failure(message: str, error: BaseException) -> WorkerFailed:
    """Return the failure of a worker that has raised an error of Python or of a library, with its traceback."""
    kind = RanOutOfMemory if is_failed_allocation(error) else WorkerFailed
    return kind(message, shortened(error))


def require(condition: bool, field: str, rule: str, value: object) -> None:
    """Raise a `UserError` that names the field, the rule and the value, unless the condition holds.

    >>> require(False, "algorithm.batch_size", "must be >= 1", 0)
    Traceback (most recent call last):
    ...
    harness.errors.UserError: algorithm.batch_size must be >= 1, got 0
    """
    if not condition:
        raise UserError(f"{field} {rule}, got {'null' if value is None else repr(value)}", field)


def find_remedy(error: OSError) -> str:
    """Return the advice for a lack of room, which ends in "or ", and "" for any other error."""
    return REMEDIES.get(error.errno or 0, "")


def unwritable(path: object, error: OSError) -> str:
    """Return the message for a file or folder of a run that cannot be written."""
    where = f", {NOT_A_BUCKET}" if error.errno in (errno.ENOTSUP, errno.ENOSYS) else ""
    return f"{path} cannot be written ({error.strerror}): {find_remedy(error)}choose another runs_dir{where}"


def guard_optional_check() -> suppress:
    """Return the context for a check that gives at most a note or a caveat. If the check fails, the run goes on.

    Such a check runs the user's code, which may raise anything. Training reports the errors that matter.
    """
    return suppress(Exception, SystemExit)
