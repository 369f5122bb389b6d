"""Lets a message of fake tensors carry the few values that its receiver reads, such as a header.

A fake tensor has no values, so these travel as an attribute of the tensor, which the simulator passes from the tensor
that is sent to the one that receives. They add no bytes and take no time. Tensors with values are left as they are.
"""

import torch

from harness.environment.torch_private import FakeTensor

_ATTRIBUTE = "announced_values"


def announce(message: torch.Tensor, *values: float) -> torch.Tensor:
    """Return the message, which is about to be sent. If it is fake, its receiver can still read these values."""
    if isinstance(message, FakeTensor):
        setattr(message, _ATTRIBUTE, [*values])
    return message


def announced(message: torch.Tensor) -> list[float]:
    """Return the values that the sender of a fake message has announced."""
    return getattr(message, _ATTRIBUTE, [])
