"""The caption of a figure. The function that draws a figure adds a sentence for each thing that it has drawn."""

from collections.abc import Iterable, Sequence

import plotly.graph_objects as go

from harness.compare.grouping.cells import Cell
from harness.compare.plots.lines import Line
from harness.compare.ranking.best_baseline import FROM_RECIPE, TUNED

SPEEDUP = "The speedup is the baseline's time to {goal} divided by the run's."
THROUGHPUT = "The speedup in throughput is the run's samples a second divided by the baseline's."
EFFICIENCY = "The statistical efficiency is the baseline's number of samples to {goal} divided by the run's."
AT_ONE = "The black line at 1 is the baseline."
WORKERS = "Where there is room, a number in colour gives the workers of a point."
SHAPES = "The marks only tell the curves apart."


def add_caption(figure: go.Figure, sentences: Iterable[str]) -> go.Figure:
    """Return a figure with a record of the sentences that describe it. Empty sentences are dropped."""
    figure.layout.meta = (figure.layout.meta or {}) | {"caption": " ".join(filter(None, sentences))}
    return figure


def get_caption(figure: go.Figure) -> str:
    """Return the sentences that describe what a figure shows; "" if it has none."""
    return (figure.layout.meta or {}).get("caption", "")


def describe_means(noun: str, cells: Sequence[Cell]) -> str:
    """Return whether each "bar", "point" or "curve" of a figure is one run or a mean."""
    are_single = [len(cell.runs) == 1 for cell in cells]
    if all(are_single):
        return f"Each {noun} is a single run."
    if any(are_single):
        return f"Each {noun} is a mean over {_name_sample(cells)}s, or a single run where there is only one."
    return f"Each {noun} is a mean over {_name_sample(cells)}s."


def describe_range(subject: str, cells: Sequence[Cell]) -> str:
    """Return the sentence that says what "Error bars" or "Bands" span."""
    return f"{subject} reach from the lowest to the highest {_name_sample(cells)}."


def describe_spread(drawn: Sequence[Line], cells: Sequence[Cell]) -> str:
    """Return what the error bars and the bands of some lines span; "" if the lines have neither."""
    has_bars = any(line.has_error_bars for line in drawn)
    has_bands = any(line.has_band for line in drawn)
    if has_bars and has_bands:
        return describe_range("Error bars and bands", cells)
    if has_bars:
        return describe_range("Error bars", cells)
    if has_bands:
        return describe_range("Bands", cells)
    return ""


def describe_clocks(drawn: Sequence[Line]) -> str:
    """Return how simulated runs differ from real ones in a figure of lines; "" if none is drawn differently."""
    has_dashes = any(line.stroke == "dash" and len(line.x) > 1 for line in drawn)
    has_hollow_marks = any(line.marks == "hollow" and len(line.x) > 0 for line in drawn)
    if has_dashes and has_hollow_marks:
        return "Dashed lines and hollow marks are simulated."
    if has_dashes:
        return "Dashed lines are simulated."
    if has_hollow_marks:
        return "Hollow marks are simulated."
    return ""


def describe_tuning(cells: Sequence[Cell]) -> str:
    """Return a sentence if the baseline of some cells is untuned; "" if it is tuned, or if that is not known."""
    is_tuned = set()
    for cell in cells:
        is_tuned.update(cell.values(FROM_RECIPE) or cell.values(TUNED))
    if is_tuned == {False}:
        return "The baseline is untuned."
    if False in is_tuned:
        return "The baseline of some runs is untuned."
    return ""


def _name_sample(cells: Sequence[Cell]) -> str:
    """Return "seed" if the runs of each cell differ in their seeds, and "run" if some repeat a seed."""
    for cell in cells:
        if len({run.repetition for run in cell.runs}) < len(cell.runs):
            return "run"
    return "seed"
