"""The pictures of the experiments, drawn on the axes of matplotlib."""

import math
from collections.abc import Sequence

from experiments.best_mesh import __main__ as best_mesh
from experiments.bounded_staleness import __main__ as bounded_staleness
from experiments.buffered_federated import __main__ as buffered_federated
from experiments.communication_bound import __main__ as communication_bound
from experiments.gossip_crossover import __main__ as gossip_crossover
from experiments.large_batches import __main__ as large_batches
from experiments.local_period import __main__ as local_period
from experiments.overlap_limit import __main__ as overlap_limit
from experiments.pipeline_depth import __main__ as pipeline_depth
from experiments.sharded_servers import __main__ as sharded_servers
from experiments.sharding_memory import __main__ as sharding_memory
from experiments.sockets import __main__ as sockets
from experiments.splitting_and_bandwidth import __main__ as splitting_and_bandwidth
from experiments.sweeping import Row
from harness.deprecated.drawing import (
    BLUE,
    GREEN,
    GREY,
    ORANGE,
    RED,
    SKY,
    Axes,
    bars,
    beside,
    bits_per_s,
    line,
    log_ticks,
    seconds,
    times,
)


def draw_best_mesh(rows: Sequence[Row], panels: Sequence[Axes]) -> None:
    """Draw the MFU by stages, with a line for each degree of tensor parallelism."""
    (axes,) = panels
    log_ticks(axes, "x", best_mesh.PIPELINE, [str(stages) for stages in best_mesh.PIPELINE])
    for tensor, colour in zip(best_mesh.TENSOR, (BLUE, GREEN, ORANGE, RED), strict=True):
        fastest = [
            row for pipeline in best_mesh.PIPELINE if (row := best_mesh.best(rows, tensor=tensor, pipeline=pipeline))
        ]
        stages = [row["pipeline"] for row in fastest]
        mfu = [row["predicted/mfu"] for row in fastest]
        axes.plot(stages, mfu, "-", color=colour)
        for row in fastest:
            face = "white" if row["checkpointing"] else colour
            axes.plot(row["pipeline"], row["predicted/mfu"], "o", color=colour, markerfacecolor=face)
        if fastest:
            beside(axes, stages[-1], mfu[-1], f"tensor {tensor}", colour)
    axes.set_ylim(0)
    axes.set_xlabel("stages of the pipeline")
    axes.set_ylabel("model FLOPs utilisation")
    axes.set_title("70B on 512 H100s; hollow: recomputed")


def draw_bounded_staleness(rows: Sequence[Row], panels: Sequence[Axes]) -> None:
    """Draw the milliseconds to the target, with a bar for the mean and a dot for each seed."""
    colours = (GREY, BLUE, BLUE, ORANGE, GREY, GREEN)
    for axes, (situation, title) in zip(panels, bounded_staleness.TITLES.items(), strict=True):
        found = {
            name: bounded_staleness.chosen(rows, situation, method) for name, method in bounded_staleness.BARS.items()
        }
        bars(axes, {name: [1e3 * row["target/time_s"] for row in own] for name, own in found.items()}, colours)
        axes.set_title(title)
        axes.set_xlabel("virtual ms to the target")


def draw_buffered_federated(rows: Sequence[Row], panels: Sequence[Axes]) -> None:
    """Draw the rounds and the seconds to the target on unequal devices."""
    found = {method: buffered_federated.choose_runs(rows, "classes", method) for method in buffered_federated.METHODS}
    many = {name: [buffered_federated.rounds([row], "classes", name) for row in own] for name, own in found.items()}
    long_ms = {name: [1e3 * row["target/time_s"] for row in own] for name, own in found.items()}
    for axes, values, words in zip(panels, (many, long_ms), ("server's steps", "virtual ms"), strict=True):
        bars(axes, values, (GREY, BLUE))
        axes.set_xlabel(f"{words} to the target")
    panels[0].set_title("More rounds")
    panels[1].set_title("Less time")


