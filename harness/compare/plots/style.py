"""The house style of figures: colours that colour-blind readers can distinguish, axes with units, and real text.

Plotly reads `<b>`, `<br>` and `&amp;` in titles, names and ticks. Everything here takes plain text, whoever typed it,
and `text` escapes it; a line break is "\n".
"""

import html
import math
import re
import textwrap
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from harness.records.colours import mix_colour
from harness.terminal.numbers import choose_unit

# The palette of Okabe and Ito, without yellow, which is too light for a line.
COLOURS = BLUE, ORANGE, GREEN, RED, PURPLE, SKY = "#0072B2", "#E69F00", "#009E73", "#D55E00", "#CC79A7", "#56B4E9"
GREY = "#666666"
FAINT = "#E5E5E5"
INK = "#222222"
WIDTH, HEIGHT = 460, 340  # a figure's size in pixels for a paper's column; a web page may make it wider
FONT_SIZE = 12
SLANTED = 36  # the further height in pixels of an axis with slanted labels
LEGEND = 1000  # the largest height of a legend in pixels; a longer one would scroll, and be cut off in print
LEGEND_LINE = 54  # the most characters in a line of a legend's entry
CHARACTER = 0.56 * FONT_SIZE  # the mean width of a character in pixels
TIMES = {"s": 1.0, "ms": 1e-3, "µs": 1e-6}
BYTES = {"GB": 1e9, "MB": 1e6, "kB": 1e3, "bytes": 1.0}
RAISED = str.maketrans("-0123456789", "⁻⁰¹²³⁴⁵⁶⁷⁸⁹")

_AXIS = {
    "showline": True,
    "linecolor": GREY,
    "gridcolor": FAINT,
    "zeroline": False,
    "ticks": "outside",
    "ticklen": 4,
    "tickcolor": GREY,
    "tickfont": {"color": GREY},
    "title": {"standoff": 8},
    "automargin": True,
    "hoverformat": ",.4~r",  # 4 significant digits
    "minorloglabels": "complete",
}
TEMPLATE: dict[str, Any] = {
    "layout": {
        "font": {"family": "Arial, Helvetica, 'Liberation Sans', sans-serif", "size": FONT_SIZE, "color": INK},
        "title": {
            "font": {"size": FONT_SIZE + 2},
            "x": 0,
            "xanchor": "left",
            "y": 1,
            "yanchor": "top",
            "pad": {"t": 10, "l": 12},
        },
        "colorway": list(COLOURS),
        "paper_bgcolor": "white",
        "plot_bgcolor": "white",
        "hoverlabel": {"namelength": -1},
        "legend": {
            "orientation": "h",
            "x": 0.01,
            "xref": "container",
            "y": 0.01,
            "yref": "container",
            "yanchor": "bottom",
            "maxheight": LEGEND,
            "traceorder": "normal",
        },
        "margin": {"l": 56, "r": 16, "t": 34, "b": 48},
        "xaxis": _AXIS,
        "yaxis": _AXIS,
    }
}


def text(plain: object) -> str:
    """Return plain text escaped for Plotly.

    >>> text("a < b & c")
    'a &lt; b &amp; c'
    """
    escaped = str(plain).replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
    return escaped.replace("\n", "<br>")


def faded(colour: str) -> str:
    """Return the colour of a band around a line of this colour.

    >>> faded("#0072B2")
    'rgba(0,114,178,0.18)'
    """
    red, green, blue = bytes.fromhex(colour[1:])
    return f"rgba({red},{green},{blue},0.18)"


def pale(colour: str, white: float) -> str:
    """Return a colour mixed with this fraction of white.

    >>> pale("#0072B2", 0), pale("#0072B2", 0.5)
    ('#0072b2', '#80b8d8')
    """
    return mix_colour(colour, white)


