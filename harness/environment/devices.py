"""Keeps a process away from the GPUs, which someone else may use. This module does not import torch."""

import os

NO_DEVICES = {"CUDA_VISIBLE_DEVICES": ""}  # the environment of a process that sees no GPU


def hide_devices() -> None:
    """Hide all GPUs from this process and its children, for good. Call it before torch first looks for one.

    Where torch sees a GPU, a step of Adam on the CPU asks for the current stream and so starts CUDA, and the first
    backward pass starts a thread for each device.
    """
    os.environ.update(NO_DEVICES)
