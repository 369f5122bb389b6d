"""Keeps a process away from the GPUs, which someone else may use. This module does not import torch."""

import os

from harness.hidden_devices import NO_DEVICES, keeps_devices


def hide_devices() -> None:
    """Hide all GPUs from this process and its children, for good. Call it before torch first looks for one.

    Where torch sees a GPU, a step of Adam on the CPU asks for the current stream and so starts CUDA, and the first
    backward pass starts a thread for each device.
    """
    if not keeps_devices():
        os.environ.update(NO_DEVICES)
