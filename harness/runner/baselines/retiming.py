"""Times a real run and its baseline again within one command, since real times vary from one command to the next.

    before the run   a baseline that an earlier command has stored is repeated once, and a short one several times
    after the run    a short run is repeated

Each side counts with the median of its timings. The run with one worker is timed like the baseline.
"""

import math
import statistics
import time
from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from harness.environment.claims import claim
from harness.environment.json_lines import append_line, read_lines
from harness.records.baselines import Reference
from harness.records.canonical import to_json
from harness.records.index import RunIndex
from harness.records.manifest import new_run_id
from harness.records.metrics import Summary
from harness.records.noise import SELF_MARGIN, TIMING_MARGIN, estimate_timing_margin
from harness.records.speedup import ROLES
from harness.records.time_scale import MEDIAN, RECORD_AGE, TIMING_FACTOR, TIMINGS
from harness.runner.baselines.references import References
from harness.runner.baselines.repetition import SHORT_S, FirstSamples, RelativeTime
from harness.runner.setup import Setup
from harness.settings.invocation import BASELINE_PART
from harness.terminal.progress import Progress

FILE = "baseline_timings.jsonl"  # in the folder of a sweep
LONGEST_S = 60.0  # a baseline whose repetition would take longer keeps its recorded time
MOST_TIMINGS = 5  # fewer suffice if they add up to `SHORT_S`
# By the number of timings so far: take no further one if repeating has cost these seconds, with the start of workers.
ENOUGH_S = {2: 10.0, 3: 0.5}
ENOUGH_ALONE_S = dict.fromkeys(range(1, MOST_TIMINGS), 0.5)  # less, since the main speedup does not depend on this run


class CommandTimings:
    """Times each baseline once in a command. The jobs of a sweep share the results through a file.

    Build it before any baseline trains, since it assumes that earlier commands have made all runs in the index.

    Attributes:
        command_id: an id that all jobs of one command have.
    """

    def __init__(self, setup: Setup, index: RunIndex, progress: Progress) -> None:
        self._progress = progress
        self._is_own_job = setup.invocation.part == BASELINE_PART  # a Slurm job for the baseline, timed only once
        self._stored = {entry.id: entry.created for entry in index.entries()}  # the dates of earlier commands' runs
        self._timings: dict[str, list[RelativeTime]] = {}  # by the id of the baseline
        self._file: Path | None = None
        self.command_id = new_run_id()
        sweep = setup.invocation.sweep
        if sweep is not None:
            self.command_id = sweep.command_id
            self._file = Path(sweep.directory, FILE)
        self._read_shared()

    def _read_shared(self) -> None:
        """Read the lines that this command's jobs have appended to the sweep's file."""
        for line in read_lines(self._file).entries if self._file else ():
            if line["command_id"] == self.command_id and "timings" in line:
                self._timings[line["run_id"]] = [RelativeTime(*timing) for timing in line["timings"]]
            elif line["command_id"] == self.command_id:  # `announce_run` says that the run is not of an earlier command
                self._stored.pop(line["run_id"], None)

    def add_timings(self, reference: Reference, role: str, may_repeat: bool = True) -> Reference:
        """Return a baseline at the median of this command's timings. An older run that is not repeated has none."""
        run_id = reference.summary["run/id"]
        with claim(f"timing {run_id}"):  # a lock, since another job of the sweep may be timing it now
            self._read_shared()
            if run_id not in self._timings:
                self._timings[run_id] = self._measure(reference, role, may_repeat)
                self._share({"run_id": run_id, "timings": self._timings[run_id]})
        timings = self._timings[run_id]
        summary = dict(reference.summary)
        if timings and "perf/disturbed_frac" in summary:
            summary["perf/disturbed_frac"] = statistics.median(timing.disturbed_frac for timing in timings)
        return replace(reference, summary=summary).apply_timings([timing.factor for timing in timings])

    def add_age(self, reference: Reference) -> Reference:
        """Return a baseline with its age in its summary, if an earlier command has made it and it has no new timing."""
        created = self._stored.get(reference.summary["run/id"])
        if reference.factors or created is None:
            return reference
        age = datetime.now(UTC) - datetime.fromisoformat(created)
        return replace(reference, summary=reference.summary | {RECORD_AGE: max(0.0, age.total_seconds())})

    def announce_run(self, run_id: str) -> None:
        """Tell later jobs that this command has made a run, which may become their baseline."""
        self._share({"run_id": run_id})

    def _measure(self, reference: Reference, role: str, may_repeat: bool) -> list[RelativeTime]:
        """Return a baseline's timings. Its recorded time is one of them only if this command has measured it."""
        assert reference.setup is not None
        summary = reference.summary
        timings = []
        if summary["run/id"] not in self._stored or self._is_own_job:
            timings.append(RelativeTime(factor=1.0, disturbed_frac=summary.get("perf/disturbed_frac", 0.0)))
        span = FirstSamples.of(reference.setup, summary, over="target" if "target/samples_per_s" in summary else "run")
        if self._is_own_job or not may_repeat or span.repetition_s > LONGEST_S:
            return timings
        return _repeat_span(span, timings, ROLES[role], ENOUGH_ALONE_S if role == "alone" else ENOUGH_S, self._progress)

    def _share(self, line: dict[str, object]) -> None:
        if self._file is not None:
            append_line(self._file, to_json({"command_id": self.command_id} | line))


