"""The quantities that a sweep's panels show, and how each is read from a cell."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from statistics import fmean
from typing import NamedTuple

from harness.compare.grouping.quantities import QUANTITIES, quantity, tokens_per_s, value
from harness.compare.plots.style import BYTES, Axis, unit
from harness.compare.ranking.lines import COMMON, RANKED_BY, SPEEDUPS, TARGET, Line

VARIES = 1.1  # memory or staleness gets a panel if its values differ by this factor
VARIES_PERCENT = 5  # the same for a share of time, as a difference


class Reading(NamedTuple):
    """A cell's mean, the lowest and highest value of its runs, and the marks of its caveats."""

    mean: float
    low: float
    high: float
    marks: str = ""


@dataclass(frozen=True)
class Measure:
    """A quantity with its axis.

    Args:
        title: the quantity's name in a figure's title.
        read: returns a cell's value in the unit of the axis; None if it has none.
        baseline: the baseline's value, if the quantity is relative to it.
        scales: whether the value would ideally grow in proportion to the workers.
        read_formula: returns the value that a closed form gives for a cell; None if there is none.
    """

    title: str
    axis: Axis
    read: Callable[[Line], Reading | None]
    baseline: float | None = None
    scales: bool = False
    read_formula: Callable[[Line], Reading | None] | None = None


def measure_speedup(lines: Sequence[Line]) -> Measure | None:
    """Return the speedup to the target or, without a baseline, the time to it. The latter needs a target."""
    if any(line.common_speedups or "time_to_target" in line.speedups for line in lines):
        axis = Axis(f"speedup{_mark_simulated(lines)}", log=True, suffix="x")
        return Measure("Speedup", axis, partial(_read_speedup, name="time_to_target"), baseline=1.0, scales=True)
    return measure_result(lines) if lines[0].key == TARGET else None


def measure_throughput(lines: Sequence[Line]) -> Measure | None:
    """Return the throughput relative to the baseline or, without one, per second."""
    if any("throughput" in line.speedups for line in lines):
        axis = Axis(f"speedup in throughput{_mark_simulated(lines)}", log=True, suffix="x")
        scales = not lines[0].cell.first_run.is_script  # a script's baseline may have several workers
        return Measure("Throughput", axis, partial(_read_speedup, name="throughput"), baseline=1.0, scales=scales)
    second = f"{_name_clock(lines)}second"
    if all(quantity(line.cell, tokens_per_s) for line in lines):
        read = partial(_read, measure=tokens_per_s)
        return Measure("Throughput", Axis(f"tokens a {second}", log=True), read, scales=True)
    if any(line.cell.values("perf/samples_per_s") for line in lines):
        read = partial(_read, measure=partial(value, key="perf/samples_per_s"))
        return Measure("Throughput", Axis(f"samples a {second}", log=True), read, scales=True)
    return None if lines[0].key == TARGET else measure_result(lines)


def measure_efficiency(lines: Sequence[Line]) -> Measure | None:
    """Return the statistical efficiency or, without a baseline, the epochs to the target."""
    read = partial(_read_speedup, name="statistical_efficiency")
    if any(map(read, lines)):
        return Measure("Statistical efficiency", Axis("statistical efficiency", limits=(0, None)), read, baseline=1.0)
    return Measure(
        "Epochs to the target", Axis("epochs", limits=(0, None)), partial(_read_held, key="stat/epochs_to_target")
    )


def measure_result(lines: Sequence[Line]) -> Measure:
    """Return the time by which cells are ranked or, if none has reached the target, the target's final metric."""
    key = lines[0].key
    if key == TARGET and not any(line.time for line in lines):
        return measure_final_value(lines, lines[0].cell.first_run.target.metric)
    times = [line.time.value for line in lines if line.time]
    name, size = unit(times)
    clocks = {line.cell.clock for line in lines}
    name = f"{name}; simulated: virtual {name}" if len(clocks) > 1 else _name_clock(lines) + name
    axis = Axis(f"{RANKED_BY[key]} ({name})", log=min(times, default=0) > 0)
    return Measure(RANKED_BY[key].capitalize(), axis, partial(_read_held, key=key, size=size))


