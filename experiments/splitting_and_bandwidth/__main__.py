"""python -m experiments.splitting_and_bandwidth: sends gradients, shards or activations over ever slower links."""

import sys
from collections.abc import Sequence
from pathlib import Path

import plotly.graph_objects as go

from experiments.sweeping import Case, Experiment, Figures, Row, mean, short
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.style import BLUE, GREEN, ORANGE, RED, PlotAxis, bits_per_s

WORKERS, GLOBAL_BATCH = 8, 16
LAYERS, WIDTH, HIDDEN, CONTEXT, VOCABULARY = 2, 256, 704, 128, 512  # the sizes of the transformer
BANDWIDTHS = (1.25e10, 3.75e9, 1.25e9, 3.75e8, 1.25e8, 3.75e7, 1.25e7)  # bytes/s of a port
PAYLOAD_SHARE = 0.941  # the fraction of the bandwidth that carries payload, and not headers of packets
METHODS: dict[str, tuple[str, ...]] = {
    "DDP": ("algorithm=ddp", f"algorithm.batch_size={GLOBAL_BATCH // WORKERS}", "algorithm.bucket_bytes=1000000"),
    "FSDP": ("algorithm=fsdp", f"algorithm.batch_size={GLOBAL_BATCH // WORKERS}"),
    "tensor": ("algorithm=tensor_parallel", f"algorithm.batch_size={GLOBAL_BATCH}"),
}
METHODS["tensor, sequence"] = (*METHODS["tensor"], "algorithm.sequence_parallel=true")
COMMON = (
    "hardware/compute=cascade_lake_core",
    "hardware.protocol.algorithms={all_reduce: pipelined_ring, reduce_scatter: pipelined_ring}",
    f"hardware.num_workers={WORKERS}",
    "problem=transformer_8b",
    "problem.fake=false",
    "problem.dtype=float32",
    f"problem.layers={LAYERS}",
    f"problem.width={WIDTH}",
    f"problem.hidden={HIDDEN}",
    "problem.heads=8",
    f"problem.context={CONTEXT}",
    f"problem.vocabulary={VOCABULARY}",
    f"problem.samples={3 * GLOBAL_BATCH}",
    "budget.epochs=1",
    "budget.observations=1",
)
CASES = [
    Case(
        {"bandwidth_bytes_per_s": bandwidth, "method": method},
        (*settings, *COMMON, f"hardware.network.bandwidth_bytes_per_s={bandwidth}"),
    )
    for bandwidth in BANDWIDTHS
    for method, settings in METHODS.items()
]


def step_s(rows: Sequence[Row], bandwidth: float, method: str) -> float:
    """Return the seconds of a step with 16 samples; all methods take the same steps."""
    return GLOBAL_BATCH / mean(rows, "perf/samples_per_s", bandwidth_bytes_per_s=bandwidth, method=method)


def weight_bytes() -> int:
    """Return the bytes of the model's float32 parameters: its layers, embedding, output matrix and last norm."""
    layer_parameters = 4 * WIDTH**2 + 3 * WIDTH * HIDDEN + 2 * WIDTH  # attention, the gated MLP and two norms
    return 4 * (LAYERS * layer_parameters + 2 * VOCABULARY * WIDTH + WIDTH)


def token_bytes() -> int:
    """Return the bytes that tensor parallelism sends around the ring for the activations of one token."""
    all_reduces = 4 * LAYERS + 2  # of WIDTH values each: 4 in each layer, one before the layers and one after them
    num_values = all_reduces * WIDTH + 3  # the loss all-reduces 3 more values
    return 2 * 4 * num_values  # an all-reduce takes 2 passes around the ring, and a value has 4 bytes


def sent_bytes(method: str) -> float:
    """Return the bytes that a ring puts on each worker's link in a step, without the gradients of norms."""
    passes = {"DDP": 2, "FSDP": 3}  # an all-reduce takes 2 passes over the ring; FSDP gathers twice and reduces once
    total_bytes = passes[method] * weight_bytes() if method in passes else GLOBAL_BATCH * CONTEXT * token_bytes()
    return (WORKERS - 1) / WORKERS * total_bytes


def figures(rows: Sequence[Row]) -> Figures:
    """Return the samples/s by bandwidth, and compare the step time on the slowest link with its closed form."""
    slowest = BANDWIDTHS[-1]
    report: Figures = {}
    for bandwidth in BANDWIDTHS:
        throughputs = {method: GLOBAL_BATCH / step_s(rows, bandwidth, method) for method in METHODS}
        report[f"{bandwidth:g} bytes/s"] = throughputs
    report["bytes of a step"] = {method: sent_bytes(method) for method in METHODS}
    report["tokens for which tensor sends what DDP does"] = 2 * weight_bytes() / token_bytes()
    report["slowest step x bandwidth / bytes"] = {
        method: step_s(rows, slowest, method) * slowest * PAYLOAD_SHARE / sent_bytes(method) for method in METHODS
    }
    return short(report)


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a picture of the throughput over bandwidth, with the limit that each link sets in closed form."""
    curves = []
    for method, colour in zip(METHODS, (BLUE, GREEN, ORANGE, RED), strict=True):
        limits = [GLOBAL_BATCH * bandwidth * PAYLOAD_SHARE / sent_bytes(method) for bandwidth in BANDWIDTHS]
        curves.append(Line(BANDWIDTHS, limits, colour=colour, stroke="dot", width=1))
        throughputs = [GLOBAL_BATCH / step_s(rows, bandwidth, method) for bandwidth in BANDWIDTHS]
        curves.append(Line(BANDWIDTHS, throughputs, method, colour, marks="filled"))
    ticks = {bandwidth: bits_per_s(bandwidth) for bandwidth in BANDWIDTHS[::2]}
    x_axis = PlotAxis("bandwidth of a port", log=True, ticks=ticks)
    y_axis = PlotAxis("samples/s of 8 workers", log=True, ticks=(5, 10, 20, 50, 100, 200, 500), limits=(4, 700))
    return lines(curves, x_axis, y_axis, "Dotted: bandwidth / bytes of a sample")


EXPERIMENT = Experiment(Path(__file__).parent, CASES, figures, draw)

if __name__ == "__main__":
    sys.exit(EXPERIMENT.main(sys.argv[1:]))
