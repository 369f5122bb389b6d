"""The hook by which collectives and messages are timed with other sizes than those of their tensors."""

from collections.abc import Callable, Sequence

Size = tuple[float, int]  # the payload of the whole exchange, and the bytes that the calling rank contributes
FREE: Size = (0.0, 0)  # where sizes are replaced, an exchange of this size only makes its ranks wait for each other

Sizing = Callable[[str, Sequence[int], Size], Size | None]
"""Is called in a rank's thread with the kind of a call, the ranks of its group and its size. It returns the size to
time it with, or None for its own."""