def draw_communication_bound(rows: Sequence[Row], panels: Sequence[Axes]) -> None:
    """Draw the simulated speedups on the curves of the closed form."""
    (axes,) = panels
    log_ticks(axes, "x", communication_bound.WORKERS, [str(workers) for workers in communication_bound.WORKERS])
    log_ticks(axes, "y", communication_bound.WORKERS[:6], [f"{gain}x" for gain in communication_bound.WORKERS[:6]])
    axes.plot([1, 26], [1, 26], ":", color=GREY)
    axes.text(20, 25, "ideal ", color=GREY, ha="right")
    fine = [2 ** (step / 8) for step in range(6 * 8 + 1)]
    for latency_s, colour in zip(communication_bound.LATENCIES_S, (BLUE, GREEN, RED), strict=True):
        axes.plot(
            fine, [communication_bound.predicted(latency_s, workers) for workers in fine], color=colour, linewidth=1
        )
        axes.plot(
            communication_bound.WORKERS,
            [communication_bound.speedup(rows, latency_s, workers) for workers in communication_bound.WORKERS],
            "o",
            color=colour,
        )
        beside(
            axes,
            communication_bound.WORKERS[-1],
            communication_bound.speedup(rows, latency_s, communication_bound.WORKERS[-1]),
            seconds(latency_s),
            colour,
        )
    axes.set_ylim(0.7, 28)
    axes.set_xlabel("workers that share a batch of 256")
    axes.set_ylabel("speedup to the target")
    axes.set_title("Dots simulated, lines in closed form")
    axes.text(64, 21, "latency of\na link", color=GREY, ha="left")


def draw_gossip_crossover(rows: Sequence[Row], panels: Sequence[Axes]) -> None:
    """Draw the speedups over all-reduce, by latency and by bandwidth."""
    by_latency, by_bandwidth = panels
    shown = (1e-6, 1e-5, 1e-4, 1e-3)
    log_ticks(by_latency, "x", shown, [seconds(latency_s) for latency_s in shown])
    shown = (1.25e9, 1.25e8, 1.25e7, 1.25e6)
    log_ticks(by_bandwidth, "x", shown, [bits_per_s(bandwidth) for bandwidth in shown])
    by_bandwidth.invert_xaxis()
    log_ticks(by_latency, "y", (1, 2, 5, 10), ("1x", "2x", "5x", "10x"))
    for method, colour in (("D-PSGD", BLUE), ("D-PSGD, no overlap", ORANGE)):
        gains = [
            gossip_crossover.speedup(rows, method, latency_s, gossip_crossover.BANDWIDTHS[0])
            for latency_s in gossip_crossover.LATENCIES_S
        ]
        by_latency.plot(gossip_crossover.LATENCIES_S, gains, "o-", color=colour)
        gains = [gossip_crossover.speedup(rows, method, 1e-6, bandwidth) for bandwidth in gossip_crossover.BANDWIDTHS]
        by_bandwidth.plot(gossip_crossover.BANDWIDTHS, gains, "o-", color=colour)
        by_bandwidth.text(gossip_crossover.BANDWIDTHS[2], gains[2] + 0.015, method, color=colour, ha="center")
    for axes in panels:
        axes.axhline(1, color=GREY, linestyle=":")
    times(by_bandwidth.yaxis)
    by_bandwidth.set_ylim(0.8, 1.35)
    by_latency.set_ylabel("speedup over ring all-reduce")
    by_latency.set_xlabel("latency of a link, at 10 Gb/s")
    by_bandwidth.set_xlabel("bandwidth of a port, at 1 µs")
    by_latency.set_title("A step waits for 1 message, not for 14")
    by_bandwidth.set_title("A port sends 2 models, not 1.75")


