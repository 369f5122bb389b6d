"""Writes the timelines of two runs into one file for ui.perfetto.dev, and prints where their steps differ.

The runs are aligned where worker 0 begins its first steady step. That is the first step after step 0 that takes at most
1.5 times the median step in both runs. The printed times are means over workers, and over the steps that both runs have
from there on. Servers take no steps, so they are only in the file.

A real process counts as computing whenever it waits for nothing, even while it has no core. In a `pause` the model is
copied and the run's clock stands still. Its `host_us` says how long that took.
"""

import gzip
import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import count
from pathlib import Path

import numpy as np
from rich.console import Console
from rich.table import Table as Grid

from hardware.timeline import FILE, Event, microseconds, save
from harness.compare.reading.options import spell_label
from harness.compare.reading.run import ComparedRun
from harness.compare.reports.steps import WHOLE, Difference, Kind, Steps, differences, first_steady
from harness.environment.whole_files import explain_unwritable, replace_whole
from harness.errors import UserError
from harness.terminal.numbers import BYTE_UNITS, TIME_UNITS, choose_unit, format_quantity
from harness.terminal.summary import written

MOST_SHARE = 5  # if an activity differs this many times as much as the step, differences cancel, so show no shares
TOP = 10  # the number of differences to show


@dataclass(frozen=True)
class Timeline:
    """The timeline of a run, with times in microseconds."""

    run: ComparedRun
    events: Sequence[Event]

    @cached_property
    def steps(self) -> Steps:
        """The activities of the run's workers in each step."""
        return Steps(self.events)

    @property
    def clock(self) -> str:
        """The timeline's clock: "virtual time" or "wall time"."""
        return f"{self.run.clock} time"


@dataclass(frozen=True)
class Pair:
    """Two timelines, one above the other; a simulated one is above a real one.

    Args:
        step: the first step that is steady in both timelines, at which they are aligned.
    """

    upper: Timeline
    lower: Timeline
    step: int

    @classmethod
    def of(cls, runs: Sequence[ComparedRun]) -> Pair:
        """Read the timelines of two runs.

        Raises:
            UserError: if there are not exactly two runs, or one has no timeline with steps.
        """
        if len(runs) != 2:
            raise UserError(f"--timeline lays two runs over each other, got {len(runs)}: name two folders of runs")
        upper_run, lower_run = sorted(runs, key=lambda run: run.kind != "simulated")
        upper = read(upper_run)
        lower = read(lower_run)
        return cls(upper, lower, first_steady([upper.steps, lower.steps]))

    def events(self) -> Iterator[Event]:
        """Yield the events of both timelines, aligned, and with ids that do not collide."""
        upper_begin_us = _find_begin_us(self.upper, self.step)
        lower_begin_us = _find_begin_us(self.lower, self.step)
        begin_us = max(upper_begin_us, lower_begin_us)
        pid_offset = 10 ** len(str(_find_last_process(self.upper)))  # so that worker 3 is process 3 above, and 13 below
        free_tids = count(pid_offset + _find_last_process(self.lower) + 1)
        arrow_offset = 1 + max((event.get("bind_id", 0) for event in self.upper.events), default=0)
        yield from _move_events(self.upper, begin_us - upper_begin_us, 0, free_tids, 0)
        yield from _move_events(self.lower, begin_us - lower_begin_us, pid_offset, free_tids, arrow_offset)


def write(runs: Sequence[ComparedRun], path: Path, console: Console) -> None:
    """Write the timelines of two runs to one file, and print where their steps differ most.

    Raises:
        UserError: if there are not two runs with timelines, or the file cannot be written.
    """
    pair = Pair.of(runs)
    with explain_unwritable(path), replace_whole(path) as aside:
        save(aside, list(pair.events()))
    upper = f"{pair.upper.run.name} ({pair.upper.clock})"
    lower = f"{pair.lower.run.name} ({pair.lower.clock})"
    where = f"aligned where worker 0 begins step {pair.step}"
    sentence = f"\n{path}: {upper} above {lower}, {where}; open it in ui.perfetto.dev"
    console.print(sentence, highlight=False, markup=False, soft_wrap=True)
    console.print(grid(pair))


def _find_begin_us(timeline: Timeline, step: int) -> float:
    """Return the time at which the first worker begins a step."""
    begins_us = timeline.steps.begins_us
    first_worker = min(begins_us)
    return begins_us[first_worker][step]


def _find_last_process(timeline: Timeline) -> int:
    return max(event["pid"] for event in timeline.events)


