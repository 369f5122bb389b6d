"""Breaks down the time of a run with checkpoints and restarts, as Google's ml-goodput-measurement does."""

from dataclasses import dataclass, field, replace
from typing import Any, Self

PARTS = ("productive_s", "save_s", "lost_s", "detect_s", "restart_s")


@dataclass(frozen=True)
class Spent:
    """The seconds of a run so far, on its own clock, in five parts that sum to its run time.

    Args:
        productive_s: the time of steps whose results were kept.
        save_s: the time of saves that completed.
        lost_s: the time from the last checkpoint before each fault until that fault.
        detect_s: the time from each fault until all ranks had ended.
        restart_s: the time from then until the new ranks had loaded their checkpoint.
        faults: the rank and the time of each fault.
    """

    productive_s: float = 0.0
    save_s: float = 0.0
    lost_s: float = 0.0
    detect_s: float = 0.0
    restart_s: float = 0.0
    faults: list[dict[str, Any]] = field(default_factory=list)

    @property
    def total_s(self) -> float:
        """The total run time, which is the sum of the five parts."""
        return sum(getattr(self, part) for part in PARTS)

    def plus(self, **seconds: float) -> Self:
        """Return a copy with these seconds added to the named parts."""
        increased: dict[str, Any] = {part: getattr(self, part) + amount for part, amount in seconds.items()}
        return replace(self, **increased)

    def until(self, time_s: float, part: str) -> Self:
        """Return a copy whose total is `time_s`, with the missing seconds added to one part.

        >>> Spent(productive_s=4.0, save_s=1.0).until(7.0, "lost_s").lost_s
        2.0
        """
        return self.plus(**{part: max(0.0, time_s - self.total_s)})
