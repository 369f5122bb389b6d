"""Compares predictions of training across sites with two published results. No constant is fitted to them.

    python -m experiments.benchmarks.low_communication

Streaming DiLoCo (Douillard et al., arXiv:2501.18512, table 4) lists the bandwidths at which five methods compute for 50
to 99% of the time: 10B parameters in 48 blocks, 0.8 s a step, a period of 100. The table is itself simulated, on a grid
with steps of 21%. We assume two sites and bfloat16. A site is one GPU with as much memory as it needs, since only its
time of a step matters; links have no latency, and collectives take no part of the GPU.

OpenDiLoCo (Jaghouar et al., arXiv:2407.07852) averaged 1.1B parameters in 16 bits over four hosts in 300 s. Its links
had 127 to 935 Mb/s, of which the slowest limits a ring.

Prints one JSON line. All times are virtual, so it is the same on every machine.

OpenDiLoCo's figure comes from a second-hand summary. Without a delay, streaming gains nothing over DiLoCo here, since
an average begins after the optimizer's step and blocks. The paper's figures imply that about two thirds of a step are
hidden even then, so our `delay=2` is closest to its overlap of one step.

OpenDiLoCo's exchange is predicted 25% too fast. To compute for 90% of the time, DiLoCo needs 21% more bandwidth here
than in the paper, and streaming needs 1.4 to 2.1x the paper's.
"""

import json
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from experiments.sweeping import Case, short

GIGABIT = 1.25e8  # bytes/s
UTILISATIONS = (0.5, 0.8, 0.9, 0.95, 0.99)  # the fractions of the time in which a method computes
TOLERANCE = 0.1  # a prediction meets a utilisation if it waits at most this fraction longer than that allows
SITES = ("hardware=sim_sites", "hardware/compute=h100", "problem=transformer_8b", "problem.vocabulary=32000")
TABLE = (  # the setup of Streaming DiLoCo's table 4
    *SITES,
    *("problem.layers=48", "problem.hidden=11008", "problem.key_value_heads=32"),
    "problem.context=5696",  # with this length, a step takes the paper's 0.8 s
    "hardware.network.devices_per_host=1",
    "hardware.network.bandwidth_bytes_per_s=1e12",
    "hardware.network.site_latency_s=0",
    *("hardware.num_workers=2", "hardware.compute.memory_bytes=null", "hardware.protocol.device_share=0"),
    "algorithm/optimizer=sgd",
)
STREAMING = ("algorithm=streaming_diloco", "algorithm.period=100", "algorithm.fragments=16")  # of 3 blocks each
METHODS = {  # the settings, and the published Gb/s for each of `UTILISATIONS`
    "data parallel": (("algorithm=fsdp", "algorithm.shard_size=1"), (104.8, 222.3, 222.3, 268.3, 471.5)),
    "DiLoCo": (("algorithm=diloco", "algorithm.period=100"), (1.7, 7.5, 16.0, 33.9, 104.8)),
    "streaming": ((*STREAMING, "algorithm.delay=0"), (1.7, 5.2, 9.1, 13.3, 19.3)),
    "with overlap": ((*STREAMING, "algorithm.delay=1"), (1.7, 3.6, 5.2, 6.2, 7.5)),
    "and 4 bits": ((*STREAMING, "algorithm.delay=1", "algorithm/compression=float4"), (0.4, 0.9, 1.4, 1.4, 1.7)),
    "a delay of 2 steps": ((*STREAMING, "algorithm.delay=2"), (1.7, 3.6, 5.2, 6.2, 7.5)),
}
OPEN_DILOCO = (
    *SITES,
    *(f"problem.{size}" for size in ("layers=22", "width=2048", "hidden=5632", "key_value_heads=4", "context=1024")),
    *("algorithm=diloco", "algorithm/inner=fsdp", "algorithm.period=2"),
    f"hardware.network.site_bandwidth_bytes_per_s={0.127 * GIGABIT}",
)
MEASURED_S = 300.0  # OpenDiLoCo's exchange


def predicted(key: str, *settings: str) -> float:
    """Return one number of a prediction."""
    return Case(labels={}, overrides=settings, keys=(key,)).row()[key]


def waiting(settings: tuple[str, ...], gigabits: float) -> float:
    """Return the time in which a method does not compute, for each second in which it does."""
    bandwidth = f"hardware.network.site_bandwidth_bytes_per_s={gigabits * GIGABIT}"
    return 1 / predicted("predicted/compute_frac", *TABLE, *settings, bandwidth) - 1


def needed(waiting_at: Callable[[float], float], start: float) -> Iterator[float]:
    """Yield the bandwidth that each utilisation needs, by the secant method. `start` must be below all of them.

    Waiting is convex and piecewise linear in 1 / bandwidth, so secants approach each answer from below.

    >>> [round(bandwidth, 1) for bandwidth in needed(lambda bandwidth: 2 / bandwidth, 0.5)]
    [2.0, 8.0, 18.0, 38.0, 198.0]
    """
    points = [(1 / bandwidth, waiting_at(bandwidth)) for bandwidth in (start, 1.5 * start)]  # the (x, y) tried so far
    for utilisation in UTILISATIONS:
        allowed = 1 / utilisation - 1  # the seconds of waiting for each second of computing
        while True:
            (previous_x, previous_y), (last_x, last_y) = points[-2:]
            # The line through the last two points reaches the allowed waiting at this value of 1 / bandwidth.
            inverse = last_x + (allowed - last_y) * (previous_x - last_x) / (previous_y - last_y)
            if last_y <= (1 + TOLERANCE) * allowed:
                break
            points.append((inverse, waiting_at(1 / inverse)))
        yield 1 / inverse


def main() -> None:
    """Print one JSON line."""
    figures: dict[str, Any] = {"benchmark": "low_communication"}
    diloco_settings, _ = METHODS["DiLoCo"]
    figures["step_s"] = predicted("predicted/inner_step_s", *TABLE, *diloco_settings)
    for name, (settings, published) in METHODS.items():
        bandwidths = list(needed(partial(waiting, settings), start=published[0] / 2))
        ratios = [needs / paper for needs, paper in zip(bandwidths, published, strict=True)]
        figures[name] = {"gigabits_per_s": bandwidths, "over_published": ratios}
    exchange_s = predicted("predicted/exchange_s", *OPEN_DILOCO)
    figures["OpenDiLoCo"] = {"exchange_s": exchange_s, "error": exchange_s / MEASURED_S - 1}
    print(json.dumps(short(figures)))


if __name__ == "__main__":
    main()