def find_short_span(setup: Setup, summary: Summary, baseline: Reference | None) -> FirstSamples | None:
    """Return the part of a run that has to be timed again; None unless it is short, and its baseline is timed too."""
    if baseline is None or baseline.setup is None or baseline.extent != "full" or "perf/samples_per_s" not in summary:
        return None
    have_reached = "target/samples_per_s" in summary and "target/samples_per_s" in baseline.summary
    span = FirstSamples.of(setup, summary, over="target" if have_reached else "run")
    return span if span.is_short and not setup.hardware.joins_world else None  # a launcher's ranks run only one program


def time_short_run(span: FirstSamples, progress: Progress) -> Summary:
    """Repeat a short run, and return the summary entries of its timings."""
    timings = _repeat_span(span, [RelativeTime(factor=1.0, disturbed_frac=0.0)], "the run", ENOUGH_S, progress)
    timings_s = [timing.factor * span.seconds for timing in timings]
    return {TIMINGS: timings_s, MEDIAN: statistics.median(timings_s)} if len(timings) > 1 else {}


def _repeat_span(
    span: FirstSamples, timings: list[RelativeTime], name: str, enough_s: Mapping[int, float], progress: Progress
) -> list[RelativeTime]:
    """Return `timings` with the missing ones added. Stop early as `enough_s` says, or with a note after a failure."""
    num_timings = min(MOST_TIMINGS, math.ceil(SHORT_S / span.repetition_s)) if span.is_short else 1
    if len(timings) >= num_timings:
        return timings
    timings = list(timings)
    begin_s = time.perf_counter()
    try:
        with progress.phase(f"timing {name} again", math.ceil(span.samples), rate="") as update:
            while len(timings) < num_timings and time.perf_counter() - begin_s < enough_s.get(len(timings), math.inf):
                timings.append(span.repeat(update))
    except Exception as error:
        progress.say(f"note: {name} could not be timed again: {error}")
    return timings


def summarize_timings(summary: Summary, baseline: Reference) -> Summary:
    """Return the summary entries that say on which timings a run's speedup rests.

    The minimum and the maximum are ratios, which the caller multiplies by the speedup in throughput.
    """
    entries: Summary = {TIMING_FACTOR: baseline.factor}
    if baseline.factors:
        median_s = baseline.summary.get("target/time_s") or baseline.summary["time/run_s"]
        entries["time/baseline_timings_s"] = [factor / baseline.factor * median_s for factor in baseline.factors]
    run_timings_s = summary.get(TIMINGS, [1.0])  # only their ratios count, so any value serves for a single timing
    count = max(len(run_timings_s), len(baseline.factors))
    if count == 1:
        return entries
    # A deviation is the factor by which the speedup would change if one timing took the place of its side's median.
    deviations = [statistics.median(run_timings_s) / timing_s for timing_s in run_timings_s]
    deviations += [factor / baseline.factor for factor in baseline.factors]
    entries["speedup/timings"] = count
    entries["speedup/throughput_min"] = min(deviations)
    entries["speedup/throughput_max"] = max(deviations)
    if min(len(run_timings_s), len(baseline.factors)) <= 1:
        entries["speedup/timed_once"] = "run" if len(run_timings_s) == 1 else "baseline"
    return entries


def summarize_margins(references: References) -> Summary:
    """Return the margins of the baselines' timings."""
    entries: Summary = {}
    for key, reference in ((TIMING_MARGIN, references.baseline), (SELF_MARGIN, references.alone)):
        if reference and reference.factors:
            factors = reference.factors
            entries[key] = estimate_timing_margin(max(factors) / min(factors), len(factors))
    return entries
