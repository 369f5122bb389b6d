"""Arrays that grow while a file is read. If they would need more memory than is free, the file is refused early."""

from collections.abc import Mapping
from pathlib import Path

import numpy as np

from harness.environment.limits import free_bytes
from harness.errors import UserError

_SPARE = 1.05  # allocate this multiple of the length that is estimated from the part read so far
_USES = 2  # a run needs twice the arrays' memory, for results computed from them


class Growing:
    """Named arrays that are filled from the front.

    An array is allocated once its length can be estimated from the part of the file that has been read. Memory pages
    that are not written to take no space. `path` names the file in an error message.
    """

    def __init__(self, path: Path, dtypes: Mapping[str, type]) -> None:
        self._path = path
        self._share = 0.0  # the fraction of the file that has been read
        self._checked = 0.0  # the estimate of the needed bytes that was last compared with the free memory
        self._arrays: dict[str, np.ndarray] = {name: np.empty(0, dtype) for name, dtype in dtypes.items()}
        self._filled = dict.fromkeys(dtypes, 0)

    def end(self, name: str, room: int) -> np.ndarray:
        """Return the unfilled end of an array, with room for at least `room` elements. Call `fill` after writing."""
        array = self._arrays[name]
        filled = self._filled[name]
        if len(array) < filled + room:
            estimated_length = int(_SPARE * filled / self._share) if self._share else 0
            self._arrays[name] = np.empty(max(estimated_length, filled) + room, array.dtype)
            self._arrays[name][:filled] = array[:filled]
        return self._arrays[name][filled:]

    def fill(self, share: float, **counts: int) -> None:
        """Record how many elements were appended to each array.

        Args:
            share: the fraction of the file that has been read, in (0, 1].

        Raises:
            UserError: if memory has no room for the whole file.
        """
        for name, count in counts.items():
            self._filled[name] += count
        self._share = share
        needed = _USES * sum(self._filled[name] * array.itemsize for name, array in self._arrays.items()) / share
        if needed > 2 * self._checked:  # check again only when the estimate has doubled
            free = free_bytes()
            self._checked = needed
            if needed > free:
                cause = f"{self._path} needs about {needed / 1e9:.3g} GB of memory, and {free / 1e9:.3g} GB are free"
                raise UserError(f"{cause}: use fewer rows, or a machine with more memory")

    def whole(self) -> dict[str, np.ndarray]:
        """Return the filled parts of the arrays."""
        return {name: array[: self._filled[name]] for name, array in self._arrays.items()}
