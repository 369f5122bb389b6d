"""The words around a figure: a caption of one sentence, which says what it shows, and remarks for its legend."""

from collections.abc import Sequence

import plotly.graph_objects as go

from harness.compare.grouping.cells import Cell
from harness.compare.plots.lines import Line
from harness.compare.ranking.best_baseline import FROM_RECIPE, TUNED
from harness.terminal.speedup import has_suited_rate

SPEEDUP = "the baseline's time to {goal} divided by the run's"
THROUGHPUT = "the run's samples a second divided by the baseline's"
EFFICIENCY = "the baseline's number of samples to {goal} divided by the run's"
WORKERS = "numbers: workers"
DISTURBED = "! disturbed"


def add_caption(figure: go.Figure, sentence: str) -> go.Figure:
    """Return a figure with a record of the sentence that says what it shows."""
    figure.layout.meta = (figure.layout.meta or {}) | {"caption": sentence}
    return figure


def get_caption(figure: go.Figure) -> str:
    """Return the sentence that says what a figure shows; "" if it has none."""
    return (figure.layout.meta or {}).get("caption", "")


def add_doubts(figure: go.Figure, sentences: Sequence[str]) -> None:
    """Record the caveats of a figure's numbers, for readers who get the figure without the notes of its table."""
    figure.layout.meta = (figure.layout.meta or {}) | {"doubts": list(sentences)}


def get_doubts(figure: go.Figure) -> Sequence[str]:
    """Return the caveats of a figure's numbers."""
    return (figure.layout.meta or {}).get("doubts", ())


def write_caption(noun: str, meaning: str, cells: Sequence[Cell]) -> str:
    """Return the sentence that says what each "bar", "point" or "curve" shows, and whether it is one run or a mean."""
    are_single = [len(cell.runs) == 1 for cell in cells]
    if all(are_single):
        return f"Each {noun} shows {meaning}, for a single run."
    exception = " where there are several" if any(are_single) else ""
    return f"Each {noun} shows {meaning}, as a mean over {name_samples(cells)}{exception}."


def explain_spread(drawn: Sequence[Line], cells: Sequence[Cell]) -> list[str]:
    """Return the remarks of a legend on what the error bars and the bands of some lines span."""
    remarks = []
    if any(line.has_error_bars for line in drawn):
        remarks.append(f"error bars: range of {name_samples(cells)}")
    if any(line.has_band for line in drawn):
        remarks.append(f"bands: range of {name_samples(cells)}")
    return remarks


def name_baseline(cells: Sequence[Cell]) -> str:
    """Return the name of the baseline of some cells, which says so if it is known to be untuned."""
    is_tuned: set[object] = set()
    for cell in cells:
        if all(has_suited_rate(run.summary) for run in cell.runs):
            is_tuned.add(True)
        else:
            is_tuned.update(cell.values(FROM_RECIPE) or cell.values(TUNED))
    if is_tuned == {False}:
        return "untuned baseline"
    return "partly untuned baseline" if False in is_tuned else "baseline"


def name_samples(cells: Sequence[Cell]) -> str:
    """Return "seeds" if the runs of each cell differ in their seeds, and "runs" if some repeat a seed."""
    for cell in cells:
        if len({run.repetition for run in cell.runs}) < len(cell.runs):
            return "runs"
    return "seeds"
