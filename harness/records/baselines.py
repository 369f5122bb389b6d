"""Reads and writes `baselines.json`, in which a run's folder holds the runs that it is compared with.

The file's entry `runs` has a `Reference` for each of three roles, if the run has such a baseline:

    baseline   the sequential run
    alone      the run's own algorithm on one worker
    best       a better sequential run that the run's sweep has found afterwards

A curve is stored as one list for each key of its rows. Its times are those that the run's command has measured, so they
need no correction. A run with checkpoints has further entries, which `runner/baselines/kept.py` explains.
"""

import json
import logging
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path
from statistics import median
from typing import Any

from harness.environment.hidden import scrubbed
from harness.records.canonical import to_json
from harness.records.metrics import Row, Summary, retarget
from harness.records.migrations.baselines import Recovery, migrate_baselines_
from harness.records.migrations.formats import NewerFormat
from harness.records.outcome import Outcome
from harness.records.record import KEPT_BASELINES, Record, StoredRun
from harness.records.time_scale import BEST_FACTOR, OWN_ID, RECORD_AGE, TIMING_FACTOR, scale_rows, scale_times
from harness.target import LOSS, Target, in_order

logger = logging.getLogger(__name__)

BEST = "best"
MOST_BYTES = 95_000  # for one baseline's manifest, summary and curve
FEWEST_ROWS = 128  # at this length, metrics are dropped instead of rows


@dataclass(frozen=True)
class Reference:
    """A run to compare with. Without rows it supports no comparison.

    Args:
        rows: all evaluations of the run, including its probes, which are extra ones that locate the target.
        limit: why the run supports only a comparison of throughput, or none, such as "was left out, since ..."; "" if
            it ran in full.
        factors: the timings of a real run in this command, each divided by the time of its training; empty if there
            are none. The times in `rows` and `summary` are those of the median timing.
        manifest: the run's manifest; empty if it wrote no files.
        setup: the runner's `Setup` with which to time the run again; None for `baseline=<run id>`, or if it was read
            from a file.
    """

    rows: Sequence[Row]
    summary: Summary
    is_reused: bool = False
    limit: str = ""
    factors: Sequence[float] = ()
    manifest: Mapping[str, Any] = field(default_factory=dict, repr=False)
    setup: Any = field(default=None, repr=False, compare=False)

    @classmethod
    def from_record(cls, record: Record) -> Reference:
        """Read a recorded run.

        Raises:
            UserError: if one of its files cannot be read.
        """
        return cls(record.evaluations(), record.summary(), manifest=record.manifest())

    @classmethod
    def from_outcome(cls, outcome: Outcome) -> Reference:
        """Return a run that has just ended, and may have no files."""
        return cls(in_order(outcome.rows, outcome.probes), outcome.summary)

    @classmethod
    def left_out(cls, reason: str) -> Reference:
        """Return an empty reference for a run that was left out."""
        return cls([], {}, limit=f"was left out, since {scrubbed(reason)}")

    @classmethod
    def without_room(cls, reason: str) -> Reference:
        """Return an empty reference for a run that lacks memory, with a reason such as "does not fit: ..."."""
        return cls([], {}, limit=f"{reason}, so it was left out")

    @property
    def extent(self) -> str:
        """The comparisons that this run supports: "full", "partial" for throughput only, or "none"."""
        if not self.rows:
            return "none"
        return "partial" if self.limit else "full"

    @property
    def evaluations(self) -> Sequence[Row]:
        """The rows, under the name that `Speedup` uses."""
        return self.rows

    @property
    def factor(self) -> float:
        """The median of the command's timings, divided by the time of the training."""
        return median(self.factors or [1.0])

    def apply_timings(self, factors: Sequence[float]) -> Reference:
        """Return the run with all its times multiplied by the median of `factors`. Call this only once."""
        factor = median(factors or [1.0])
        rows = scale_rows(self.rows, factor)
        return replace(self, rows=rows, summary=scale_times(self.summary, factor), factors=factors)

    def retarget(self, target: Target | float | None) -> Reference:
        """Return the run with its results at another target."""
        return replace(self, summary=retarget(self.summary, self.rows, target))

    def extrapolate_throughput(self, samples: float) -> Reference:
        """Return a shortened run with the throughput that it would have had over `samples` samples.

        The first steps are slow, so the missing samples get the rate of the last interval, if there are at least two.
        """
        if len(self.rows) < 3 or not (rate := self.rows[-1].get("perf/samples_per_s")):
            return self
        total_s = self.summary["time/run_s"] + (samples - self.summary["progress/sample"]) / rate
        return replace(self, summary=self.summary | {"perf/samples_per_s": samples / total_s})


class BaselineReader:
    """Reads the baselines of some runs. The jobs of a sweep hold copies of one baseline, of which one is read."""

    def __init__(self, runs: Sequence[StoredRun]) -> None:
        self._recovery = Recovery(runs)
        self._by_timing: dict[tuple, Reference] = {}

    def find(self, run: StoredRun, baseline_id: str, metric: str = LOSS) -> Reference | None:
        """Return a run's baseline at the time that the run's command has measured; None if nothing is left of it.

        If the run's folder lacks the baseline, or its curve of `metric`, the result may have no rows.
        """
        timing = (baseline_id, *map(run.summary.get, (OWN_ID, TIMING_FACTOR, BEST_FACTOR)))
        if timing not in self._by_timing:
            content, _ = _read_file(run.directory / KEPT_BASELINES)
            by_role = content.get("runs", {})
            for stored in filter(None, map(by_role.get, (BEST, "baseline"))):  # the last one that fits is kept
                if stored.manifest.get("id") == baseline_id and any(metric in row for row in stored.rows):
                    self._by_timing[timing] = stored
        if timing in self._by_timing:
            return self._by_timing[timing]
        entry = self._recovery.find(run, baseline_id)
        return Reference(**entry) if entry else None