@dataclass(frozen=True)
class PlotAxis:
    """The title, scale, ticks and limits of an axis.

    Args:
        title: the quantity and its unit, such as "time (virtual s)".
        log: whether the axis is logarithmic.
        ticks: the only ticks, as values or as a mapping of values to labels; by default Plotly chooses.
        limits: the smallest and the largest value shown; None to let the data decide.
        reverse: whether values grow to the left, or down.
        suffix: text after every number, such as "x" for a speedup.
        slanted: whether the labels of ticks are slanted, so that long ones fit side by side.
    """

    title: str = ""
    log: bool = False
    ticks: Sequence[float] | Mapping[float, str] = ()
    limits: tuple[float | None, float | None] = (None, None)
    reverse: bool = False
    suffix: str = ""
    slanted: bool = False

    def settings(self, values: Sequence[float] = ()) -> dict[str, Any]:
        """Return the axis as Plotly's `layout.xaxis` or `layout.yaxis`, for data with these values."""
        layout: dict[str, Any] = {"title": {"text": text(self.title)}, "type": "log" if self.log else "linear"}
        ticks = self.ticks or (_choose_log_ticks(self._select_visible_values(values)) if self.log else ())
        if ticks:
            labels = ticks.values() if isinstance(ticks, Mapping) else list(map(_format_tick, ticks))
            layout |= {"tickvals": list(ticks), "ticktext": [text(f"{label}{self.suffix}") for label in labels]}
        elif self.suffix:
            layout["ticksuffix"] = text(self.suffix)
        if self.slanted:
            layout["tickangle"] = -25
        if self.limits != (None, None):
            limits = self._complete_limits([self.place(value) for value in values if self.can_show(value)])
            layout["range"] = limits[::-1] if self.reverse else limits
        elif self.reverse:
            layout["autorange"] = "reversed"
        return layout

    def _select_visible_values(self, values: Sequence[float]) -> list[float]:
        """Return the values that lie within the limits, and the limits themselves."""
        low = -math.inf if self.limits[0] is None else self.limits[0]
        high = math.inf if self.limits[1] is None else self.limits[1]
        inside = [value for value in values if low <= value <= high]
        return inside + [limit for limit in self.limits if limit is not None]

    def _complete_limits(self, places: Sequence[float]) -> list[float]:
        """Return both limits of the axis. Given only one, Plotly computes the other wrongly if there is a legend."""
        given_low, given_high = self.limits
        low = min(places, default=0) if given_low is None else self.place(given_low)
        high = max(places, default=1) if given_high is None else self.place(given_high)
        room = 0.05 * (high - low)
        if given_low is None:
            low -= room
        if given_high is None:
            high += room
        return [low, high]

    def can_show(self, value: float) -> bool:
        """Return whether the scale has a place for a value. A logarithmic one has places only for positive values."""
        return value > 0 or not self.log

    def place(self, value: float) -> float:
        """Return the position of a value in Plotly's ranges and annotations: its logarithm on a logarithmic axis."""
        return math.log10(value) if self.log else value


def _choose_log_ticks(values: Sequence[float]) -> list[float]:
    """Return ticks such as 1, 2, 5, 10, as many as there is room for; none for a short axis, which looks linear.

    >>> [tick for tick in _choose_log_ticks([1, 80]) if 1 <= tick <= 80]
    [1.0, 2.0, 5.0, 10.0, 20.0, 50.0]
    """
    positive = [value for value in values if value > 0 and math.isfinite(value)]
    if not positive:
        return []
    decades = round(math.log10(max(positive) / min(positive)), 9)  # rounded, so that float errors cross no threshold
    if 0 < decades < 0.5:
        return []
    digits: Sequence[float] = (1,)  # the ticks within one decade; a shorter axis has room for more
    if 0 < decades < 1:
        digits = (1, 1.5, 2, 3, 4, 5, 7)
    elif decades < 3:
        digits = (1, 2, 5)
    first_power = math.floor(math.log10(min(positive))) - 1
    last_power = math.ceil(math.log10(max(positive))) + 1
    stride = 1 + (last_power - first_power) // 10  # a long axis skips powers, so that it shows at most 10
    ticks: list[float] = []
    for power in range(first_power, last_power + 1, stride):
        ticks += [digit * 10.0**power for digit in digits]
    return ticks


