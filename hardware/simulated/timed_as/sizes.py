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

# A site is the code of the calling function, the kind of call and, for a compressor's collective, an index in `_lines`.
Site = tuple[Hashable, ...]
_SIMULATOR = ("torch.", "hardware.")  # modules between an algorithm's call and the simulated network
_COMPRESSION = "algorithms.parts.compression."


class CallSites:
    """Identifies each call of a rank by the algorithm's function that makes the call.

    A compressor averages a large model in several buckets and by other code than a small one. So a compressor's
    collectives are attributed to its caller, and the collectives from one line within one average count as one call.
    """

    def __init__(self) -> None:
        self._average: FrameType | None = None  # the compressor's outermost frame, which identifies the last average
        self._lines: list[Hashable] = []  # the source lines that have started a collective in that average

    def now(self, kind: str) -> tuple[Site, bool]:
        """Return the site of the current call, and whether the call is a further bucket of that site's last call."""
        _, caller = _find_caller(sys._getframe(1), _SIMULATOR)
        compressor, outer_caller = _find_caller(caller, (*_SIMULATOR, _COMPRESSION))
        if compressor is None or kind.startswith("sends"):  # a send or a receive has a kind like "sends=False tag=0"
            return (caller.f_code, kind), False
        if compressor is not self._average:  # a new average has begun
            self._average = compressor
            self._lines = []
        line = caller.f_code, caller.f_lineno
        is_later_bucket = line in self._lines
        if not is_later_bucket:
            self._lines.append(line)
        return (outer_caller.f_code, kind, self._lines.index(line)), is_later_bucket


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
        key = site, small[0]  # a `Size` is the payload of the whole exchange, and the bytes that this rank sends
        if (large := next(self._unmatched[site], None)) is not None:
            self._matched[key].append(large)
            return large
        if key not in self._repeated:
            self._repeated[key] = cycle(self._matched[key] or self._recorded[site])
        return next(self._repeated[key])