def read_baselines(path: Path) -> dict[str, Any]:
    """Return the entries of a file of baselines, with a `Reference` for each role in `runs`; {} if there is none.

    A damaged file counts as none, and a warning names it.
    """
    content, migrated = _read_file(path)
    return content and content | {"runs": content["runs"] | migrated}


def _read_file(path: Path) -> tuple[dict[str, Any], dict[str, Reference]]:
    """Return the entries of a file, and apart from these the baselines that a migration has made for a resume."""
    try:
        content = json.loads(path.read_text(encoding="utf-8"))
        migrated = {role: Reference(**entry) for role, entry in migrate_baselines_(content, path).items()}
        return content | {"runs": {role: _decode(entry) for role, entry in content["runs"].items()}}, migrated
    except FileNotFoundError:
        return {}, {}
    except NewerFormat as error:
        _warn_once(str(error))
        return {}, {}
    except OSError, ArithmeticError, AttributeError, LookupError, TypeError, ValueError:
        _warn_once(f"{path} cannot be read, so its baselines are left out: restore it from a copy, or repeat its run")
        return {}, {}


@cache  # a comparison asks for a file several times
def _warn_once(sentence: str) -> None:
    logger.warning("%s", sentence)


def write_baselines(path: Path, content: Mapping[str, Any]) -> None:
    """Write what `read_baselines` returns, atomically.

    Raises:
        UserError: if the file cannot be written.
    """
    text = to_json({**content, "runs": {role: _encode(reference) for role, reference in content["runs"].items()}})
    Record(path.parent).attach(path.name, lambda aside: aside.write_text(text, encoding="utf-8"))


def add_baselines(record: Record, references: Mapping[str, Reference]) -> None:
    """Store some baselines by their roles in a run's folder, beside the others that it has."""
    path = record.directory / KEPT_BASELINES
    content = read_baselines(path)
    write_baselines(path, content | {"runs": content.get("runs", {}) | references})


def shrink_curve(reference: Reference) -> Reference:
    """Return a baseline that takes at most `MOST_BYTES` in the file. Its curve may lose rows, and then metrics.

    A thinned curve is that of a baseline with fewer evaluations, and its times to a new target have a wider interval.
    The run uses it too, so that its summary, its tables and W&B agree. The time to its own target stays exact.
    """
    rows = reference.rows
    count = len(rows)
    while _count_bytes(reference) > MOST_BYTES and count > FEWEST_ROWS:
        count = max(FEWEST_ROWS, min(count * 3 // 4, MOST_BYTES // 100))  # a row takes at least 100 bytes
        reference = replace(reference, rows=_thin_rows(rows, count))
    if _count_bytes(reference) <= MOST_BYTES:
        return reference
    return _drop_metrics(reference)


def _thin_rows(rows: Sequence[Row], count: int) -> list[Row]:
    """Return at most `count` rows. Half are evenly spaced, and half geometrically, since early targets need that."""
    samples = [row["progress/sample"] for row in rows]
    first = max(1, samples[1])
    steps = count // 2 - 1
    places = {0, len(rows) - 1}
    for step in range(steps):
        places.add(bisect_left(samples, samples[-1] * step / steps))
        places.add(bisect_left(samples, first * (samples[-1] / first) ** (step / steps)))
    return [rows[place] for place in sorted(places)]


def _drop_metrics(reference: Reference) -> Reference:
    """Return a baseline with as many of the problem's metrics as fit. The usual ones and the target's always stay."""
    preferred = (LOSS, reference.summary.get("target/metric"), "eval/loss", "eval/accuracy")
    keys = [key for key in _list_keys(reference.rows) if key not in preferred]
    metrics = [key for key in keys if not key.startswith(("progress/", "time/", "perf/"))]
    while metrics and _count_bytes(reference) > MOST_BYTES:
        num_left = len(metrics) * 3 // 4
        dropped = set(metrics[num_left:])
        metrics = metrics[:num_left]
        rows = [_omit_keys(row, dropped) for row in reference.rows]
        reference = replace(reference, rows=rows, summary=_omit_keys(reference.summary, dropped))
    return reference


def _omit_keys(values: Row, keys: set[str]) -> Row:
    return {key: value for key, value in values.items() if key not in keys}


def _count_bytes(reference: Reference) -> int:
    return len(to_json(_encode(reference)).encode())


def _list_keys(rows: Sequence[Row]) -> list[str]:
    return list(dict.fromkeys(key for row in rows for key in row))


def _encode(reference: Reference) -> dict[str, Any]:
    entry = {name: getattr(reference, name) for name in ("manifest", "is_reused", "limit", "factors")}
    entry["summary"] = _omit_keys(reference.summary, {RECORD_AGE})
    entry["curve"] = {key: [row.get(key) for row in reference.rows] for key in _list_keys(reference.rows)}
    return entry


def _decode(entry: dict[str, Any]) -> Reference:
    curve = entry.pop("curve")
    rows = []
    for values in zip(*curve.values(), strict=True):
        rows.append({key: value for key, value in zip(curve, values, strict=True) if value is not None})
    return Reference(rows, **entry)
