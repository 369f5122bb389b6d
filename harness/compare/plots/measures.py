"""The quantities that a sweep's panels show, and how each is read from a cell."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from statistics import fmean
from typing import NamedTuple

from harness.compare.grouping.quantities import QUANTITIES, quantity, tokens_per_s, value
from harness.compare.grouping.statistics import Interval, widen_interval
from harness.compare.plots import captions
from harness.compare.plots.style import BYTES, PlotAxis, unit
from harness.compare.ranking.lines import COMMON, RANKED_BY, SPEEDUPS, TARGET, RankedLine
from harness.records.noise import Noise, estimate_margin
from harness.terminal.caveats import EFFICIENCY, SPEEDUP, TIME

VARIES = 1.1  # memory or staleness gets a panel if its values differ by this factor
VARIES_PERCENT = 5  # the same for a share of time, as a difference


class Reading(NamedTuple):
    """A cell's mean, the lowest and highest value of its runs, its signs such as "*" or "!", and its interval."""

    mean: float
    low: float
    high: float
    marks: str = ""
    interval: Interval | None = None


@dataclass(frozen=True)
class Measure:
    """A quantity with its axis.

    Args:
        title: the quantity's name in a figure's title.
        read: returns a cell's value in the unit of the axis; None if it has none.
        baseline: the baseline's value, if the quantity is relative to it.
        scales: whether the value would ideally grow in proportion to the workers.
        is_throughput: whether the value is work per time. Only that can show a serial fraction, since a speedup to the
            target also falls when samples teach less.
        read_formula: returns the value that a closed form gives for a cell; None if there is none.
        meaning: the words that follow "Each point shows" in a caption.
    """

    title: str
    axis: PlotAxis
    read: Callable[[RankedLine], Reading | None]
    baseline: float | None = None
    scales: bool = False
    is_throughput: bool = False
    read_formula: Callable[[RankedLine], Reading | None] | None = None
    meaning: str = ""


def measure_speedup(lines: Sequence[RankedLine]) -> Measure | None:
    """Return the speedup or, if no cell has one to compare, the time to the target. The latter needs a target."""
    if _has_speedups(lines):
        axis = PlotAxis(f"speedup{_mark_simulated(lines)}", log=True, suffix="x")
        read = partial(_read_speedup, name="time_to_target")
        meaning = captions.SPEEDUP.format(goal=_name_goal(lines))
        return Measure("Speedup", axis, read, baseline=1.0, scales=True, meaning=meaning)
    if lines[0].key == TARGET:
        return measure_result(lines)
    return None


def measure_throughput(lines: Sequence[RankedLine]) -> Measure | None:
    """Return the throughput relative to the baseline or, without one, per second."""
    make_measure = partial(Measure, "Throughput", is_throughput=True)
    if any("throughput" in line.speedups for line in lines):
        axis = PlotAxis(f"speedup in throughput{_mark_simulated(lines)}", log=True, suffix="x")
        scales = not lines[0].cell.first_run.is_script  # a script's baseline may have several workers
        read = partial(_read_speedup, name="throughput")
        return make_measure(axis, read, baseline=1.0, scales=scales, meaning=captions.THROUGHPUT)
    second = f"{_name_clock(lines)}second"
    if all(quantity(line.cell, tokens_per_s) for line in lines):
        read = partial(_read_geometric_mean, measure=tokens_per_s)
        meaning = "the tokens a second"
        return make_measure(PlotAxis(f"tokens a {second}", log=True), read, scales=True, meaning=meaning)
    if any(line.cell.values("perf/samples_per_s") for line in lines):
        read = partial(_read_geometric_mean, measure=partial(value, key="perf/samples_per_s"))
        meaning = "the samples a second"
        return make_measure(PlotAxis(f"samples a {second}", log=True), read, scales=True, meaning=meaning)
    if lines[0].key == TARGET:
        return None
    return measure_result(lines)


