"""Helpers for pictures that `harness.compare.plots` has replaced. Those with axes need matplotlib to be installed."""

from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from harness.compare.plots.style import BLUE, GREEN, GREY, ORANGE, PURPLE, RED, SKY, bits_per_s, seconds  # noqa: F401
from harness.records.colours import mix_colour

Axes = Any
STYLE: dict[Any, Any] = {
    "svg.hashsalt": "twinclock",
    "svg.fonttype": "none",  # text stays text: small files, and searchable
    "font.family": "sans-serif",
    "font.sans-serif": ["DejaVu Sans"],  # comes with matplotlib
    "font.size": 9,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.edgecolor": GREY,
    "axes.titlesize": 10,
    "axes.titlelocation": "left",
    "axes.grid": True,
    "axes.axisbelow": True,
    "grid.color": "#E5E5E5",
    "grid.linewidth": 0.6,
    "xtick.color": GREY,
    "ytick.color": GREY,
    "lines.linewidth": 1.6,
    "lines.markersize": 4,
}
PANEL_INCHES = (4.4, 3.2)
MEANS = ""
OVER_SETTING = "If the best point is at an end of the axis, try further values."
PALEST = 0.78  # the largest fraction of white in a shade of a colour


def paler(colours: Sequence[str], keys: Iterable[Hashable]) -> list[str]:
    """Return the colours, each made paler for every different key that has used the same colour before.

    >>> paler(["#000000", "#000000", "#0072B2", "#000000"], "abca")
    ['#000000', '#505050', '#0072B2', '#000000']
    """
    keys_by_colour: dict[str, dict[Hashable, int]] = {}
    shades = []
    for colour, key in zip(colours, keys, strict=True):
        places = keys_by_colour.setdefault(colour, {})
        place = places.setdefault(key, len(places))
        shades.append(mix_colour(colour, PALEST * (1 - 0.6**place)) if place else colour)
    return shades


@contextmanager
def canvas(path: Path, panels: int) -> Iterator[Sequence[Axes]]:
    """Yield axes side by side, then save them to `path` as SVG or PNG."""
    import matplotlib.figure  # noqa: PLC0415 - not a dependency of the project

    with matplotlib.rc_context(STYLE):
        figure = matplotlib.figure.Figure(figsize=(PANEL_INCHES[0] * panels, PANEL_INCHES[1]), layout="constrained")
        yield figure.subplots(1, panels, squeeze=False)[0]
        figure.savefig(path, dpi=120, metadata={"Date": None} if path.suffix == ".svg" else None)


def line(axes: Axes, x: Sequence[float], y: Sequence[float], colour: str, label: str = "", style: str = "o-") -> None:
    """Draw a curve, with its label at its right end."""
    axes.plot(x, y, style, color=colour)
    if label:
        beside(axes, x[-1], y[-1], label, colour)


def beside(axes: Axes, x: float, y: float, label: str, colour: str) -> None:
    """Put a label to the right of a point."""
    axes.annotate(label, (x, y), xytext=(6, 0), textcoords="offset points", va="center", color=colour, clip_on=False)


def log_ticks(axes: Axes, which: str, ticks: Sequence[float], labels: Sequence[str]) -> None:
    """Make the axis "x" or "y" logarithmic, with only these ticks."""
    getattr(axes, f"set_{which}scale")("log")
    axis = getattr(axes, f"{which}axis")
    axis.set_ticks(list(ticks), list(labels))
    axis.set_ticks([], minor=True)


def times(axis: Any) -> None:
    """Format ticks as speedups, such as 2x."""
    axis.set_major_formatter("{x:g}x")


def bars(axes: Axes, values: Mapping[str, Sequence[float]], colours: Sequence[str]) -> None:
    """Draw a horizontal bar for the mean of each name's values, a dot for every value."""
    for height, ((name, own), colour) in enumerate(zip(values.items(), colours, strict=True)):
        average = sum(own) / len(own)
        axes.barh(height, average, color=colour, height=0.7)
        axes.plot(own, [height] * len(own), ".", color="black", markersize=3)
        axes.text(max(own), height, f"  {average:.0f}" if average >= 10 else f"  {average:.2g}", va="center")
        axes.text(0, height, f"{name}  ", va="center", ha="right")
    axes.set_yticks([])
    axes.invert_yaxis()
    axes.grid(False)
    axes.margins(x=0.12)
