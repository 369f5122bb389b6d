"""The activities of workers over time: a simulated run above its real twin, on one axis."""

import gzip
import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import plotly.graph_objects as go

from harness.compare.grouping.cells import Cell
from harness.compare.grouping.machines import ANOTHER
from harness.compare.plots.bars import lanes
from harness.compare.plots.captions import add_caption
from harness.compare.plots.looks import WAITING, Look, clock, counted
from harness.compare.plots.selection import Selection
from harness.compare.plots.style import PlotAxis, unit
from harness.compare.ranking.rows import RankingTable

FILE = "timeline.pt.trace.json.gz"
# The legend's word for each category of trace events. They are drawn in this order, so computing covers communication.
DOING = {"communication": "communicating", "compute": "computing", "wait": "waiting"}
COLOURS = "#F5D130", "#3B5673", WAITING  # in the order of `DOING`; no algorithm has this yellow or this slate
SLICES = 16  # the mean number of activities drawn per worker: a few steps, each wide enough to read
WORKERS = 4  # only this many workers of a run are drawn


class Slice(NamedTuple):
    """An activity of a worker, in seconds."""

    rank: int
    doing: str
    begin_s: float
    end_s: float


def first_steps(table: RankingTable) -> go.Figure | None:
    """Plot the first steps of the fastest run that has a timeline, above the first steps of its real twin."""
    selection = Selection(table)
    timelines = _find_fastest_timelines(selection.kept)
    if not timelines:
        return None
    end_s = min(slices[-1].end_s for _, slices in timelines)  # the figure ends with the shorter timeline
    time_unit, unit_s = unit([end_s])
    drawn: dict[str, list[tuple[str, float, float]]] = {doing: [] for doing in DOING.values()}  # (lane, begin, end)
    shown = [look for look, _ in timelines]
    for look, slices in timelines:
        for activity in sorted(slices):  # by rank first
            if activity.begin_s < end_s:
                lane = f"worker {activity.rank}, {look.cell.kind}"
                drawn[activity.doing].append((lane, activity.begin_s / unit_s, min(activity.end_s, end_s) / unit_s))
    x = PlotAxis(f"run time ({clock(shown, time_unit)})")
    shown_ids = {id(look) for look in shown}
    selection.keep(lambda look: id(look) in shown_ids, "only the fastest with a timeline is drawn")
    first = shown[0]
    title = f"The first steps of {first.pair} with {counted(first.cell.num_workers)}"
    if first.is_another_machine:
        title += f"; {first.cell.hardware} models {ANOTHER}"
    workers = f"one of the first {WORKERS} workers" if first.cell.num_workers > WORKERS else "a worker"
    caption = f"Each lane shows what {workers} does in one run, and computing hides the communication that it overlaps."
    return selection.noted(add_caption(lanes(drawn, x, title, COLOURS), caption))


def _find_fastest_timelines(looks: Sequence[Look]) -> list[tuple[Look, list[Slice]]]:
    """Return the timelines of the fastest row that has any, the simulated one first; empty if no row has one."""
    looks_by_row: dict[int, list[Look]] = {}
    for look in looks:  # they are in table order: the fastest row first, and in each row the real cell first
        looks_by_row.setdefault(id(look.row), []).append(look)
    for row_looks in looks_by_row.values():
        timelines = _read_timelines(row_looks[::-1])
        if timelines:
            return timelines
    return []


def _read_timelines(looks: Sequence[Look]) -> list[tuple[Look, list[Slice]]]:
    """Return the cells that have a timeline, each with its slices; empty if no timeline has two kinds of activity."""
    timelines = []
    has_several_kinds = False
    for look in looks:
        slices = _read_slices(look.cell)
        if slices:
            timelines.append((look, slices))
        if len({activity.doing for activity in slices}) > 1:
            has_several_kinds = True
    return timelines if has_several_kinds else []


def _read_slices(cell: Cell) -> list[Slice]:
    """Return the first slices of a cell's first run, sorted by start time; empty if the run has no timeline."""
    path = cell.first_run.directory / FILE
    try:
        events = json.loads(gzip.decompress(path.read_bytes()))["traceEvents"]
    except OSError, EOFError, ValueError, KeyError:
        return []  # the run was copied without its timeline, or killed while writing it
    slices = []
    for event in events:
        if event.get("ph") != "X":  # in Chrome's trace format, the phase "X" is an event with a duration
            continue
        activity = _parse_event(event)
        if activity and activity.rank < WORKERS:
            slices.append(activity)
    slices.sort(key=lambda activity: activity.begin_s)
    num_workers = len({activity.rank for activity in slices})
    return slices[: SLICES * num_workers]


def _parse_event(event: Mapping[str, Any]) -> Slice | None:
    """Parse a trace event. Without a category, the kind of activity comes from the lane's name, such as "stream 0"."""
    kind = event.get("cat")
    if not kind:
        lane = str(event.get("tid"))
        kind = "compute" if lane.startswith("stream") else "communication"
    if kind not in DOING or not event.get("dur"):
        return None
    return Slice(event["pid"], DOING[kind], event["ts"] / 1e6, (event["ts"] + event["dur"]) / 1e6)  # from microseconds
