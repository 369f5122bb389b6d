"""Words advice for callers in Python, who get the settings to change in place of a shell command.

A run's summary stores both: each command, and under a key of `CHANGES` how it differs from the run's own settings. So
the reader decides the wording, whoever has made the run.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

TRY = "advice/try"
TUNE = "advice/tune"
TWIN = "advice/twin"
CHANGES = {"speedup/command": TRY, "speedup/tune_command": TUNE, "run/twin_command": TWIN}
# A tuning chooses these settings itself, so a sweep's values of them are left out of its command or call.
CHOSEN_BY_TUNING = ("seed", "algorithm.learning_rate", "problem.learning_rate", "problem.minibatch_learning_rate")

_is_python_caller = ContextVar("is_python_caller", default=False)


@contextmanager
def advise_python_caller() -> Iterator[None]:
    """Let a block or a decorated function show its advice as calls of `twinclock.run` and the like."""
    token = _is_python_caller.set(True)
    try:
        yield
    finally:
        _is_python_caller.reset(token)


def is_python_caller() -> bool:
    """Return whether the text that is being written is for a caller in Python."""
    return _is_python_caller.get()


def find_changes(before: Sequence[str], after: Sequence[str]) -> dict[str, list[str]]:
    """Return the overrides that one command adds to another, and the keys of those that it leaves out.

    >>> find_changes(["algorithm=gossip", "algorithm.period=2", "seed=1"], ["seed=1", "algorithm=ddp"])
    {'settings': ['algorithm=ddp'], 'dropped': ['algorithm.period']}
    """
    kept_keys = {_get_key(override) for override in after}
    dropped = [key for key in dict.fromkeys(map(_get_key, before)) if key not in kept_keys]
    return {"settings": [override for override in after if override not in before], "dropped": dropped}


def describe_call(function: str, settings: Sequence[str] = (), dropped: Sequence[str] = (), keywords: str = "") -> str:
    """Return how to change a call. The settings are quoted, so that they can be pasted into it.

    >>> describe_call("run", ["algorithm=ddp"], ["algorithm.period"])
    'twinclock.run with the same arguments and "algorithm=ddp", but without algorithm.period'
    """
    added = ", ".join(filter(None, [*(json.dumps(setting, ensure_ascii=False) for setting in settings), keywords]))
    text = f"twinclock.{function} with the same arguments"
    if added:
        text += f" and {added}"
    if dropped:
        text += f", but without {', '.join(dropped)}"
    return text


def choose_wording(command: str, function: str, settings: Sequence[str] = (), keywords: str = "") -> str:
    """Return a shell command, or for a caller in Python the call that does the same."""
    return describe_call(function, settings, keywords=keywords) if is_python_caller() else command


def reword_commands(summary: Mapping[str, Any]) -> dict[str, Any]:
    """Return a summary to print. For a caller in Python, calls replace the commands whose changes it has stored."""
    reworded = dict(summary)
    for command_key, changes_key in CHANGES.items():
        if is_python_caller() and command_key in summary and changes_key in summary:
            reworded[command_key] = describe_call("tune" if changes_key == TUNE else "run", **summary[changes_key])
    return reworded


def _get_key(override: str) -> str:
    return override.partition("=")[0].lstrip("+~")