def draw_large_batches(rows: Sequence[Row], panels: Sequence[Axes]) -> None:
    """Draw the statistical efficiency by the samples between two messages."""
    (axes,) = panels
    samples = [large_batches.WORKERS * large_batches.BATCH * period for period in large_batches.PERIODS]
    log_ticks(axes, "x", samples, [str(count) for count in samples])
    for method, colour in zip(large_batches.METHODS, (BLUE, GREEN), strict=True):
        line(
            axes,
            samples,
            [large_batches.efficiency(rows, method, period) for period in large_batches.PERIODS],
            colour,
            method,
        )
    axes.set_ylim(0, 1.05)
    axes.set_xlabel("samples of all 8 workers between two messages")
    axes.set_ylabel("statistical efficiency")
    axes.set_title("1 is all-reduce with batches of 64")


def draw_local_period(rows: Sequence[Row], panels: Sequence[Axes]) -> None:
    """Draw the seconds to the target by period, and mark the best of each bandwidth."""
    (axes,) = panels
    log_ticks(axes, "x", local_period.PERIODS, [str(period) for period in local_period.PERIODS])
    log_ticks(axes, "y", (0.05, 0.1, 0.2, 0.5, 1), ("0.05", "0.1", "0.2", "0.5", "1"))
    for bandwidth, colour in zip(local_period.BANDWIDTHS, (BLUE, GREEN, ORANGE, RED), strict=True):
        seconds = [local_period.time_s(rows, bandwidth, period) for period in local_period.PERIODS]
        line(axes, local_period.PERIODS, seconds, colour)
        offset = -12 if bandwidth == local_period.BANDWIDTHS[0] else 4
        axes.annotate(bits_per_s(bandwidth), (1, seconds[0]), (5, offset), textcoords="offset points", color=colour)
        best = min(range(len(local_period.PERIODS)), key=seconds.__getitem__)
        axes.plot(local_period.PERIODS[best], seconds[best], "o", markersize=9, markerfacecolor="none", color=colour)
    axes.set_ylim(0.025, 2)
    axes.set_xlabel("steps between two averages (ring: the best)")
    axes.set_ylabel("virtual s to the target")
    axes.set_title("8 workers, batches of 8, by bandwidth of a port")


def draw_overlap_limit(rows: Sequence[Row], panels: Sequence[Axes]) -> None:
    """Draw the step times between their two bounds, and the communication that is hidden."""
    steps, hiding = panels
    ratios = [overlap_limit.ratio(rows, bandwidth) for bandwidth in overlap_limit.BANDWIDTHS]
    fine = [ratios[0] * (ratios[-1] / ratios[0]) ** (step / 40) for step in range(41)]
    for axes in panels:
        log_ticks(axes, "x", (0.125, 0.25, 0.5, 1, 2, 4), ["1/8", "1/4", "1/2", "1", "2", "4"])
        axes.set_xlabel("FSDP's communication / computing")
    log_ticks(steps, "y", (1, 2, 4), ["1", "2", "4"])
    steps.plot(fine, [max(1, each) for each in fine], ":", color=GREY)
    steps.plot(fine, [1 + each for each in fine], ":", color=GREY)
    for method, colour in zip(overlap_limit.METHODS, (BLUE, SKY, GREEN, RED), strict=True):
        curve = [overlap_limit.stretch(rows, method, bandwidth) for bandwidth in overlap_limit.BANDWIDTHS]
        steps.plot(ratios, curve, "o-", color=colour)
        hiding.plot(
            ratios,
            [overlap_limit.hidden(rows, method, bandwidth) for bandwidth in overlap_limit.BANDWIDTHS],
            "o-",
            color=colour,
        )
        beside(steps, ratios[-1], curve[-1], method, colour)
    steps.set_ylabel("step / computing")
    steps.set_title("Dotted: all hidden, and nothing")
    hiding.set_ylim(0, 1)
    hiding.set_title("Share of communication that is hidden")


