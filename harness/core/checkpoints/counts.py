"""Stores a run's counts, such as bytes sent, in each checkpoint, so that the summary covers all executions.

Each rank writes `counts<r>.json` into the checkpoint's folder. Rank 0 adds the counts of earlier executions, so the sum
of the files is the run's total, even if the run resumes in another layout. The files are bookkeeping: no simulated time
is charged for them.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import zip_longest
from pathlib import Path
from typing import Any, Self

import numpy as np

from harness.core.checkpoints.files import durable, writable
from harness.core.measuring.measures import Measures
from harness.core.measuring.tally import Tally, count_pairs

# keys of `Place.totals`
SENT = "sent_bytes"
THROUGH_HOST = "host_bytes"
REPEATED = "goodput/repeated_"  # prefixes the keys under which ranks report the bytes that a restart sent again
ONCE = ("mem/", "data/stream_samples")  # prefixes of the measures that a rank takes once, and would repeat on resuming


@dataclass(frozen=True)
class Counts:
    """The counts of one rank, or of several together.

    Args:
        totals: sums and histograms by name; a name that ends in "_max" is a maximum.
        batches: the number of batches that each rank has claimed.
        measures: for each key of `worker.measure`, pairs of a value and how often it was measured: [(0.5, 3), ...].
        curves: lists of [sample count, key, sum, number of values], from which the history's rows get their means.
    """

    totals: Mapping[str, Any] = field(default_factory=dict)
    batches: list[int] = field(default_factory=list)
    measures: Mapping[str, list[Any]] = field(default_factory=dict)
    curves: list[list[Any]] = field(default_factory=list)

    @classmethod
    def of_rank(cls, rank: int, totals: Mapping[str, Any], batches: int, measures: Measures) -> Self:
        """Return what a rank has counted in this execution."""
        # A list or a `Tally` holds measured values. Any other measure is a `Conclusion`, which is not stored.
        pairs = {key: count_pairs([measure]) for key, measure in measures.items() if isinstance(measure, list | Tally)}
        return cls(totals, [0] * rank + [batches], pairs)  # the zeros put `batches` at this rank's index

    @classmethod
    def read(cls, folder: Path) -> Counts | None:
        """Return the sum of the counts in a checkpoint's folder; None if it has none, as in earlier versions."""
        try:
            rank_counts = [cls(**json.loads(path.read_text("utf-8"))) for path in sorted(folder.glob("counts*.json"))]
            return sum(rank_counts, cls()) if (folder / "counts0.json").exists() else None
        except OSError, TypeError, ValueError:
            return None

    def write(self, folder: Path, rank: int) -> None:
        """Write the counts of a rank into a checkpoint's folder.

        Raises:
            UserError: if the file cannot be written.
        """
        path = folder / f"counts{rank}.json"
        with writable(path), durable(path) as file:
            file.write(json.dumps(vars(self)).encode())

    def __add__(self, other: Counts) -> Counts:
        totals = {**self.totals, **other.totals}
        for key in self.totals.keys() & other.totals.keys():
            combine = max if key.endswith("_max") else _add_counts
            totals[key] = combine(self.totals[key], other.totals[key])
        measures = {}
        for key in {**self.measures, **other.measures}:
            tallies = [Tally(pairs=counts.measures.get(key, [])) for counts in (self, other)]
            measures[key] = count_pairs(tallies)  # merges them, and adds the counts of equal values
        return Counts(totals, _add_counts(self.batches, other.batches), measures, self.curves + other.curves)

    def in_another_layout(self) -> Counts:
        """Return the counts that stay valid if the run resumes with another layout of its ranks."""
        measures = {key: pairs for key, pairs in self.measures.items() if not key.startswith(ONCE)}
        return Counts(self.totals, batches=[], measures=measures, curves=self.curves)

    def values(self) -> Measures:
        """Return the measures with each (value, count) pair expanded into repeated values."""
        expanded = {}
        for key, pairs in self.measures.items():
            if pairs:
                expanded[key] = np.repeat([value for value, _ in pairs], [count for _, count in pairs])
        return expanded

    def new_of(self, measures: Measures) -> Measures:
        """Return a later execution's measures, without the one-time measures that these counts already have."""
        repeated = {key for key in self.measures if key.startswith(ONCE)}
        return {key: measure for key, measure in measures.items() if key not in repeated}


def _add_counts(left: Any, right: Any) -> Any:
    """Add two numbers, or two lists entry by entry. The shorter list is padded with zeros."""
    return list(map(sum, zip_longest(left, right, fillvalue=0))) if isinstance(left, list) else left + right
