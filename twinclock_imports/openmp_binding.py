"""Drops the variables with which OpenMP binds threads to CPUs, which the job templates of many clusters export.

With one of them, importing torch binds the process and all its children to one core, and the machine seems to have no
other. Twinclock pins its workers by itself.
"""

import os
import sys
from functools import cache

_VARIABLES = ("OMP_PROC_BIND", "OMP_PLACES", "GOMP_CPU_AFFINITY", "KMP_AFFINITY")
_BOUND_BY = "TWINCLOCK_BOUND_BY"  # children inherit the binding, so they inherit its cause too


@cache  # only the first call can know whether torch was imported with the variables
def drop_binding_variables() -> None:
    """Remove the variables from this process's environment, and remember them if they have had their effect already."""
    dropped = {name: os.environ.pop(name) for name in _VARIABLES if name in os.environ}
    binds = bool(dropped) and dropped.get("OMP_PROC_BIND", "").lower() != "false"
    is_too_late = "torch" in sys.modules or "TORCHELASTIC_RUN_ID" in os.environ  # torchrun itself imports torch
    if binds and is_too_late:
        os.environ[_BOUND_BY] = " ".join(f"{name}={value}" for name, value in dropped.items())


def note_hidden_cores() -> list[str]:
    """Return a note that names the variables, if torch was imported before they could be dropped."""
    settings = os.environ.get(_BOUND_BY)
    if not settings:
        return []
    return [f"torch was imported with {settings}, which can hide all cores but one: start the command without that"]
