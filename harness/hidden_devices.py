"""Tells whether the GPUs are hidden from this process, and explains the errors that follow from that.

CUDA reads the visible devices once in a process, so a dataset cannot see a GPU that is hidden from the model. Users
whose code needs one set TWINCLOCK_KEEP_GPUS=1.

The GPUs stay visible with `hardware.values_on=cuda`, and to a script that calls `twinclock.run`. If a command also has
runs on `hardware=gpus`, they stay visible to a tuning, and to the jobs of a sweep that run on real CPUs, on `sim_here`
or through a launcher of Hydra.
"""

import os
import re

NO_DEVICES = {"CUDA_VISIBLE_DEVICES": ""}  # the environment of a process that sees no GPU
KEEP_VARIABLE = "TWINCLOCK_KEEP_GPUS"
_LACKS_DEVICE = re.compile(
    r"\b(no|needs?|requires?) (an? )?(cuda|gpu)|(cuda|gpu) (is )?(not |un)available|(cuda|gpu) (is )?required"
    r"|deserialize object on (a )?cuda|ErrorNoDevice|ERROR_NO_DEVICE|invalid device (id|ordinal)",
    re.IGNORECASE,
)


def keeps_devices() -> bool:
    """Return whether the user has asked that all processes see the GPUs."""
    return os.environ.get(KEEP_VARIABLE, "").lower() not in ("", "0", "false", "no")


def are_devices_hidden() -> bool:
    """Return whether this process has the environment in which it sees no GPU."""
    return NO_DEVICES.items() <= os.environ.items()


def explain_hidden_devices(error: BaseException) -> str:
    """Return the fix for an error that says that there is no GPU, if the GPUs are hidden; otherwise ""."""
    if keeps_devices() or not are_devices_hidden() or not _LACKS_DEVICE.search(str(error)):
        return ""
    return f"Twinclock hides the GPUs from runs that train on none, so set the environment variable {KEEP_VARIABLE}=1"