def measure_final_value(lines: Sequence[Line], key: str) -> Measure:
    """Return any number of `summary.json`, which for a metric is its value at the end of a run."""
    title = f"{key} at the end"
    return Measure(title, Axis(title), partial(_read_mean, key=key))


def measure_memory(lines: Sequence[Line]) -> Measure | None:
    """Return the memory of one worker, if it varies."""
    sizes = [found.value for line in lines if (found := line.quantity("memory"))]
    name, size = unit(sizes, BYTES)

    def read(line: Line) -> Reading | None:
        return next(filter(None, (_read(line, each, size) for each in QUANTITIES["memory"])), None)

    axis = Axis(f"memory of a worker ({name})", limits=(0, None))
    return Measure("Memory", axis, read) if sizes and max(sizes) > VARIES * min(sizes) else None


def measure_share(lines: Sequence[Line], activity: str, title: str) -> Measure | None:
    """Return the percentage of the workers' time in one of `quantities.SHARES`, if it varies."""
    read = partial(_read_mean, key=f"perf/{activity}_frac", size=0.01)
    shares = [found.mean for line in lines if (found := read(line))]
    axis = Axis("% of the workers' time", limits=(0, None))
    bubble = partial(_read_mean, key="pipeline/bubble_frac", size=0.01) if activity == "idle" else None
    is_varied = bool(shares) and max(shares) - min(shares) > VARIES_PERCENT
    return Measure(title, axis, read, read_formula=bubble) if is_varied else None


def measure_staleness(lines: Sequence[Line]) -> Measure | None:
    """Return the mean staleness of gradients, if it varies."""
    read = partial(_read_mean, key="async/staleness_mean")
    means = [found.mean for line in lines if (found := read(line))]
    axis = Axis("mean staleness (updates)", limits=(0, None))
    return Measure("Staleness", axis, read) if means and max(means) > VARIES * min(means) else None


def _mark_simulated(lines: Sequence[Line]) -> str:
    """Return the words that follow a ratio of times if all are virtual, since no dashed line says so then."""
    return "" if any(line.cell.kind == "real" for line in lines) else " (simulated)"


def _name_clock(lines: Sequence[Line]) -> str:
    """Return the word that stands before a unit of time: "virtual " for simulated runs."""
    clocks = {line.cell.clock for line in lines}
    return "virtual " if clocks == {"virtual"} else "real or virtual " if "virtual" in clocks else ""


def _read_speedup(line: Line, name: str) -> Reading | None:
    """Return one of `SPEEDUPS`. It has a * if it is taken at the common value, or if only some runs count."""
    is_common = name in line.common_speedups
    mean = (line.common_speedups if is_common else line.speedups).get(name)
    needs_target = name in COMMON
    if mean is None or (needs_target and not is_common and line.failed_share == 1):
        return None
    values = [mean.value, *line.cell.values((COMMON if is_common else SPEEDUPS)[name])]
    is_disturbed = any(run.is_disturbed or run.has_disturbed_baseline for run in line.cell.runs)
    marks = "*" * (is_common or (needs_target and line.failed_share > 0))
    marks += "!" * (is_disturbed and name != "statistical_efficiency")
    marks += "?" * (bool(line.doubt) and name != "statistical_efficiency")
    return Reading(mean.value, min(values), max(values), marks)


def _read(line: Line, measure: Callable, size: float = 1.0) -> Reading | None:
    """Return the geometric mean of a quantity, in units of `size`."""
    mean = quantity(line.cell, measure)
    if mean is None:
        return None
    values = [found for run in line.cell.runs if (found := measure(run.summary)) is not None]
    return Reading(mean.value / size, min(mean.value, *values) / size, max(mean.value, *values) / size)


def _read_held(line: Line, key: str, size: float = 1.0) -> Reading | None:
    """Return a quantity at the target, if a run has held it. It has a * if not all runs have."""
    found = _read(line, partial(value, key=key), size)
    if found is None or line.failed_share == 1 or line.cell.has_blown_up:
        return None
    return found._replace(marks="*" * (line.failed_share > 0))


def _read_mean(line: Line, key: str, size: float = 1.0) -> Reading | None:
    """Return the arithmetic mean of a quantity that may be 0, in units of `size`."""
    values = [run.summary[key] / size for run in line.cell.runs if key in run.summary and run.status == "finished"]
    return Reading(fmean(values), min(values), max(values)) if values else None
