"""How far a device is over its memory limit, and which settings would reduce the use."""

import math
from collections.abc import Sequence
from dataclasses import dataclass

GIB = 2**30
NEGLIGIBLE = 0.02  # a setting that saves less than this fraction of the missing memory is not mentioned


@dataclass(frozen=True)
class Saving:
    """A setting that saves memory, with a lower and an upper bound on how much."""

    typed: str  # the setting as a user types it
    least_bytes: float
    most_bytes: float

    def __str__(self) -> str:
        """Return the setting and what it saves.

        >>> print(Saving("algorithm.batch_size=1", 2**30, 2**30), Saving("algorithm.checkpointing=true", 0, 2**31))
        algorithm.batch_size=1 (about 1 GiB) algorithm.checkpointing=true (at most 2 GiB)
        """
        least, most = (f"{nbytes / GIB:.3g}" for nbytes in (self.least_bytes, self.most_bytes))
        if least == most:
            return f"{self.typed} (about {most} GiB)"
        saves = f"{least} to {most}" if self.least_bytes else f"at most {most}"
        return f"{self.typed} ({saves} GiB)"


@dataclass(frozen=True)
class MemoryUse:
    """The memory that the fullest device needs, and the memory that it has.

    Args:
        peak_bytes: the peak memory in use.
        kept_bytes: the persistent part of the peak: parameters and optimizer state.
        limit_bytes: the device's memory.
        state_bytes: the size of the optimizer state alone.
    """

    peak_bytes: int
    kept_bytes: int
    limit_bytes: float
    state_bytes: int = 0

    @property
    def missing_bytes(self) -> float:
        """The number of bytes by which the peak exceeds the limit."""
        return self.peak_bytes - self.limit_bytes

    @property
    def passing_bytes(self) -> int:
        """The transient memory: activations, gradients and gathered layers."""
        return self.peak_bytes - self.kept_bytes

    def kept_less(self, typed: str, times: float, passing_too: bool = False) -> Saving:
        """Return the saving of a setting that divides persistent memory (with `passing_too`, all memory) by `times`."""
        saved = 1 - 1 / times
        return Saving(typed, saved * self.kept_bytes, saved * (self.peak_bytes if passing_too else self.kept_bytes))

    def passing_less(self, typed: str, times: float = math.inf) -> Saving:
        """Return the saving of a setting that divides transient memory, such as activations, by at most `times`."""
        return Saving(typed, 0.0, (1 - 1 / times) * self.passing_bytes)

    def sharers(self, now: int) -> int:
        """Return the number of workers across which persistent memory must be sharded to fit, instead of `now`.

        If transient memory alone exceeds the limit, the result shrinks persistent memory to half of the limit.

        Returns:
            `now` times a power of two, or 0 if there is no persistent memory.

        >>> MemoryUse(peak_bytes=100, kept_bytes=80, limit_bytes=50).sharers(4)
        16
        """
        room = self.limit_bytes - self.passing_bytes  # what is left for persistent memory
        room = room if room > 0 else self.limit_bytes / 2
        return now * 2 ** max(1, math.ceil(math.log2(self.kept_bytes / room))) if self.kept_bytes else 0

    def samples(self, now: int) -> int:
        """Return how many samples of a step fit, out of `now`, if transient memory is proportional to samples.

        >>> MemoryUse(peak_bytes=100, kept_bytes=20, limit_bytes=60).samples(4)
        2
        """
        passing = self.passing_bytes
        room = self.limit_bytes - self.kept_bytes  # what is left for transient memory
        return 0 if room < 0 or not passing else int(now * room / passing)

    def advice(self, savings: Sequence[Saving]) -> str:
        """Return a sentence with the settings that save enough memory, or else with those that help."""
        missing = self.missing_bytes
        enough = [saving for saving in savings if saving.least_bytes >= missing]
        unsure = [saving for saving in savings if saving.least_bytes < missing <= saving.most_bytes]
        too_small = [saving for saving in savings if NEGLIGIBLE * missing < saving.most_bytes < missing]
        parts = [f"to free enough memory, by estimate, set {_join_with_or(enough)}"] if enough else []
        if unsure:
            parts.append(f"it may be enough{'' if enough else ', by estimate,'} to set {_join_with_or(unsure)}")
        may_add_up = sum(saving.most_bytes for saving in too_small) >= missing
        alone = "not enough alone" + (" (several together may be)" if may_add_up else "")
        if too_small and not enough:
            parts.append(f"it helps, but is {alone}, to set {_join_with_or(too_small)}")
        return "; ".join([*parts, f"devices of {math.ceil(self.peak_bytes / GIB)} GiB (hardware/compute) would do"])


def _join_with_or(savings: Sequence[Saving]) -> str:
    return ", or ".join(map(str, savings))
