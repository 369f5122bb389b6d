"""Tensor cores: the lower the precision, the faster an accelerator computes matmuls.

A step of a language model with 8 billion parameters is predicted for an accelerator whose matmuls have the rate
of each number format. Only the speed changes: no value is rounded, and other operators take as long as before.
"""

from collections.abc import Sequence

import plotly.graph_objects as go

from experiments.lectures.lecture import Lecture, Row, by, format_factor, format_time, name_clock
from harness.compare.plots.bars import bars
from harness.compare.plots.style import BLUE, PlotAxis

FORMAT = "hardware.compute.matmul_precision"


def steps_s(rows: Sequence[Row]) -> dict[str, float]:
    """Return the seconds of a step by the format of matmuls."""
    return {name or "own dtype": 1 / rate for name, rate in by(rows, FORMAT, "perf/updates_per_s").items()}


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a bar for the time of a step with matmuls of each format."""
    heights = {name: [step_s] for name, step_s in steps_s(rows).items()}
    return bars(
        heights, PlotAxis(f"{name_clock(rows)} seconds"), "Time of a step, by the format of its matmuls", (BLUE,)
    )


def lesson(rows: Sequence[Row]) -> str:
    """Return how much faster the fastest format is than the slowest."""
    times_s = steps_s(rows)
    if len(times_s) < 2:
        return f"Compare several values of {FORMAT}."
    fast = min(times_s, key=times_s.__getitem__)
    slow = max(times_s, key=times_s.__getitem__)
    if times_s[slow] < 1.01 * times_s[fast]:
        return "A step takes as long with matmuls in any of these formats: they are too small to matter."
    sentences = [f"With matmuls in {slow}, a step takes {format_time(times_s[slow], rows)}."]
    for name in sorted(times_s, key=times_s.__getitem__, reverse=True)[1:]:
        speedup = format_factor(times_s[slow] / times_s[name])
        sentences.append(f"In {name}, it takes {format_time(times_s[name], rows)}, and is {speedup} as fast.")
    return "\n".join(sentences)


LECTURE = Lecture(
    machine=("hardware=sim_dgx", "hardware/compute=h100", "hardware.num_workers=8"),
    sweep=(
        f"{FORMAT}=float32,tf32,bfloat16,float8",
        "algorithm=fsdp",
        "algorithm.checkpointing=true",
        "problem=transformer_8b",
    ),
    draw=draw,
    lesson=lesson,
)
