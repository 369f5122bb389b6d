"""python -m experiments.best_mesh: predicts how 512 H100s train a model of 70B parameters on different meshes."""

import sys
from collections.abc import Sequence
from itertools import product
from pathlib import Path

import plotly.graph_objects as go

from experiments.sweeping import Case, Experiment, Figures, Row, short, where
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.style import BLUE, GREEN, ORANGE, RED, PlotAxis

DEVICES = 512
GLOBAL_BATCH = 512  # samples of 8,192 tokens: 4M tokens a step, as in Llama 3's first phase
TENSOR, PIPELINE = (1, 2, 4, 8), (1, 2, 4)  # the sizes of these two axes of the mesh that are tried
COMMON = (
    "algorithm=parallel_3d",
    "algorithm.sequence_parallel=true",
    "algorithm.shard_data=true",
    "algorithm/optimizer=adamw",
    "hardware=sim_dgx",
    "hardware/compute=h100",
    # The prediction simulates one rank for all that act alike. Ranks in a ring do, and ranks in a tree do not.
    "hardware.protocol.algorithms={all_reduce: pipelined_ring}",
    "hardware.network.inside_bandwidth_bytes_per_s=4.5e11",  # from the data sheet
    "hardware.protocol.inside_bytes_per_s=null",  # wire protocols are chosen by size alone
    "hardware.protocol.device_share=0",  # communication does not slow down the computation that runs beside it
    "hardware.protocol.network_ramp_s=0",  # links between hosts run at their rate at once
    f"hardware.num_workers={DEVICES}",
    "problem=transformer_70b",
    f"problem.samples={GLOBAL_BATCH}",
    "budget.epochs=2",  # two steps, of which the first is left out
    "budget.observations=1",
)


def case(tensor: int, pipeline: int, checkpointing: bool) -> Case:
    """Return the case of a mesh whose micro-batches are single samples.

    So there are as many micro-batches as one data-parallel replica has samples in a step.
    """
    samples = GLOBAL_BATCH // (DEVICES // (tensor * pipeline))
    layout = (
        f"algorithm.mesh={{data: null, tensor: {tensor}, pipeline: {pipeline}}}",
        f"algorithm.batch_size={samples}",
        f"algorithm.micro_batches={samples}",
        f"algorithm.checkpointing={str(checkpointing).lower()}",
    )
    return Case({"tensor": tensor, "pipeline": pipeline, "checkpointing": checkpointing}, (*COMMON, *layout))


CASES = [case(tensor, pipeline, checkpointing=True) for tensor, pipeline in product(TENSOR, PIPELINE)]
# Without checkpointing, only the meshes with the most tensor parallelism can fit into memory.
CASES += [case(TENSOR[-1], pipeline, checkpointing=False) for pipeline in PIPELINE]


def best(rows: Sequence[Row], **labels: object) -> Row | None:
    """Return the row of the fastest mesh that fits into memory; None if none does."""
    fit = [row for row in where(rows, **labels) if row["run/status"] == "finished"]
    return max(fit, key=lambda row: row["predicted/mfu"], default=None)


def figures(rows: Sequence[Row]) -> Figures:
    """Return the model FLOPs utilisation (MFU) of every mesh that fits, the memory of all, and the best mesh."""
    quoted: Figures = {}
    for tensor in TENSOR:
        for pipeline in PIPELINE:
            mesh = {"tensor": tensor, "pipeline": pipeline}
            fastest = best(rows, **mesh)
            least_bytes = min(row["predicted/peak_memory_bytes_max"] for row in where(rows, **mesh))
            name = f"data {DEVICES // (tensor * pipeline)}, tensor {tensor}, pipeline {pipeline}"
            if fastest is None:
                quoted[name] = f"does not fit: {least_bytes / 1e9:.0f} GB"
            else:
                quoted[name] = {
                    "mfu": fastest["predicted/mfu"],
                    "GB": fastest["predicted/peak_memory_bytes_max"] / 1e9,
                    "recomputed": fastest["checkpointing"],
                }
    overall = best(rows)
    assert overall is not None
    quoted["best"] = {key: overall[key] for key in ("tensor", "pipeline", "checkpointing", "predicted/mfu")}
    return short(quoted)


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a picture of the MFU over stages, with a line for each degree of tensor parallelism.

    Hollow marks stand for meshes on which layers are recomputed.
    """
    curves = []
    for tensor, colour in zip(TENSOR, (BLUE, GREEN, ORANGE, RED), strict=True):
        fastest = [best(rows, tensor=tensor, pipeline=pipeline) for pipeline in PIPELINE]
        points = [(row["pipeline"], row["predicted/mfu"], row["checkpointing"]) for row in fastest if row]
        curves.append(Line([x for x, _, _ in points], [y for _, y, _ in points], f"tensor {tensor}", colour))
        for x, y, recomputed in points:
            curves.append(Line([x], [y], colour=colour, stroke="", marks="hollow" if recomputed else "filled"))
    stages = PlotAxis("stages of the pipeline", log=True, ticks=PIPELINE)
    mfu = PlotAxis("model FLOPs utilisation", limits=(0, None))
    return lines(curves, stages, mfu, "70B on 512 H100s; hollow: recomputed")


EXPERIMENT = Experiment(Path(__file__).parent, CASES, figures, draw)

if __name__ == "__main__":
    sys.exit(EXPERIMENT.main(sys.argv[1:]))
