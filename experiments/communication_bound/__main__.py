"""python -m experiments.communication_bound: more workers share a batch, until messages take longer than computing."""

import sys
from collections.abc import Sequence
from itertools import product
from pathlib import Path

import plotly.graph_objects as go

from experiments.sweeping import TO_TARGET, Case, Experiment, Figures, Row, mean, short
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.style import BLUE, GREEN, GREY, RED, PlotAxis, seconds

GLOBAL_BATCH = 256
SAMPLE_S = 1e-4  # the computing time of a sample
PARAMETER_BYTES = 4 * 4810  # the size of digits_mlp
BYTES_PER_S = 0.941 * 1.25e9  # a port's payload rate
WORKERS = (1, 2, 4, 8, 16, 32, 64)
LATENCIES_S = (1e-5, 5e-5, 2e-4)
LENGTH = ("budget.epochs=14", *TO_TARGET, "algorithm.learning_rate=0.8")


def _make_case(latency_s: float, workers: int) -> Case:
    algorithm = ("algorithm=all_reduce", f"algorithm.batch_size={GLOBAL_BATCH // workers}")
    hardware = (f"hardware.num_workers={workers}", f"hardware.network.latency_s={latency_s}")
    return Case({"latency_s": latency_s, "workers": workers}, (*algorithm, *hardware, *LENGTH))


CASES = [_make_case(latency_s, workers) for latency_s, workers in product(LATENCIES_S, WORKERS)]


def speedup(rows: Sequence[Row], latency_s: float, workers: int) -> float:
    """Return the speedup in time to the target over one worker with the same batch, which takes the same steps."""
    alone, together = (mean(rows, "target/time_s", latency_s=latency_s, workers=count) for count in (1, workers))
    return alone / together


def predicted(latency_s: float, workers: float) -> float:
    """Return the speedup in closed form.

    Computing is divided by P, and a ring takes 2 (P - 1) messages of 1/P of the gradient.

    A message over gloo takes two latencies, as its sender waits for a notice that its receiver is ready.
    """
    batch_s = GLOBAL_BATCH * SAMPLE_S
    message_s = 2 * latency_s + PARAMETER_BYTES / workers / BYTES_PER_S
    return batch_s / (batch_s / workers + 2 * (workers - 1) * message_s)


def figures(rows: Sequence[Row]) -> Figures:
    """Return the speedups by latency and workers, where they peak, and the closed form's largest error."""
    quoted: Figures = {}
    for latency_s in LATENCIES_S:
        curve = {workers: speedup(rows, latency_s, workers) for workers in WORKERS}
        peak = max(WORKERS, key=lambda workers: curve[workers])
        error = max(abs(predicted(latency_s, workers) / curve[workers] - 1) for workers in WORKERS)
        quoted[f"{latency_s:g} s"] = {"peak": peak, **{str(workers): gain for workers, gain in curve.items()}}
        quoted[f"{latency_s:g} s"]["closed_form_error"] = error
    return short(quoted)


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a picture of simulated points on the curves of the closed form."""
    curves = [Line([1, 26], [1, 26], "ideal", GREY, "dot")]
    fine = [2 ** (step / 8) for step in range(6 * 8 + 1)]  # 1 to 64 workers, with 8 points for each doubling
    for latency_s, colour in zip(LATENCIES_S, (BLUE, GREEN, RED), strict=True):
        curves.append(Line(fine, [predicted(latency_s, workers) for workers in fine], colour=colour, width=1))
        measured = [speedup(rows, latency_s, workers) for workers in WORKERS]
        curves.append(Line(WORKERS, measured, f"latency {seconds(latency_s)}", colour, stroke="", marks="filled"))
    workers = PlotAxis("workers that share a batch of 256", log=True, ticks=WORKERS)
    gain = PlotAxis("speedup to the target", log=True, ticks=WORKERS[:6], limits=(0.7, 28), suffix="x")
    return lines(curves, workers, gain, "Dots simulated, lines in closed form")


EXPERIMENT = Experiment(Path(__file__).parent, CASES, figures, draw)

if __name__ == "__main__":
    sys.exit(EXPERIMENT.main(sys.argv[1:]))