def measure_efficiency(lines: Sequence[RankedLine]) -> Measure | None:
    """Return the statistical efficiency or, if no cell has a speedup to compare, the epochs to the target."""
    read = partial(_read_speedup, name="statistical_efficiency")
    if _has_speedups(lines) and any(map(read, lines)):
        axis = PlotAxis("statistical efficiency", limits=(0, None))
        meaning = captions.EFFICIENCY.format(goal=_name_goal(lines))
        return Measure("Statistical efficiency", axis, read, baseline=1.0, meaning=meaning)
    read_epochs = partial(_read_held, key="stat/epochs_to_target")
    meaning = "the epochs until the target is reached"
    return Measure("Epochs to the target", PlotAxis("epochs", limits=(0, None)), read_epochs, meaning=meaning)


def measure_result(lines: Sequence[RankedLine]) -> Measure:
    """Return the time by which cells are ranked or, if none has reached the target, the target's final metric."""
    key = lines[0].key
    if key == TARGET and not any(line.time for line in lines):
        return measure_final_value(lines, lines[0].cell.first_run.target.metric)
    times = [line.time.value for line in lines if line.time]
    name, size = unit(times)
    clocks = {line.cell.clock for line in lines}
    unit_label = _name_clock(lines) + name
    if len(clocks) > 1:
        unit_label = f"{name}; simulated: virtual {name}"
    axis = PlotAxis(f"{RANKED_BY[key]} ({unit_label})", log=min(times, default=0) > 0)
    meaning = f"the {RANKED_BY[key]}"
    return Measure(RANKED_BY[key].capitalize(), axis, partial(_read_held, key=key, size=size), meaning=meaning)


def measure_final_value(lines: Sequence[RankedLine], key: str) -> Measure:
    """Return any number of `summary.json`, which for a metric is its value at the end of a run."""
    title = f"{key} at the end"
    meaning = f"the last value of {key}"
    return Measure(title, PlotAxis(title), partial(_read_mean, key=key), meaning=meaning)


def measure_memory(lines: Sequence[RankedLine]) -> Measure | None:
    """Return the memory of one worker, if it varies."""
    memories = [line.quantity("memory") for line in lines]
    sizes = [memory.value for memory in memories if memory]
    if not _has_varied_values(sizes):
        return None
    name, size = unit(sizes, BYTES)
    axis = PlotAxis(f"memory of a worker ({name})", limits=(0, None))
    meaning = "the memory of the worker that needs the most"
    return Measure("Memory", axis, partial(_read_memory, size=size), meaning=meaning)


def measure_share(lines: Sequence[RankedLine], activity: str, title: str) -> Measure | None:
    """Return the percentage of the workers' time in one of `quantities.SHARES`, if it varies."""
    read = partial(_read_mean, key=f"perf/{activity}_frac", size=0.01)
    shares = _list_means(lines, read)
    is_varied = bool(shares) and max(shares) - min(shares) > VARIES_PERCENT
    if not is_varied:
        return None
    axis = PlotAxis("% of the workers' time", limits=(0, None))
    if activity == "idle":
        read_bubble = partial(_read_mean, key="pipeline/bubble_frac", size=0.01)
        meaning = "the share of time in which workers wait for each other"
        return Measure(title, axis, read, read_formula=read_bubble, meaning=meaning)
    return Measure(title, axis, read, meaning="the share of time in which workers communicate and do not compute")


def measure_staleness(lines: Sequence[RankedLine]) -> Measure | None:
    """Return the mean staleness of gradients, if it varies."""
    read = partial(_read_mean, key="async/staleness_mean")
    if not _has_varied_values(_list_means(lines, read)):
        return None
    meaning = "the number of updates between reading the weights and applying their gradient"
    return Measure("Staleness", PlotAxis("mean staleness (updates)", limits=(0, None)), read, meaning=meaning)


def _has_speedups(lines: Sequence[RankedLine]) -> bool:
    """Return whether some cells are best compared by their speedups.

    If they have reached a target that their baseline has missed, their times say more. A speedup at the baseline's best
    value is then taken early in their curves, and differs widely between seeds.
    """
    if any("time_to_target" in line.speedups for line in lines):
        return True
    has_times = any(line.key == TARGET and line.reach.reached for line in lines)
    return not has_times and any(line.common_speedups for line in lines)


