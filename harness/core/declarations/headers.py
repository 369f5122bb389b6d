"""Lets a message of fake tensors carry the few values that its receiver reads, such as a header.

A fake tensor has no values, so the header travels as an attribute, which the simulator copies from the sent tensor to
the receiving one. The header adds no bytes and takes no time. `announce` does not change real tensors.

The other functions mark real or fake messages and receive buffers, with attributes that the hardware reads.
"""

from collections.abc import Collection

import torch

from harness.environment.torch_private import FakeTensor

_ATTRIBUTE = "announced_values"


def announce(message: torch.Tensor, *values: float) -> torch.Tensor:
    """Attach `values` to a fake message, so that its receiver can read them, and return the message."""
    if isinstance(message, FakeTensor):
        setattr(message, _ATTRIBUTE, list(values))
    return message


def announced(message: torch.Tensor) -> list[float]:
    """Return the values that the sender has attached to a fake message with `announce`."""
    return getattr(message, _ATTRIBUTE, [])


def expect_whole(buffer: torch.Tensor) -> torch.Tensor:
    """Promise that every message fills this receive buffer, so that a GPU need not first copy it to the host."""
    vars(buffer)["expects_whole"] = True
    return buffer


def expects_whole(buffer: torch.Tensor) -> bool:
    """Return whether `expect_whole` has marked this receive buffer."""
    return "expects_whole" in vars(buffer)


def expect_from(buffer: torch.Tensor, ranks: Collection[int]) -> torch.Tensor:
    """Name the only global ranks that can fill a receive from any rank, so that it fails once they have all died."""
    vars(buffer)["expected_senders"] = frozenset(ranks)
    return buffer


def get_expected_senders(buffer: torch.Tensor) -> frozenset[int]:
    """Return the ranks that `expect_from` has named for this receive buffer; none if it has not been called."""
    return vars(buffer).get("expected_senders", frozenset())


def watch_senders(buffer: torch.Tensor, ranks: Collection[int]) -> torch.Tensor:
    """Let the wait for a receive from any rank fail once one of these global ranks has died. `ranks` may change."""
    vars(buffer)["watched_senders"] = ranks
    return buffer


def get_watched_senders(buffer: torch.Tensor) -> Collection[int]:
    """Return the ranks that `watch_senders` has named for this receive buffer; none if it has not been called."""
    return vars(buffer).get("watched_senders", ())


def copy_in_background(tensor: torch.Tensor) -> torch.Tensor:
    """Let a GPU compute on while this message or receive buffer is copied to or from its host, and return the tensor.

    The caller must not touch the tensor until `wait`. It must mark all sends with the same tag, since unmarked ones
    could overtake marked ones. A marked receive must name its sender and fill the buffer. It ends only after all
    earlier marked receives.
    """
    vars(tensor)["is_copied_in_background"] = True
    return tensor


def is_copied_in_background(tensor: torch.Tensor) -> bool:
    """Return whether `copy_in_background` has marked this tensor."""
    return "is_copied_in_background" in vars(tensor)
