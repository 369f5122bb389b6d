"""Reads tables of published measurements, and sums up the errors of predictions of them."""

import csv
from collections.abc import Sequence
from pathlib import Path
from statistics import median

Row = dict[str, str]


def read_table(path: Path) -> list[Row]:
    """Return the rows of a tab-separated table without their empty cells. Lines that begin with # are comments."""
    try:
        lines = [line for line in path.read_text(encoding="utf-8").splitlines() if not line.startswith("#")]
    except (OSError, UnicodeError) as error:
        raise SystemExit(f"{path} cannot be read as a table: {error}") from None
    rows = []
    for row in csv.DictReader(lines, delimiter="\t"):
        rows.append({name: cell for name, cell in row.items() if cell})
    return rows


def errors_of(errors: Sequence[float]) -> dict[str, float]:
    """Return the number of relative errors, the median and the 90th percentile of their sizes, the worst, and the bias.

    The bias is their median with signs: it is negative if predictions are too small.
    """
    if not errors:
        return {"rows": 0}
    sizes = sorted(map(abs, errors))
    figures = {"median": median(sizes), "p90": sizes[int(0.9 * len(sizes))], "worst": max(errors, key=abs)}
    figures["bias"] = median(errors)
    return {"rows": len(errors)} | {name: round(error, 3) for name, error in figures.items()}
