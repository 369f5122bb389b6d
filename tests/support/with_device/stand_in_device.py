"""Importing this module shows autograd one accelerator, as a CUDA build of torch does on a machine with a GPU.

No tensor goes there. The first backward pass then starts a thread for the device, and autograd fails in later forks.
"""

import torch


class OneDevice(torch._C._acc.DeviceGuard):
    def type_(self):
        return torch._C._autograd.DeviceType.PrivateUse1


DEVICE = OneDevice()
torch._C._acc.register_python_privateuseone_device_guard(DEVICE)
