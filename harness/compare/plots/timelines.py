"""The activities of workers over time: a simulated run above its real twin, on one axis."""

import gzip
import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import plotly.graph_objects as go

from harness.compare.grouping.cells import Cell
from harness.compare.grouping.machines import ANOTHER
from harness.compare.plots.bars import lanes
from harness.compare.plots.looks import WAITING, Look, clock, counted
from harness.compare.plots.selection import Selection
from harness.compare.plots.style import Axis, unit
from harness.compare.ranking.rows import Table

FILE = "timeline.pt.trace.json.gz"
# In drawing order, so that computing covers the communication that it overlaps.
DOING = {"communication": "communicating", "compute": "computing", "wait": "waiting"}
COLOURS = "#F5D130", "#3B5673", WAITING  # yellow and slate, which no algorithm has
SLICES = 16  # the mean number of slices that are drawn of a worker: a few steps, each wide enough to read
WORKERS = 4  # the most workers that are drawn of a run


class Slice(NamedTuple):
    """An activity of a worker, in seconds."""

    rank: int
    doing: str
    begin_s: float
    end_s: float


def first_steps(table: Table) -> go.Figure | None:
    """Plot the first steps of the fastest run that has a timeline, above the first steps of its real twin."""
    by_row: dict[int, list[Look]] = {}
    chosen = Selection(table)
    for look in chosen.kept:
        by_row.setdefault(id(look.row), []).insert(0, look)
    runs = next((found for row in by_row.values() if (found := _timelines(row))), [])
    if not runs:
        return None
    end_s = min(slices[-1].end_s for _, slices in runs)
    name, size = unit([end_s])
    drawn: dict[str, list[tuple[str, float, float]]] = {doing: [] for doing in DOING.values()}
    for look, slices in runs:
        for each in sorted(each for each in slices if each.begin_s < end_s):
            lane = f"worker {each.rank}, {look.cell.kind}"
            drawn[each.doing].append((lane, each.begin_s / size, min(each.end_s, end_s) / size))
    first = runs[0][0]
    x = Axis(f"run time ({clock([look for look, _ in runs], name)})")
    chosen.keep(lambda look: any(look is each for each, _ in runs), "only the fastest with a timeline is drawn")
    title = f"The first steps of {first.pair} with {counted(first.cell.num_workers)}"
    title += f"; {first.cell.hardware} models {ANOTHER}" if first.is_another_machine else ""
    return chosen.noted(lanes(drawn, x, title, COLOURS))


def _timelines(found: Sequence[Look]) -> list[tuple[Look, list[Slice]]]:
    """Return the timeline slices of these cells; empty if no worker had more than one kind of activity."""
    read = [(look, slices) for look in found if (slices := _slices(look.cell))]
    return read if any(len({each.doing for each in slices}) > 1 for _, slices in read) else []


def _slices(cell: Cell) -> list[Slice]:
    """Return the first slices of a cell's first run, sorted by start time; empty if the run has no timeline."""
    path = cell.first_run.directory / FILE
    try:
        events = json.loads(gzip.decompress(path.read_bytes()))["traceEvents"]
    except (
        OSError,
        EOFError,
        ValueError,
        KeyError,
    ):  # the run was copied without its timeline, or killed while writing it
        return []
    found = [_slice(event) for event in events if event.get("ph") == "X"]
    known = sorted((each for each in found if each and each.rank < WORKERS), key=lambda each: each.begin_s)
    return known[: SLICES * len({each.rank for each in known})]


def _slice(event: Mapping[str, Any]) -> Slice | None:
    """Parse a trace event. Without a category, the kind of activity comes from the lane's name, such as "stream 0"."""
    lane = f"{event.get('tid')}"
    kind = event.get("cat") or ("compute" if lane.startswith("stream") else "communication")
    if kind not in DOING or not event.get("dur"):
        return None
    return Slice(event["pid"], DOING[kind], event["ts"] / 1e6, (event["ts"] + event["dur"]) / 1e6)