def _format_tick(value: float) -> str:
    """Format a number briefly, with powers of ten as in a paper.

    >>> _format_tick(0.05), _format_tick(1e-5), _format_tick(2e6)
    ('0.05', '10⁻⁵', '2·10⁶')
    """
    digits, _, power = f"{value:g}".partition("e")
    if not power:
        return digits
    raised = "10" + str(int(power)).translate(RAISED)
    return raised if digits == "1" else f"{digits}·{raised}"


def titled(title: str) -> dict[str, Any]:
    """Return the layout entries for a plain title, wrapped to the width of a paper's column."""
    lines = textwrap.wrap(title, int(WIDTH / CHARACTER) - 10)
    layout: dict[str, Any] = {"title": {"text": text("\n".join(lines))}, "margin": {}}
    if num_extra_lines := len(lines) - 1:
        style = TEMPLATE["layout"]
        # Each further line takes 1.6 font sizes. The padding grows by half of that, since it places the title's middle.
        layout["title"]["pad"] = {"t": style["title"]["pad"]["t"] + 0.8 * FONT_SIZE * num_extra_lines}
        layout["margin"]["t"] = style["margin"]["t"] + 1.6 * FONT_SIZE * num_extra_lines
    return layout


def mark_timed(figure: Any, large: str) -> None:
    """Add to a figure's title that its runs trained a small model on the clock of a large one."""
    plain = html.unescape((figure.layout.title.text or "").replace("<br>", " "))
    figure.update_layout(titled(f"{plain} (the small model's loss, timed as {large})"))


def legend_height(names: Sequence[str], margins: float = 70) -> float:
    """Return the height in pixels that a legend needs beyond its first row, in a column with these margins."""
    lines = "<br>".join(names).split("<br>")  # a name may have several lines
    entry_width = 44 + CHARACTER * max(map(len, lines))  # the symbol and the gaps, and the longest line
    columns = max(1, int((WIDTH - margins) // entry_width))
    rows = math.ceil(len(names) / columns) if columns > 1 else len(lines)
    return min(LEGEND, 1.6 * FONT_SIZE * max(0, rows - 1))


def wrap_name(name: str) -> str:
    """Break a name into lines that fit the legend of a paper's column, after commas where possible."""
    lines = [""]
    for part in re.split(r"(?<=,)", name):  # each part keeps its comma
        if lines[-1] and len(lines[-1]) + len(part) > LEGEND_LINE:
            lines.append("")
        lines[-1] += part
        while len(lines[-1]) > LEGEND_LINE:  # a single part is too long, so it is cut
            too_long = lines.pop()
            lines += [too_long[:LEGEND_LINE], too_long[LEGEND_LINE:]]
    return "\n".join(lines)


def unit(values: Sequence[float], units: Mapping[str, float] = TIMES) -> tuple[str, float]:
    """Return the unit in which the largest value is at least 1, and its size.

    >>> unit([0.002, 0.7]), unit([3e6], BYTES)
    (('ms', 0.001), ('MB', 1000000.0))
    """
    return choose_unit(max(values, default=1), units)


def seconds(value: float) -> str:
    """Format a duration in a suitable unit.

    >>> seconds(5e-5), seconds(0.02), seconds(1.5)
    ('50 µs', '20 ms', '1.5 s')
    """
    name, size = choose_unit(value, TIMES, digits=6)
    return f"{value / size:g} {name}"


def bits_per_s(bytes_per_s: float) -> str:
    """Format a bandwidth in a suitable unit of bits per second.

    >>> bits_per_s(1.25e6), bits_per_s(1.25e9)
    ('10 Mb/s', '10 Gb/s')
    """
    bits = 8 * bytes_per_s
    name, size = choose_unit(bits, {"Gb/s": 1e9, "Mb/s": 1e6, "kb/s": 1e3}, digits=6)
    return f"{bits / size:g} {name}"
