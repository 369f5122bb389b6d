"""An operator that computes nothing, and for which a simulated device is busy for a given time."""

import torch

_library = torch.library.Library("twinclock", "FRAGMENT")
_library.define("spend(Tensor inputs, int nanoseconds) -> Tensor")
_library.impl("spend", lambda inputs, nanoseconds: torch.empty_like(inputs), "CompositeExplicitAutograd")
SPEND = torch.ops.twinclock.spend.default


def spend_time(inputs: torch.Tensor, seconds: float) -> torch.Tensor:
    """Return an empty tensor like `inputs`, after this much virtual time."""
    return SPEND(inputs, round(1e9 * seconds))
