"""Reads what the searches of releases up to 0.26 have stored: taken targets, and the files of a sweep's rates.

These releases took a target nine tenths of the way to the value `halfway`, on a log scale, and stored no level.
"""

import math
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from harness.records.canonical import digest
from harness.records.index import RunIndex, key
from harness.target import Target


def migrate_learning(fields: Mapping[str, Any], metric: str) -> dict[str, Any]:
    """Return the fields of a `Learning` in today's form. `metric` is that of the run which has stored them."""
    if "halfway" not in fields:
        return dict(fields)
    initial = float(fields["initial"])
    best = float(fields["halfway"])
    kept = {"rate": fields["rate"], "epochs": float(fields["epochs"]) / 2, "initial": initial, "best": best}
    return kept | {"level": compute_earlier_level(initial, best), "metric": metric}


def compute_earlier_level(initial: float, halfway: float) -> float:
    """Return the value of a target that a release up to 0.26 has taken.

    >>> compute_earlier_level(500, 0.5), compute_earlier_level(0.1, 1.0), compute_earlier_level(-1.0, -1.2)
    (1.0, 0.91, -1.18)
    """
    level = initial * (halfway / initial) ** 0.9 if 0 < halfway < initial else initial + 0.9 * (halfway - initial)
    margin = abs(level - halfway) or math.ulp(level)
    return round(level, -math.floor(math.log10(margin / 2)))


def find_top_file(sweep: Path, name: str) -> Path | None:
    """Return a file at the top of a sweep's folder, where these releases kept rates and targets, or None."""
    return sweep / name if (sweep / name).exists() else None


def find_top_target(sweep: Path, problem_id: str, target: Target) -> Path | None:
    """Return the file of a target at the top of a sweep's folder; None if the sweep has none there."""
    return find_top_file(sweep, f"target-{key({'target': [problem_id, target.metric, target.rises]})}.json")


def read_indexed_learning(index: RunIndex, sweep: str, problem_id: str, target: Target) -> dict[str, Any] | None:
    """Return the source of the target that release 0.17 has kept for a sweep in the index of runs, or None."""
    record = index.find(digest({"target": [sweep, problem_id, target.metric, target.rises]}))
    return None if record is None else dict(record.manifest()["learning"])
