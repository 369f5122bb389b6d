"""Sharding: workers that divide a model among them keep less of it, and send more.

DDP copies everything to every worker, ZeRO-1 divides the optimiser's state, and FSDP also parameters and gradients
(Rajbhandari et al., SC 2020). A step of Llama 3 8B with AdamW is predicted for eight H200s. DDP does not fit into an
H100, since it needs more memory at its peak than it keeps. If you set anything but the algorithm or the number of
workers, the model might not fit either, so the lecture trains a copy that is shrunk to four narrow layers.

The payload is what the workers pass to collectives, so it counts a shard once, however many workers receive it. The
paper counts the bytes on the wire instead, of which FSDP sends 1.5 times as many as DDP.
"""

import re
from collections.abc import Sequence

import plotly.graph_objects as go

from experiments.lectures.lecture import WORKERS, Lecture, Row, by, format_factor, format_time, name_clock
from harness.compare.plots.bars import bars, stacked
from harness.compare.plots.panels import side_by_side
from harness.compare.plots.style import BLUE, BYTES, GREEN, GREY, ORANGE, SKY, PlotAxis, unit
from harness.terminal.numbers import format_quantity, written

PARTS = {"parameter": "parameters", "gradient": "gradients", "optimizer": "optimiser", "activation": "activations"}
SENT = "comm/bytes_per_update"
UPDATES = "perf/updates_per_s"
MIB = 2**20
LAYERS = 32  # of Llama 3 8B
SHRUNK = (  # the settings of a small model that really trains
    "problem.fake=false",
    "problem.dtype=float32",
    "problem.layers=4",
    "problem.width=128",
    "problem.hidden=384",
    "problem.heads=4",
    "problem.key_value_heads=4",
    "problem.context=64",
    "problem.vocabulary=512",
    "problem.samples=32",
    "algorithm.batch_size=2",
    "budget.epochs=1",
    "budget.observations=1",
    "target.loss=null",
)


def kept(rows: Sequence[Row]) -> dict[str, dict[str, float]]:
    """Return the MiB that a worker keeps in memory, by algorithm and part, for the algorithms that report all parts."""
    by_part = {name: by(rows, "algorithm", f"mem/{part}_bytes_max") for part, name in PARTS.items()}
    mebibytes = {}
    for algorithm in by(rows, "algorithm", "run/num_workers"):  # each algorithm; the means are not used
        if all(algorithm in sizes for sizes in by_part.values()):
            mebibytes[algorithm] = {name: sizes[algorithm] / MIB for name, sizes in by_part.items()}
    return mebibytes


def _measure_steps_s(rows: Sequence[Row]) -> dict[str, float]:
    """Return the seconds of a step by algorithm. A prediction leaves out its first steps, as the ranking does."""
    steps_s = {algorithm: 1 / rate for algorithm, rate in by(rows, "algorithm", UPDATES).items()}
    return steps_s | by(rows, "algorithm", "predicted/step_s")


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return what a worker keeps in memory, what all workers send for a step, and the time of a step."""
    mebibytes = kept(rows)
    name, size = unit([sum(parts.values()) * MIB for parts in mebibytes.values()], BYTES)  # a unit, and its bytes
    memory = {}
    totals = {}
    for algorithm, parts in mebibytes.items():
        memory[algorithm] = {part: amount * MIB / size for part, amount in parts.items()}
        totals[algorithm] = written(sum(memory[algorithm].values()))
    title = f"Memory of each of {rows[0][WORKERS]} workers"
    sent = by(rows, "algorithm", SENT)
    sent_name, sent_size = unit(list(sent.values()), BYTES)
    sent_bars = {algorithm: [amount / sent_size] for algorithm, amount in sent.items()}
    steps_ms = {algorithm: [1e3 * step_s] for algorithm, step_s in _measure_steps_s(rows).items()}
    return side_by_side(
        stacked(memory, PlotAxis(name), title, (BLUE, SKY, GREEN, ORANGE), totals),
        bars(sent_bars, PlotAxis(sent_name), "Payload of all workers in a step", (GREY,)),
        bars(steps_ms, PlotAxis(f"{name_clock(rows)} ms"), "Time of a step", (GREY,)),
    )


def lesson(rows: Sequence[Row]) -> str:
    """Return the memory, the bytes sent and the time of each algorithm, and compare the least memory with the most."""
    memory = {algorithm: sum(parts.values()) * MIB for algorithm, parts in kept(rows).items()}
    if len(memory) < 2:
        return "Compare several values of algorithm among ddp, zero1, fsdp and others that shard a model."
    sent = by(rows, "algorithm", SENT)
    steps_s = _measure_steps_s(rows)
    sentences = []
    if rows[0].get("problem.layers", LAYERS) < LAYERS:
        size = f"{rows[0]['problem.layers']} layers of width {rows[0]['problem.width']}"
        sentences.append(f"For these settings, the model is shrunk to {size}.")
    for algorithm, amount in memory.items():
        sentences.append(
            f"With {algorithm}, a worker keeps {format_quantity(amount, BYTES)}. A step has a payload of "
            f"{format_quantity(sent.get(algorithm, 0), BYTES)}, and takes "
            f"{format_time(steps_s[algorithm], rows)}."
        )
    least = min(memory, key=memory.__getitem__)
    most = max(memory, key=memory.__getitem__)
    if least != most and sent.get(most) and sent.get(least):
        sentences.append(
            f"So {least} keeps {memory[least] / memory[most]:.0%} of the memory of {most}, and sends "
            f"{format_factor(sent[least] / sent[most])} as much payload."
        )
    return "\n".join(sentences)


class _ShrinkingLecture(Lecture):
    def arguments(self, settings: Sequence[str]) -> list[str]:
        """Return the command line, with the shrunk model if the user's settings may be too much for the large one."""
        if all(re.match(r"(algorithm|hardware\.num_workers)=", setting) for setting in settings):
            return super().arguments(settings)
        return super().arguments([*SHRUNK, *settings])


LECTURE = _ShrinkingLecture(
    machine=("hardware=sim_dgx", "hardware/compute=h200", "hardware.num_workers=8"),
    sweep=(
        "algorithm=ddp,zero1,fsdp",
        "algorithm/optimizer=adamw",
        "problem=transformer_8b",
        "problem.context=2048",
    ),
    on_real_hardware=("hardware.num_workers=2",),
    draw=draw,
    lesson=lesson,
)
