"""python -m experiments.pipeline_depth: pipelines with more stages, more micro-batches, and other schedules."""

import sys
from collections.abc import Sequence
from itertools import product
from pathlib import Path

import plotly.graph_objects as go

from experiments.sweeping import Case, Experiment, Figures, Row, mean, short
from harness.compare.plots.bars import bars
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.panels import side_by_side
from harness.compare.plots.style import BLUE, GREEN, GREY, RED, PlotAxis

WORKERS = (1, 2, 4, 8)
BATCH, WIDTH = 1024, 256
LATENCY_S = 5e-5  # of a link
BYTES_PER_S = 0.941 * 3.125e9  # the payload rate of a 25 Gb/s port
MICRO_BATCHES = (1, 2, 4, 8, 16, 32, 64)
COMMON = (
    "hardware/compute=cascade_lake_core",  # charges operators one by one, since hardware/compute=fixed ignores stages
    f"problem.hidden_sizes={[WIDTH] * 17}",  # 16 equal matmuls, between a small first one and a small last one
    f"algorithm.batch_size={BATCH}",
    "algorithm.learning_rate=0.01",
    "hardware.network.bandwidth_bytes_per_s=3.125e9",
    "budget.observations=1",
)
FEW = "budget.epochs=1.4"  # two batches
MANY = "budget.epochs=28"  # forty batches, for which PipeDream fills and drains the pipeline once
DEEPEST = 8  # the workers on which the schedules are compared
BUSY = 16  # the micro-batches with which they are compared
ORDERS = {  # the schedules that are compared, with their settings
    "model parallel": ("algorithm=model_parallel", FEW),
    "GPipe": ("algorithm/pipeline_schedule=gpipe", FEW),
    "1F1B": ("algorithm/pipeline_schedule=one_f_one_b", FEW),
    "interleaved": ("algorithm/pipeline_schedule=interleaved", FEW),
    "ZB-H1": ("algorithm/pipeline_schedule=zero_bubble", FEW),
    "ZB-V": ("algorithm/pipeline_schedule=zero_bubble_v", FEW),
    "PipeDream": ("algorithm=pipedream", MANY),
}
_GPIPE = ("algorithm=pipeline", "algorithm/pipeline_schedule=gpipe")
CASES = [
    Case(
        {"workers": workers, "micro_batches": micro_batches},
        (*_GPIPE, f"algorithm.micro_batches={micro_batches}", f"hardware.num_workers={workers}", FEW, *COMMON),
    )
    for workers, micro_batches in product(WORKERS, MICRO_BATCHES)
]


def _make_order_case(order: str) -> Case:
    """Return the run of one of `ORDERS`. Those that name no algorithm are schedules of `algorithm=pipeline`."""
    settings: tuple[str, ...] = ORDERS[order]
    if not settings[0].startswith("algorithm="):
        settings = ("algorithm=pipeline", f"algorithm.micro_batches={BUSY}", *settings)
    return Case({"order": order}, (*settings, f"hardware.num_workers={DEEPEST}", *COMMON))


CASES += [_make_order_case(order) for order in ORDERS]


def speedup(rows: Sequence[Row], workers: int, micro_batches: int) -> float:
    """Return the speedup in throughput over one worker that processes a batch in one piece."""
    pace = mean(rows, "perf/samples_per_s", workers=workers, micro_batches=micro_batches)
    return pace / mean(rows, "perf/samples_per_s", workers=1, micro_batches=1)


def predicted(rows: Sequence[Row], workers: int, micro_batches: int) -> float:
    """Return the speedup in closed form. With m micro-batches and p workers, a batch takes m + p - 1 turns.

    In a turn, a worker does 1/p of a micro-batch's forward and backward pass, and sends its activations and their
    gradient. A message takes two latencies, since its sender waits for a notice that the receiver is ready.
    """
    alone_s = BATCH / mean(rows, "perf/samples_per_s", workers=1, micro_batches=1)  # one worker's batch, in one piece
    pieces_s = BATCH / mean(rows, "perf/samples_per_s", workers=1, micro_batches=micro_batches)  # and in micro-batches
    message_bytes = BATCH / micro_batches * 4 * WIDTH  # a micro-batch's activations in float32
    message_s = (2 * LATENCY_S + message_bytes / BYTES_PER_S) if workers > 1 else 0
    turn_s = pieces_s / micro_batches / workers + 2 * message_s
    return alone_s / ((micro_batches + workers - 1) * turn_s)


def figures(rows: Sequence[Row]) -> Figures:
    """Return speedups by workers and micro-batches; by schedule also the time without computing, and the bubble."""
    quoted: Figures = {}
    for workers in WORKERS:
        curve = {str(m): speedup(rows, workers, m) for m in MICRO_BATCHES}
        quoted[f"{workers} workers"] = curve
        if workers > 1:
            errors = [abs(predicted(rows, workers, m) / speedup(rows, workers, m) - 1) for m in MICRO_BATCHES]
            curve["closed_form_error"] = max(errors)
    alone = mean(rows, "perf/samples_per_s", workers=1, micro_batches=1)
    for order in ORDERS:
        quoted[order] = {
            "speedup": mean(rows, "perf/samples_per_s", order=order) / alone,
            "not_computing": 1 - mean(rows, "perf/compute_frac", order=order),
            "bubble": mean(rows, "pipeline/bubble_frac", order=order),
        }
    return short(quoted)


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a picture of speedups beside the closed form, and of each schedule's idle time and bubble."""
    drawn = []
    for workers, colour in zip(WORKERS, (GREY, BLUE, GREEN, RED), strict=True):
        closed = [predicted(rows, workers, count) for count in MICRO_BATCHES]
        measured = [speedup(rows, workers, count) for count in MICRO_BATCHES]
        drawn.append(Line(MICRO_BATCHES, closed, colour=colour, width=1))
        name = f"{workers} worker{'s' if workers > 1 else ''}"
        drawn.append(Line(MICRO_BATCHES, measured, name, colour, stroke="", marks="filled"))
    quoted = figures(rows)
    waits = {order: [quoted[order]["not_computing"]] for order in ORDERS}
    gains = {order: f"{quoted[order]['speedup']:.2g}x" for order in ORDERS}
    bubbles = {order: quoted[order]["bubble"] for order in ORDERS}
    count = PlotAxis("micro-batches of a batch of 1,024", log=True, ticks=MICRO_BATCHES)
    idle = PlotAxis("share of time in which a worker does not compute", limits=(0, 1))
    title = f"{DEEPEST} workers, {BUSY} micro-batches; red: the bubble"
    return side_by_side(
        lines(drawn, count, PlotAxis("speedup in throughput"), "GPipe: dots simulated, lines in closed form"),
        bars(waits, idle, title, (BLUE,), gains, bubbles),
    )


EXPERIMENT = Experiment(Path(__file__).parent, CASES, figures, draw)

if __name__ == "__main__":
    sys.exit(EXPERIMENT.main(sys.argv[1:]))
