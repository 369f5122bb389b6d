"""Finds a place beside a point for a label, where it touches no line, no mark and no other label.

Plotly lays a figure out in the browser, so positions are estimated here, in pixels of a small plot. A larger plot only
has more room.
"""

import math
from collections.abc import Sequence
from itertools import pairwise

import numpy as np

from harness.compare.plots.style import PlotAxis

PLOT = 300, 220  # the width and the height in pixels of a small plot
BEYOND = 14  # a label may stand this many pixels above the plot, or to the right of it
PADDING = 0.06  # Plotly extends an axis without limits by about this fraction at each end
MARK = 4  # the radius of a mark in pixels
OFFSET = 5.5  # the distance in pixels that Plotly keeps between a point with a mark and its label
GAP = 1.5  # the least distance in pixels between a label and anything else
SIDES = {  # Plotly's positions of a label, the preferred one first, with their directions to the right and up
    "top center": (0, 1),
    "top right": (1, 1),
    "top left": (-1, 1),
    "middle right": (1, 0),
    "middle left": (-1, 0),
    "bottom center": (0, -1),
    "bottom right": (1, -1),
    "bottom left": (-1, -1),
}

Point = tuple[float, float]


class Canvas:
    """The pixels of a plot that are taken.

    Args:
        x_values, y_values: all values that the axes show.
    """

    def __init__(self, x: PlotAxis, y: PlotAxis, x_values: Sequence[float], y_values: Sequence[float]) -> None:
        self._axes = x, y
        self._ranges = _estimate_range(x, x_values), _estimate_range(y, y_values)
        self._is_taken = np.zeros((PLOT[0] + BEYOND, PLOT[1] + BEYOND), bool)

    def add_stroke(self, points: Sequence[Point]) -> None:
        """Take the pixels of the straight lines that join some points."""
        for begin, end in pairwise(map(self._locate, points)):
            length = math.dist(begin, end)
            if not math.isfinite(length):
                continue
            pixels = np.linspace(begin, end, 2 + int(min(length, 10 * PLOT[0]))).round().astype(int)
            inside = pixels[((pixels >= 0) & (pixels < self._is_taken.shape)).all(axis=1)]
            self._is_taken[inside[:, 0], inside[:, 1]] = True

    def add_mark(self, point: Point) -> None:
        """Take the pixels of a mark."""
        self._select_box(self._locate(point), np.array([MARK, MARK]))[:] = True

    def add_label(self, point: Point, label: str, font_size: float, side: str) -> None:
        """Take the pixels of a label on one of the `SIDES` of a point."""
        self._select_box(*self._measure_label(point, label, font_size, side))[:] = True

    def find_side(self, point: Point, label: str, font_size: float, is_optional: bool) -> str:
        """Return the emptiest of the `SIDES` of a point for a label; "" if none is free and the label is optional."""
        overlaps = {}
        for side in SIDES:
            centre, half = self._measure_label(point, label, font_size, side)
            box = self._select_box(centre, half)
            num_outside = np.prod(2 * np.ceil(half) + 1) - box.size
            overlaps[side] = box.sum() + num_outside
        emptiest = min(SIDES, key=overlaps.__getitem__)
        return "" if overlaps[emptiest] and is_optional else emptiest

    def _measure_label(self, point: Point, label: str, font_size: float, side: str) -> tuple[np.ndarray, np.ndarray]:
        """Return the centre of a label's box, and half of the box's width and height with the gap around it."""
        half = np.array([0.3 * len(label), 0.4]) * font_size
        distance = np.add(half, (OFFSET, OFFSET + 0.15 * font_size))
        return self._locate(point) + distance * SIDES[side], half + GAP

    def _locate(self, point: Point) -> np.ndarray:
        """Return a point's pixels from the lower left corner; NaN for a value that a logarithmic axis cannot show."""
        pixels = []
        for value, axis, (low, high), length in zip(point, self._axes, self._ranges, PLOT, strict=True):
            place = axis.place(value) if axis.can_show(value) else math.nan
            pixels.append(length * (place - low) / (high - low))
        return np.array(pixels)

    def _select_box(self, centre: np.ndarray, half: np.ndarray) -> np.ndarray:
        """Return a view of those pixels of a box that lie on the canvas."""
        if not np.isfinite(centre).all():
            return self._is_taken[:0, :0]
        left, bottom = np.maximum(centre.round() - np.ceil(half), 0).astype(int)
        right, top = np.maximum(centre.round() + np.ceil(half) + 1, 0).astype(int)
        return self._is_taken[left:right, bottom:top]


def _estimate_range(axis: PlotAxis, values: Sequence[float]) -> tuple[float, float]:
    """Return the positions of the two ends of an axis, as `PlotAxis.place` gives them."""
    places = [axis.place(value) for value in filter(math.isfinite, values) if axis.can_show(value)]
    given_low, given_high = axis.limits
    low = min(places, default=0) if given_low is None else axis.place(given_low)
    high = max(places, default=1) if given_high is None else axis.place(given_high)
    room = PADDING * (high - low) or 1
    if given_low is None:
        low -= room
    if given_high is None:
        high += room
    return (high, low) if axis.reverse else (low, high)
