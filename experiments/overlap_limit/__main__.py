"""python -m experiments.overlap_limit: links become slower until computing no longer hides communication."""

import sys
from collections.abc import Sequence
from pathlib import Path

import plotly.graph_objects as go

from experiments.sweeping import Case, Experiment, Figures, Row, mean, short
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.panels import side_by_side
from harness.compare.plots.style import BLUE, GREEN, GREY, RED, SKY, PlotAxis

WORKERS, STEPS, BATCH = 4, 4, 4
SHAPE = {"layers": 6, "width": 128, "hidden": 384, "heads": 4, "key_value_heads": 4, "context": 64, "vocabulary": 256}
_LAYER_PARAMETERS = 4 * 128 * 128 + 3 * 128 * 384 + 2 * 128  # attention, the gated MLP and two norms
PARAMETERS = 2 * 256 * 128 + 6 * _LAYER_PARAMETERS + 128  # the embedding and the output matrix, layers, the last norm
BANDWIDTHS = (4e9, 2e9, 1e9, 5e8, 2.5e8, 1.25e8)  # bytes/s
METHODS = {
    "FSDP": ("algorithm=fsdp",),
    "FSDP, not resharded": ("algorithm=fsdp", "algorithm.reshard_after_forward=false"),
    "DDP": ("algorithm=ddp", "algorithm.bucket_bytes=700000"),  # as large as a block of the model
    "FSDP without overlap": ("algorithm=fsdp_plain",),
}
SLOW = (  # a slow device without overheads: only flops take time, and collectives go around rings at the links' rate
    *("hardware.compute.flops_per_s={float32: 1e11}", "hardware.compute.memory_bytes_per_s=1e30"),
    *("hardware.compute.attention_efficiency=0.5", "hardware.compute.kernels=null"),
    *("hardware.protocol.link_efficiency=1", "hardware.protocol.ramp_s=0"),
    *(f"hardware.compute.{name}_s=0" for name in ("operator_overhead", "backward_overhead", "kernel_latency")),
    *(f"hardware.protocol.{name}_below_bytes=0" for name in ("tree", "ll", "ll128")),  # NCCL's ways for small payloads
    "hardware.protocol.switch_efficiency=0",  # all-reduces go around rings, too
    "hardware.protocol.device_share=0",  # computing takes the same time whatever is sent beside it
)
SETTINGS = (
    *("hardware=sim_dgx", "hardware/compute=h100", f"hardware.num_workers={WORKERS}", *SLOW),
    *("problem=transformer_8b", "problem.fake=false", "problem.dtype=float32"),
    *(f"problem.{name}={size}" for name, size in SHAPE.items()),
    *(f"problem.samples={WORKERS * BATCH * STEPS}", f"algorithm.batch_size={BATCH}"),
    *("budget.epochs=1", "budget.observations=1"),
)
CASES = [
    Case(
        {"method": method, "bandwidth": bandwidth},
        (*SETTINGS, *settings, f"hardware.network.inside_bandwidth_bytes_per_s={bandwidth}"),
    )
    for method, settings in METHODS.items()
    for bandwidth in BANDWIDTHS
]


def computing_s(rows: Sequence[Row]) -> float:
    """Return the seconds of a step without any communication."""
    step_s = WORKERS * BATCH / mean(rows, "perf/samples_per_s", method="FSDP", bandwidth=BANDWIDTHS[0])
    return step_s * mean(rows, "perf/compute_frac", method="FSDP", bandwidth=BANDWIDTHS[0])


def ratio(rows: Sequence[Row], bandwidth: float) -> float:
    """Return the time of FSDP's communication over that of computing.

    With P workers, FSDP runs three collectives in a step, one after the other. Each sends (P - 1) / P of the model.
    """
    sent_bytes = 3 * (WORKERS - 1) / WORKERS * 4 * PARAMETERS  # a float32 has 4 bytes
    return sent_bytes / bandwidth / computing_s(rows)


def stretch(rows: Sequence[Row], method: str, bandwidth: float) -> float:
    """Return the time of a step over that of its computing."""
    step_s = WORKERS * BATCH / mean(rows, "perf/samples_per_s", method=method, bandwidth=bandwidth)
    return step_s / computing_s(rows)


def hidden(rows: Sequence[Row], method: str, bandwidth: float) -> float:
    """Return the fraction of communication during which the device computes."""
    return round(mean(rows, "perf/overlap_frac", method=method, bandwidth=bandwidth), 3)


def figures(rows: Sequence[Row]) -> Figures:
    """Return `stretch` and `hidden` of each method, by the ratio of FSDP's communication to computing."""
    ratios = {bandwidth: f"{ratio(rows, bandwidth):.2g}" for bandwidth in BANDWIDTHS}
    quoted: Figures = {}
    for method in METHODS:
        quoted[method] = {
            "step": {name: stretch(rows, method, bandwidth) for bandwidth, name in ratios.items()},
            "hidden": {name: hidden(rows, method, bandwidth) for bandwidth, name in ratios.items()},
        }
    return short(quoted)


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a picture of `stretch`, between the bounds of full and of no overlap, and of `hidden`."""
    ratios = [ratio(rows, bandwidth) for bandwidth in BANDWIDTHS]
    fine = [ratios[0] * (ratios[-1] / ratios[0]) ** (step / 40) for step in range(41)]  # evenly on a log axis
    all_hidden = [max(1, x) for x in fine]
    nothing_hidden = [1 + x for x in fine]
    steps = [Line(fine, bound, colour=GREY, stroke="dot") for bound in (all_hidden, nothing_hidden)]
    hiding = []
    for method, colour in zip(METHODS, (BLUE, SKY, GREEN, RED), strict=True):
        stretched = [stretch(rows, method, bandwidth) for bandwidth in BANDWIDTHS]
        steps.append(Line(ratios, stretched, method, colour, marks="filled"))
        shares = [hidden(rows, method, bandwidth) for bandwidth in BANDWIDTHS]
        hiding.append(Line(ratios, shares, colour=colour, marks="filled"))
    parts = {0.125: "1/8", 0.25: "1/4", 0.5: "1/2", 1: "1", 2: "2", 4: "4"}
    x = PlotAxis("FSDP's communication / computing", log=True, ticks=parts)
    return side_by_side(
        lines(steps, x, PlotAxis("step / computing", log=True, ticks=(1, 2, 4)), "Dotted: all hidden, and nothing"),
        lines(hiding, x, PlotAxis(limits=(0, 1)), "Share of communication that is hidden"),
    )


EXPERIMENT = Experiment(Path(__file__).parent, CASES, figures, draw)

if __name__ == "__main__":
    sys.exit(EXPERIMENT.main(sys.argv[1:]))
