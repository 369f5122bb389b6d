"""The hook that times collectives and messages with sizes other than the sizes of their tensors."""

from collections.abc import Callable, Sequence

Size = tuple[float, int]  # the payload of the whole exchange, and the bytes that the calling rank contributes
FREE: Size = (0.0, 0)  # with a sizing hook, an exchange of this size only synchronizes its ranks

Sizing = Callable[[str, Sequence[int], Size], Size | None]
"""Is called in a rank's thread with the kind of a call, the ranks of its group and its size. It returns the size to
time it with, or None for its own."""