def _move_events(
    timeline: Timeline, later_us: float, pid_offset: int, free_tids: Iterator[int], arrow_offset: int
) -> Iterator[Event]:
    """Yield a timeline's events, delayed by `later_us` and renumbered. Process names get the run and the clock.

    Args:
        pid_offset: the offset for process ids, which also decide the order of processes.
        free_tids: yields unused thread ids.
        arrow_offset: the offset for the ids of flow arrows.
    """
    new_tids: dict[int, int] = {}
    for event in timeline.events:
        moved = event | {"pid": event["pid"] + pid_offset}
        if "tid" in event:
            moved["tid"] = new_tids.setdefault(event["tid"], next(free_tids))
        if "ts" in event:
            moved["ts"] = microseconds(round((event["ts"] + later_us) * 1000))
        if "bind_id" in event:
            moved["bind_id"] = event["bind_id"] + arrow_offset
        if event["name"] == "process_name":
            moved["args"] = {"name": f"{timeline.clock}: {event['args']['name']}, {timeline.run.name}"}
        if event["name"].endswith("sort_index"):
            moved["args"] = {"sort_index": moved.get("tid", moved["pid"])}
        if event["ph"] == "i":  # an instant event, which has no duration
            moved["name"] = f"{timeline.run.name}: {event['name']}"
        yield moved


def read(run: ComparedRun) -> Timeline:
    """Read the timeline of a run.

    Raises:
        UserError: if the run has no timeline, or one with fewer than two steps.
    """
    path = run.directory / FILE
    if not path.exists():
        reason = "a real run that has failed has none, for example"
        raise UserError(f"{run.directory} has no timeline ({reason}): choose another run, or run it again")
    try:
        events = json.loads(gzip.decompress(path.read_bytes()))["traceEvents"]
        timeline = Timeline(run, events)
        complete = timeline.steps.complete
    except (OSError, EOFError, ValueError, KeyError, TypeError) as error:
        reason = "it is damaged, or lacks the marks of the steps"
        raise UserError(f"{path} cannot be compared ({reason}): run it again") from error
    if complete < 1:
        raise UserError(f"{path} has fewer than two steps, at which it could be aligned: raise budget.epochs")
    return timeline


def largest(pair: Pair) -> list[tuple[str, Difference]]:
    """Return the `TOP` largest differences by name, then "everything else", and last their sum, "the whole step"."""
    whole, parts = differences(pair.upper.steps, pair.lower.steps, pair.step)
    shown = parts[:TOP]
    shown_s = np.sum([(part.first_s, part.second_s) for part in shown], axis=0)
    rest_s = np.array([whole.first_s, whole.second_s]) - shown_s
    rest = Difference(WHOLE, *rest_s.tolist())
    rows = [(_describe_activity(part.kind), part) for part in shown]
    return [*rows, ("everything else", rest), ("the whole step", whole)]


def grid(pair: Pair) -> Grid:
    """Return the largest differences as a table."""
    rows = largest(pair)
    _, whole = rows[-1]
    unit, unit_s = choose_unit(min(whole.first_s, whole.second_s), TIME_UNITS)
    table = Grid(box=None, padding=(0, 2, 0, 0), pad_edge=False, header_style="dim")
    table.add_column("mean time in a step")
    labels = _choose_labels(pair.upper.run, pair.lower.run)
    for timeline, label in zip((pair.upper, pair.lower), labels, strict=True):
        clock_unit = f"virtual {unit}" if timeline.run.clock == "virtual" else unit
        table.add_column(f"{label}\n{clock_unit}", justify="right")
    table.add_column("difference", justify="right")
    table.add_column("share of it", justify="right")
    has_shares = all(abs(part.seconds) < MOST_SHARE * abs(whole.seconds) for _, part in rows)
    for name, part in rows:
        times = [_format_number(seconds / unit_s) for seconds in (part.first_s, part.second_s, part.seconds)]
        share = f"{100 * part.seconds / whole.seconds:.0f}%" if has_shares else ""
        table.add_row(name, *times, share)
    return table


def _choose_labels(upper: ComparedRun, lower: ComparedRun) -> tuple[str, str]:
    """Return a short label for each of two runs, from what distinguishes them."""
    if upper.hardware != lower.hardware:
        return upper.hardware, lower.hardware
    if upper.algorithm != lower.algorithm:
        return spell_label(upper.algorithm, upper), spell_label(lower.algorithm, lower)
    if upper.name != lower.name:
        return upper.name, lower.name
    return "above", "below"


def _format_number(value: float) -> str:
    """Format a number with three digits; a rounding error becomes 0."""
    if value > 1e-6:
        return written(value)
    if value < -1e-6:
        return "-" + written(-value)
    return "0"


def _describe_activity(kind: Kind) -> str:
    """Return an activity in words, such as "all_reduce, 19.2 kB"."""
    name, size_bytes = kind
    return f"{name}, {format_quantity(size_bytes, BYTE_UNITS)}" if size_bytes else name