def draw_pipeline_depth(rows: Sequence[Row], panels: Sequence[Axes]) -> None:
    """Draw the speedups by micro-batches, and the waits of each schedule beside its bubble."""
    left, right = panels
    log_ticks(left, "x", pipeline_depth.MICRO_BATCHES, [str(m) for m in pipeline_depth.MICRO_BATCHES])
    for workers, colour in zip(pipeline_depth.WORKERS, (GREY, BLUE, GREEN, RED), strict=True):
        left.plot(
            pipeline_depth.MICRO_BATCHES,
            [pipeline_depth.predicted(rows, workers, m) for m in pipeline_depth.MICRO_BATCHES],
            color=colour,
            linewidth=1,
        )
        measured = [pipeline_depth.speedup(rows, workers, m) for m in pipeline_depth.MICRO_BATCHES]
        left.plot(pipeline_depth.MICRO_BATCHES, measured, "o", color=colour)
        beside(left, pipeline_depth.MICRO_BATCHES[-1], measured[-1], f"{workers}", colour)
    left.set_xlabel("micro-batches of a batch of 1,024")
    left.set_ylabel("speedup in throughput")
    left.set_title("GPipe: dots simulated, lines in closed form")
    left.text(64, left.get_ylim()[1], "workers", color=GREY, ha="left", va="top")
    found = pipeline_depth.figures(rows)
    for height, order in enumerate(pipeline_depth.ORDERS):
        own = found[order]
        right.barh(height, own["not_computing"], color=BLUE, height=0.7)
        right.plot([own["bubble"]] * 2, [height - 0.35, height + 0.35], color=RED)
        right.text(max(own["not_computing"], own["bubble"]), height, f"  {own['speedup']:.2g}x", va="center")
        right.text(0, height, f"{order}  ", va="center", ha="right")
    right.set_yticks([])
    right.invert_yaxis()
    right.set_xlim(0, 1)
    right.set_xlabel("share of time in which a worker does not compute")
    right.set_title(f"{pipeline_depth.DEEPEST} workers, {pipeline_depth.BUSY} micro-batches; red: the bubble")


def draw_sharded_servers(rows: Sequence[Row], panels: Sequence[Axes]) -> None:
    """Draw the throughput relative to the ring's, by latency."""
    (axes,) = panels
    gains = sharded_servers.figures(rows)
    log_ticks(axes, "x", sharded_servers.LATENCIES_S, [seconds(latency_s) for latency_s in sharded_servers.LATENCIES_S])
    for method, colour in {"ring": GREY, "halving-doubling": ORANGE, "1 server": SKY, "8 servers": BLUE}.items():
        curve = [found[method] for found in gains.values()]
        axes.plot(sharded_servers.LATENCIES_S, curve, "o-", color=colour)
        va, ha = ("top", "left") if method == "1 server" else ("bottom", "right")
        axes.text(sharded_servers.LATENCIES_S[2], curve[2], f" {method} ", color=colour, va=va, ha=ha)
    times(axes.yaxis)
    axes.set_ylim(0, 6.8)
    axes.set_xlabel("latency of a link, at 1 Gb/s")
    axes.set_ylabel("throughput over that of ring all-reduce")
    axes.set_title("8 workers, batches of 16, the same steps")


def draw_sharding_memory(rows: Sequence[Row], panels: Sequence[Axes]) -> None:
    """Draw the measured memory on the curves of the closed form, and its parts for 16 workers."""
    by_degree, by_part = panels
    log_ticks(by_degree, "x", sharding_memory.WORKERS, [str(workers) for workers in sharding_memory.WORKERS])
    log_ticks(by_degree, "y", (1, 2, 4, 8, 16), ["1", "2", "4", "8", "16"])
    for method, colour in zip(list(sharding_memory.METHODS)[:3], (RED, BLUE, GREEN), strict=True):
        fine = [2 ** (step / 8) for step in range(4 * 8 + 1)]
        by_degree.plot(
            fine,
            [sharding_memory.predicted_bytes(method, each) / sharding_memory.PARAMETERS for each in fine],
            color=colour,
            linewidth=1,
        )
        measured = [
            sharding_memory.states_bytes(rows, method, workers) / sharding_memory.PARAMETERS
            for workers in sharding_memory.WORKERS
        ]
        by_degree.plot(sharding_memory.WORKERS, measured, "o", color=colour)
        beside(by_degree, sharding_memory.WORKERS[-1], measured[-1], method, colour)
    by_degree.set_xlabel("workers that share a model out")
    by_degree.set_ylabel("bytes of a worker for a parameter")
    by_degree.set_title("Parameters, gradients and Adam's state")
    for height, method in enumerate(sharding_memory.METHODS):
        begin = 0.0
        for part, colour in zip(sharding_memory.PARTS, (BLUE, SKY, GREEN, ORANGE), strict=True):
            mebibytes = sharding_memory.kept_bytes(rows, method, sharding_memory.WORKERS[-1], part) / 2**20
            by_part.barh(height, mebibytes, left=begin, color=colour, height=0.7, label=part if height == 0 else None)
            begin += mebibytes
        by_part.text(begin, height, f"  {method}", va="center", color=GREY)
    by_part.set_yticks([])
    by_part.invert_yaxis()
    by_part.margins(x=0.35)
    by_part.legend(frameon=False, loc="lower right")
    by_part.set_xlabel("MiB of a worker")
    by_part.set_title("Of 16 workers, with activations")


