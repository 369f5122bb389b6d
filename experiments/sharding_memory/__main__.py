"""python -m experiments.sharding_memory: measures what a worker keeps as more of them divide a model among them."""

import sys
from collections.abc import Sequence
from pathlib import Path

import plotly.graph_objects as go

from experiments.sweeping import Case, Experiment, Figures, Row, mean, short
from harness.compare.plots.bars import stacked
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.panels import side_by_side
from harness.compare.plots.style import BLUE, GREEN, ORANGE, RED, SKY, PlotAxis

WORKERS = (1, 2, 4, 8, 16)
SHAPE = {"layers": 4, "width": 128, "hidden": 384, "heads": 4, "key_value_heads": 4, "context": 64, "vocabulary": 512}
BLOCK = 4 * 128 * 128 + 3 * 128 * 384 + 2 * 128  # the parameters of one layer: attention, gated MLP and two norms
PARAMETERS = 2 * 512 * 128 + 4 * BLOCK + 128  # the embedding and the output matrix, the layers, and the last norm
METHODS = {
    "replicated": ("algorithm=fsdp", "algorithm.shard_size=1"),
    "ZeRO-1": ("algorithm=zero1_plain",),
    "FSDP": ("algorithm=fsdp",),
    "FSDP, checkpointing": ("algorithm=fsdp", "algorithm.checkpointing=true"),
}
PARTS = ("parameter", "gradient", "optimizer", "activation")
SETTINGS = (
    *("problem=transformer_8b", "problem.fake=false", "problem.dtype=float32", "problem.samples=32"),
    *(f"problem.{name}={size}" for name, size in SHAPE.items()),
    *("algorithm/optimizer=adamw", "algorithm.batch_size=2", "budget.epochs=1", "budget.observations=1"),
)
CASES = [
    Case({"method": method, "workers": workers}, (*SETTINGS, *overrides, f"hardware.num_workers={workers}"))
    for method, overrides in METHODS.items()
    for workers in WORKERS
]


def kept_bytes(rows: Sequence[Row], method: str, workers: int, part: str) -> float:
    """Return the measured bytes of one of the `PARTS` of memory, for the worker that keeps most."""
    return mean(rows, f"mem/{part}_bytes_max", method=method, workers=workers)


def states_bytes(rows: Sequence[Row], method: str, workers: int) -> float:
    """Return the bytes of parameters, gradients and the optimiser's state."""
    return sum(kept_bytes(rows, method, workers, part) for part in PARTS[:3])


def predicted_bytes(method: str, workers: float) -> float:
    """Return the bytes of parameters, gradients and the optimiser's state in closed form.

    With float32 and Adam, a parameter takes 4 + 4 + 8 bytes. Each of N workers keeps 1/N of the bytes that are sharded.
    """
    sharded = {"replicated": 0, "ZeRO-1": 8}.get(method, 16)  # ZeRO-1 shards Adam's 8 bytes, and FSDP all 16
    return PARAMETERS * (16 - sharded + sharded / workers)


def figures(rows: Sequence[Row]) -> Figures:
    """Return the bytes for a parameter, the memory of activations, and the closed form's largest error."""
    report: Figures = {"parameters": PARAMETERS}
    errors = []
    for method in METHODS:
        states = {workers: states_bytes(rows, method, workers) for workers in WORKERS}
        report[method] = {str(workers): states[workers] / PARAMETERS for workers in WORKERS}
        report[method]["activation_bytes"] = kept_bytes(rows, method, WORKERS[-1], "activation")
        errors += [abs(states[workers] / predicted_bytes(method, workers) - 1) for workers in WORKERS]
    return short(report | {"closed_form_error": max(errors)})


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a picture of measured points on the closed form, and of all that each of 16 workers keeps."""
    fine_workers = [2 ** (step / 8) for step in range(4 * 8 + 1)]  # from 1 to 16, for a smooth curve
    curves = []
    for method, colour in zip(list(METHODS)[:3], (RED, BLUE, GREEN), strict=True):
        predicted = [predicted_bytes(method, workers) / PARAMETERS for workers in fine_workers]
        measured = [states_bytes(rows, method, workers) / PARAMETERS for workers in WORKERS]
        curves += [Line(fine_workers, predicted, colour=colour, width=1)]
        curves += [Line(WORKERS, measured, method, colour, stroke="", marks="filled")]
    workers = PlotAxis("workers that share a model out", log=True, ticks=WORKERS)
    size = PlotAxis("bytes of a worker for a parameter", log=True, ticks=(1, 2, 4, 8, 16))
    kept_mib = {}
    for method in METHODS:
        kept_mib[method] = {part: kept_bytes(rows, method, WORKERS[-1], part) / 2**20 for part in PARTS}
    return side_by_side(
        lines(curves, workers, size, "Parameters, gradients and Adam's state"),
        stacked(kept_mib, PlotAxis("MiB of a worker"), "Of 16 workers, with activations", (BLUE, SKY, GREEN, ORANGE)),
    )


EXPERIMENT = Experiment(Path(__file__).parent, CASES, figures, draw)

if __name__ == "__main__":
    sys.exit(EXPERIMENT.main(sys.argv[1:]))