def _name_goal(lines: Sequence[RankedLine]) -> str:
    """Return the words for the point at which the runs are compared with their baseline."""
    has_common_speedups = any(line.common_speedups for line in lines)
    if has_common_speedups and not any("time_to_target" in line.speedups for line in lines):
        return f"the same {lines[0].cell.first_run.target.metric}"
    return "the target"


def _has_varied_values(values: Sequence[float]) -> bool:
    return bool(values) and max(values) > VARIES * min(values)


def _list_means(lines: Sequence[RankedLine], read: Callable[[RankedLine], Reading | None]) -> list[float]:
    """Return the means of a quantity, of the cells that have it."""
    return [reading.mean for reading in map(read, lines) if reading is not None]


def _mark_simulated(lines: Sequence[RankedLine]) -> str:
    """Return " (simulated)" for an axis's title if no cell is real, since no dashed line says so then; else ""."""
    has_real = any(line.cell.kind == "real" for line in lines)
    return "" if has_real else " (simulated)"


def _name_clock(lines: Sequence[RankedLine]) -> str:
    """Return the word that stands before a unit of time: "virtual " for simulated runs."""
    clocks = {line.cell.clock for line in lines}
    if clocks == {"virtual"}:
        return "virtual "
    if "virtual" in clocks:
        return "real or virtual "
    return ""


def _read_speedup(line: RankedLine, name: str) -> Reading | None:
    """Return one of `SPEEDUPS`. It has a * if it is taken at the common value, or if only some runs count."""
    marks = ""
    if name in line.common_speedups:
        mean = line.common_speedups[name]
        key = COMMON[name]
        marks = "*"
    elif name in line.speedups:
        mean = line.speedups[name]
        key = SPEEDUPS[name]
        needs_target = name in COMMON
        if needs_target and line.failed_share == 1:
            return None
        if needs_target and line.failed_share > 0:
            marks = "*"
    else:
        return None
    marks += line.mark(EFFICIENCY if name == EFFICIENCY else SPEEDUP)
    run = line.cell.first_run
    margin = estimate_margin(Noise.from_throughput(run.summary), Noise.from_throughput((run.baseline or run).summary))
    if name == "throughput" and margin and not mean.is_known:  # runs store no interval of their throughput
        mean = widen_interval(mean, margin)
    values = [mean.value, *line.cell.values(key)]
    return Reading(mean.value, min(values), max(values), marks, mean if mean.is_known else None)


def _read_memory(line: RankedLine, size: float) -> Reading | None:
    """Return the memory of a worker by the first measure of it that the cell has, in units of `size`."""
    for measure in QUANTITIES["memory"]:
        reading = _read_geometric_mean(line, measure, size)
        if reading is not None:
            return reading
    return None


def _read_geometric_mean(line: RankedLine, measure: Callable, size: float = 1.0) -> Reading | None:
    """Return the geometric mean of a quantity, in units of `size`."""
    mean = quantity(line.cell, measure)
    if mean is None:
        return None
    values = [mean.value]
    for run in line.cell.runs:
        run_value = measure(run.summary)
        if run_value is not None:
            values.append(run_value)
    return Reading(mean.value / size, min(values) / size, max(values) / size)


def _read_held(line: RankedLine, key: str, size: float = 1.0) -> Reading | None:
    """Return a quantity at the target; None if no run held the target. It has a * if only some runs held it."""
    reading = _read_geometric_mean(line, partial(value, key=key), size)
    if reading is None or line.failed_share == 1 or line.cell.has_blown_up:
        return None
    marks = "*" if line.failed_share > 0 else ""
    return reading._replace(marks=marks + line.mark(TIME if key == line.key else EFFICIENCY))


def _read_mean(line: RankedLine, key: str, size: float = 1.0) -> Reading | None:
    """Return the arithmetic mean of a quantity that may be 0, in units of `size`."""
    values = []
    for run in line.cell.runs:
        if key in run.summary and run.status == "finished":
            values.append(run.summary[key] / size)
    if not values:
        return None
    return Reading(fmean(values), min(values), max(values))