def draw_sockets(rows: Sequence[Row], panels: Sequence[Axes]) -> None:
    """Draw the throughput and the time to the target, by workers."""
    colours = dict(zip(sockets.SHARINGS, (RED, GREEN, BLUE), strict=True))
    for axes, (title, curves) in zip(panels, sockets.figures(rows).items(), strict=True):
        log_ticks(axes, "x", sockets.WORKERS, [str(workers) for workers in sockets.WORKERS])
        log_ticks(axes, "y", (0.5, *sockets.WORKERS), [f"{gain:g}x" for gain in (0.5, *sockets.WORKERS)])
        axes.plot(sockets.WORKERS, sockets.WORKERS, ":", color=GREY)
        for sharing, curve in curves.items():
            reached = {int(workers): gain for workers, gain in curve.items() if not math.isnan(gain)}
            line(axes, [*reached], [*reached.values()], colours[sharing], sockets.SHARINGS[sharing])
        axes.set_xlabel("workers on four sockets")
        axes.set_title(f"Speedup: {title}")


def draw_splitting_and_bandwidth(rows: Sequence[Row], panels: Sequence[Axes]) -> None:
    """Draw the throughput by bandwidth, with the limit that the slowest link sets."""
    (axes,) = panels
    log_ticks(
        axes,
        "x",
        splitting_and_bandwidth.BANDWIDTHS[::2],
        [bits_per_s(bandwidth) for bandwidth in splitting_and_bandwidth.BANDWIDTHS[::2]],
    )
    log_ticks(axes, "y", (5, 10, 20, 50, 100, 200, 500), ["5", "10", "20", "50", "100", "200", "500"])
    for method, colour in zip(splitting_and_bandwidth.METHODS, (BLUE, GREEN, ORANGE, RED), strict=True):
        values = [
            splitting_and_bandwidth.GLOBAL_BATCH / splitting_and_bandwidth.step_s(rows, bandwidth, method)
            for bandwidth in splitting_and_bandwidth.BANDWIDTHS
        ]
        limits = [
            splitting_and_bandwidth.GLOBAL_BATCH
            * bandwidth
            * splitting_and_bandwidth.PAYLOAD_SHARE
            / splitting_and_bandwidth.sent_bytes(method)
            for bandwidth in splitting_and_bandwidth.BANDWIDTHS
        ]
        axes.plot(splitting_and_bandwidth.BANDWIDTHS, limits, ":", color=colour, linewidth=1)
        axes.plot(splitting_and_bandwidth.BANDWIDTHS, values, "o-", color=colour)
        beside(
            axes,
            splitting_and_bandwidth.BANDWIDTHS[0],
            values[0] * {"DDP": 1.1, "FSDP": 0.95}.get(method, 1),
            method,
            colour,
        )
    axes.set_ylim(4, 700)
    axes.set_xlabel("bandwidth of a port")
    axes.set_ylabel("samples/s of 8 workers")
    axes.set_title("Dotted: bandwidth / bytes of a sample")
