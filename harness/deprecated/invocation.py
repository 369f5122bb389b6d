"""Functions that `harness.settings.invocation.Invocation` has replaced."""

from typing import Any

from harness.settings.invocation import Invocation


def typed_arguments() -> list[str]:
    """Return the arguments of a command line that composes the current run, or job of a sweep, again."""
    return Invocation.current().arguments


def varied_here() -> dict[str, Any]:
    """Return the settings that the sweep varies, with the values of the job that runs in this process."""
    return Invocation.current().varied
