"""Finds the size that a collective or message of a small model would have with the large one.

Both models run the same algorithm, so the n-th call from one function in the one run is the n-th in the other. This
gives compressed messages, fragments and headers their exact sizes, without any knowledge of the algorithm.
"""

import sys
from collections import defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from itertools import cycle
from types import FrameType

from hardware.simulated.communication.sizing import Size

Site = tuple[Hashable, str]  # the code of the calling function, and the kind of call with its tag
_LIBRARIES = ("torch.", "hardware.simulated.")  # modules between an algorithm's call and the simulated network


def call_site(kind: str) -> Site:
    """Return the function of the algorithm that is calling a collective, a send or a receive now."""
    frame: FrameType = sys._getframe(1)
    while frame.f_globals.get("__name__", "").startswith(_LIBRARIES) and frame.f_back is not None:
        frame = frame.f_back
    return frame.f_code, kind


class LargeSizes:
    """The large sizes of one rank's calls.

    Args:
        recorded: the sizes in the large model's prediction, which covers whole periods.
    """

    def __init__(self, recorded: Mapping[Site, Sequence[Size]]) -> None:
        self._recorded = recorded
        self._unmatched = {site: iter(sizes) for site, sizes in recorded.items()}
        self._matched = defaultdict[tuple[Site, float], list[Size]](list)  # by the small payload
        self._repeated: dict[tuple[Site, float], Iterator[Size]] = {}

    def of(self, site: Site, small: Size) -> Size:
        """Return the large size of the next call.

        After the recorded calls, a small size repeats the large ones that it has had. A function that the prediction
        never called sends only what depends on values, such as flags of unused parameters; these keep their size.

        >>> sizes, site = LargeSizes({(None, "send"): [(50, 50), (70, 70), (50, 50)]}), (None, "send")
        >>> [sizes.of(site, (each, each))[0] for each in (1, 2, 1, 1, 2, 1)], sizes.of((None, "recv"), (3, 0))
        ([50, 70, 50, 50, 70, 50], (3, 0))
        """
        if site not in self._recorded:
            return small
        key = site, small[0]
        if (large := next(self._unmatched[site], None)) is not None:
            self._matched[key].append(large)
            return large
        if key not in self._repeated:
            self._repeated[key] = cycle(self._matched[key] or self._recorded[site])
        return next(self._repeated[key])
