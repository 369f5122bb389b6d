"""Starts autograd without threads for devices, so that it works in ranks that are forked later.

The first backward pass starts a thread for each device that torch finds, and autograd then refuses to run in a fork
(`Engine::start_device_threads` in torch/csrc/autograd/engine.cpp). Simulated GPUs need no such threads. Torch finds
devices through its registry of device guards, so this module hides the accelerators' guards during that pass.
"""

import ctypes

import torch

from harness.environment.torch_versions import REMEDY
from harness.errors import UserError

_REGISTRY = "_ZN3c104impl26device_guard_impl_registryE"  # c10::impl::device_guard_impl_registry


def start_autograd_without_devices() -> None:
    """Run the first backward pass of this process while torch finds no accelerator."""
    registry = _open_registry()
    guards = registry[1:]  # the first is the CPU's
    loss = torch.ones(1, requires_grad=True).sum()
    registry[1:] = [None] * len(guards)
    try:
        loss.backward()
    finally:
        registry[1:] = guards


def _open_registry() -> ctypes.Array:
    """Return torch's array with a pointer to the guard of each device type."""
    num_types = int(torch.autograd.DeviceType.PrivateUse1.value) + 1
    try:
        library = ctypes.CDLL(torch._C.__file__)  # its symbols include those of libc10, which it has loaded
        return (ctypes.c_void_p * num_types).in_dll(library, _REGISTRY)
    except ValueError as error:
        needs = "a simulated launch needs c10's registry of device guards"
        raise UserError(f"{needs}, which torch {torch.__version__} does not export: {REMEDY}") from error
