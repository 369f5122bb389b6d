"""Vector instructions: one core multiplies two to sixteen numbers at a time.

The same training runs with the vector instructions of every x86-64 processor (128 bits), with AVX2 (256 bits) and,
where the processor has it, with AVX-512. Operators that wait for memory gain less than matmuls. If the
processor offers no choice, the core is simulated, with the peak of each width.
A bar is the mean of three runs, and a dot is one run.
"""

from collections.abc import Sequence
from statistics import fmean

import plotly.graph_objects as go

from experiments.lectures.lecture import Lecture, Row, format_factor, format_throughput, name_clock
from hardware.real.cores.simd import supported
from harness.compare.plots.bars import bars
from harness.compare.plots.style import BLUE, PlotAxis

LEVEL = "hardware.simd"
PEAK = "hardware.compute.flops_per_s.float32"
WIDTHS = {"default": "128 bits", "avx2": "256 bits (AVX2)", "avx512": "512 bits (AVX-512)", None: "any width"}
PEAKS = {2.24e10: "128 bits", 4.48e10: "256 bits", 8.96e10: "512 bits"}  # flop/s: 2.8 GHz x 4, 8, 16 lanes x 2 flops
REAL = ("hardware=cpu", f"{LEVEL}={','.join(supported())}")
SIMULATED = ("hardware=sim_cpu", "hardware/compute=laptop_core", f"{PEAK}={','.join(map(str, PEAKS))}")
_HARDWARE = REAL if len(supported()) > 1 else SIMULATED


def paces(rows: Sequence[Row]) -> dict[str, list[float]]:
    """Return the throughputs by the width of vectors. The width of a simulated core follows from its peak flop/s."""
    throughputs: dict[str, list[float]] = {}
    for row in rows:
        peak = row.get(PEAK)
        width = WIDTHS[row.get(LEVEL)] if peak is None else PEAKS.get(peak, f"{peak:.3g} flop/s")
        throughputs.setdefault(width, []).append(row["perf/samples_per_s"])
    return throughputs


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a bar for the throughput with each width of vectors."""
    title = "Throughput, by the width of vectors"
    return bars(paces(rows), PlotAxis(f"samples a {name_clock(rows)} second"), title, (BLUE,))


def lesson(rows: Sequence[Row]) -> str:
    """Return the speedup of each width over the first, which is the narrowest."""
    pace = {width: fmean(rates) for width, rates in paces(rows).items()}
    narrow = next(iter(pace))
    if len(pace) < 2:
        return f"Compare several values of {LEVEL}, or of {PEAK} on simulated cores."
    sentences = [f"With vectors of {narrow}, training processes {format_throughput(pace[narrow], rows)}."]
    for width in list(pace)[1:]:
        sentences.append(f"With vectors of {width}, it is {format_factor(pace[width] / pace[narrow])} as fast.")
    return "\n".join(sentences)


LECTURE = Lecture(
    machine=(*_HARDWARE, "hardware.num_workers=1"),
    sweep=(
        "algorithm=sgd",
        "algorithm.batch_size=256",
        "problem=digits_mlp",
        "problem.hidden_sizes=[1024,1024]",
        "budget.epochs=10",
        "budget.observations=1",
        "target.loss=null",
        "seed=0,1,2",
    ),
    draw=draw,
    lesson=lesson,
)
