"""Finds the size that a small model's collective or message would have with the large model.

Both models run the same algorithm, so the n-th call from a function in one run matches its n-th call in the other run.
This gives compressed messages, fragments and headers their exact sizes, without any knowledge of the algorithm.
"""

import sys
from collections import defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from itertools import cycle
from types import FrameType

from hardware.simulated.communication.sizing import Size

Site = tuple[Hashable, ...]  # the code of the calling function, the kind of call with its tag, and a number
_SIMULATOR = ("torch.", "hardware.")  # modules between an algorithm's call and the simulated network
_COMPRESSION = "algorithms.parts.compression."


class CallSites:
    """Identifies each call of a rank by the algorithm's function that makes the call.

    A compressor averages a large model in several buckets and by other code than a small one. So a compressor's
    collectives are attributed to its caller, and the collectives from one line within one average count as one call.
    """

    def __init__(self) -> None:
        self._average: FrameType | None = None  # the outermost frame of the compressor's last call
        self._lines: list[Hashable] = []  # the lines of that call that have started a collective

    def now(self, kind: str) -> tuple[Site, bool]:
        """Return the site of the current call, and whether the call is a further bucket of that site's last call."""
        inner = _find_caller(sys._getframe(1), _SIMULATOR)[1]
        outermost, frame = _find_caller(inner, (*_SIMULATOR, _COMPRESSION))
        if outermost is None or kind.startswith("sends"):
            return (inner.f_code, kind), False
        if outermost is not self._average:
            self._average = outermost
            self._lines = []
        line = inner.f_code, inner.f_lineno
        if not (is_further := line in self._lines):
            self._lines.append(line)
        return (frame.f_code, kind, self._lines.index(line)), is_further


def _find_caller(frame: FrameType, modules: tuple[str, ...]) -> tuple[FrameType | None, FrameType]:
    """Walk up the stack while frames are in `modules`; return the last such frame, and the frame that called it."""
    outermost = None
    while frame.f_globals.get("__name__", "").startswith(modules) and frame.f_back is not None:
        outermost, frame = frame, frame.f_back
    return outermost, frame


class LargeSizes:
    """The sizes that one rank's collectives and messages have with the large model.

    Args:
        recorded: the sizes in the large model's prediction, which covers whole periods.
    """

    def __init__(self, recorded: Mapping[Site, Sequence[Size]]) -> None:
        self._recorded = recorded
        self._unmatched = {site: iter(sizes) for site, sizes in recorded.items()}
        # the large sizes for each site and small payload
        self._matched = defaultdict[tuple[Site, float], list[Size]](list)
        self._repeated: dict[tuple[Site, float], Iterator[Size]] = {}

    def of(self, site: Site, small: Size) -> Size:
        """Return the size that the next call from `site` has with the large model.

        After the recorded calls, each small size repeats the large sizes that it was matched with. A function that the
        prediction never called sends only what depends on values, such as flags of unused parameters; these keep their
        size.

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
