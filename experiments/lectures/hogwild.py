"""Hogwild: workers that share a model without a lock scale well, unless they often write to the same weights.

Hogwild! (Niu et al., NIPS 2011) trains a logistic regression here, beside the same updates under one lock, and beside
minibatch SGD, whose workers all-reduce a dense gradient. All are compared with Hogwild on one worker, which is
sequential SGD. Rows have 20 nonzeros. If a million features are equally frequent, two rows seldom share one: updates
seldom collide, but the model also does little more than memorise its rows. In text, a few features are in most rows.

The learning rates and the global batches are tuned: no neighbouring power of two reaches the target more than 10%
sooner. Minibatch SGD keeps its global batch for all numbers of workers. With rare features, the fastest batch is so
large that one step reaches the target.
"""

import math
from collections.abc import Sequence
from itertools import cycle
from typing import NamedTuple

import plotly.graph_objects as go

from experiments.lectures.lecture import Lecture, Row, by, clock, where
from experiments.lectures.locks import LOCKS
from hardware.real.cores.topology import read_topology
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.panels import in_two_columns
from harness.compare.plots.style import COLOURS, GREY, Axis
from harness.environment.limits import cpu_quota

WORKERS = "run/num_workers"
POPULARITY = "problem.synthetic_popularity"
RATE = "algorithm.learning_rate"
RARE_FEATURES = (f"{POPULARITY}=uniform", "problem.synthetic_features=1000000")
TEXT_LIKE_FEATURES = (f"{POPULARITY}=zipf",)
SHARED_MODEL = ("algorithm=hogwild", "algorithm.locking=none,global_spin")
DATA = {"uniform": "rare features", "zipf": "text-like features"}
HOGWILD = "Hogwild"
MINIBATCH = "minibatch SGD"
MARGIN = 1.5  # the factor by which the axis of speedups reaches beyond its points
SYMBOLS = ("circle", "square", "diamond")


class Scaling(NamedTuple):
    """The speedup and the statistical efficiency of a method, by the numbers of workers that reached the target."""

    speedup: dict[int, float]
    efficiency: dict[int, float]


def name_method(row: Row) -> str:
    """Return the name of a run's method, as the legend shows it."""
    if row["algorithm"] != "hogwild":
        return MINIBATCH if row["algorithm"] == "all_reduce" else str(row["algorithm"])
    locking = row["algorithm.locking"]
    return HOGWILD if locking == "none" else f"{HOGWILD} with {LOCKS[locking]}"


def list_methods(rows: Sequence[Row]) -> list[str]:
    """Return the names of the methods that ran. Hogwild without a lock comes first, since it is the baseline."""
    return sorted({name_method(row) for row in rows}, key=lambda name: (not name.startswith(HOGWILD), name))


def measure_scaling(rows: Sequence[Row]) -> dict[str, Scaling]:
    """Return how each method scales on one data set; {} if the baseline has missed the target.

    The baseline is the first method with the fewest workers.
    """
    runs_of: dict[str, list[Row]] = {method: [] for method in list_methods(rows)}
    for row in sorted(rows, key=lambda row: row[WORKERS]):
        runs_of[name_method(row)].append(row)
    first = next(iter(runs_of.values()))
    baseline_s = by(first, WORKERS, "target/time_s").get(first[0][WORKERS])
    if not baseline_s:
        return {}
    baseline_epochs = by(first, WORKERS, "stat/epochs_to_target")[first[0][WORKERS]]
    scalings = {}
    for method, runs in runs_of.items():
        times_s = by(runs, WORKERS, "target/time_s")
        epochs = by(runs, WORKERS, "stat/epochs_to_target")
        speedup = {workers: baseline_s / time_s for workers, time_s in times_s.items()}
        efficiency = {workers: baseline_epochs / epochs[workers] for workers in times_s}
        if speedup:
            scalings[method] = Scaling(speedup, efficiency)
    return scalings


def measure_data_sets(rows: Sequence[Row]) -> dict[str, dict[str, Scaling]]:
    """Return how each method scales, by the name of the data."""
    data_sets = {}
    for popularity in sorted({row.get(POPULARITY) for row in rows}, key=str):
        data_sets[DATA.get(popularity or "", "these data")] = measure_scaling(where(rows, POPULARITY, popularity))
    return data_sets


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return the speedups above the statistical efficiencies, with a column for each data set."""
    counts = sorted({row[WORKERS] for row in rows})
    styles = dict(zip(list_methods(rows), zip(cycle(COLOURS), cycle(SYMBOLS)), strict=False))
    ideal = Line(counts, [workers / counts[0] for workers in counts], "ideal", GREY, "dot", width=1, is_guide=True)
    x = Axis("workers", log=True, ticks=counts)
    data_sets = measure_data_sets(rows)
    speedup_axis = Axis(f"speedup in {clock(rows)}time", log=True, limits=_find_limits(data_sets, ideal), suffix="x")
    efficiency_axis = Axis("statistical efficiency", limits=(0, None), suffix="x")
    upper = []
    lower = []
    for data, scalings in data_sets.items():
        speedups = []
        efficiencies = []
        for method, scaling in scalings.items():
            speedups.append(_make_line(scaling.speedup, method, *styles[method]))
            efficiencies.append(_make_line(scaling.efficiency, method, *styles[method]))
        upper.append(lines([*speedups, ideal], x, speedup_axis, f"Speedup with {data}"))
        lower.append(lines(efficiencies, x, efficiency_axis, f"Statistical efficiency with {data}"))
    return in_two_columns(*upper, *lower)


def _find_limits(data_sets: dict[str, dict[str, Scaling]], ideal: Line) -> tuple[float, float]:
    """Return limits that hold all speedups, so that the panels of all data sets have the same scale."""
    speedups = [*ideal.y]
    for scalings in data_sets.values():
        for scaling in scalings.values():
            speedups.extend(scaling.speedup.values())
    return min(speedups) / MARGIN, max(speedups) * MARGIN


def _make_line(values: dict[int, float], method: str, colour: str, symbol: str) -> Line:
    """Return a method's line. Only Hogwild has filled marks, so that they show through the marks of an equal line."""
    return Line(
        [*values], [*values.values()], method, colour, marks="filled" if method == HOGWILD else "hollow", symbol=symbol
    )


def lesson(rows: Sequence[Row]) -> str:
    """Return the speedup and the statistical efficiency of each method with the most workers."""
    fewest = min(row[WORKERS] for row in rows)
    most = max(row[WORKERS] for row in rows)
    if fewest == most:
        return "Compare several numbers of workers to see a speedup: hardware.num_workers=1,2."
    sentences = [
        f"These are the {clock(rows) or 'real '}speedups of {most} workers over {list_methods(rows)[0]} on {fewest}, "
        "with the statistical efficiency in brackets."
    ]
    for data, scalings in measure_data_sets(rows).items():
        results = []
        for method, scaling in scalings.items():
            if most in scaling.speedup:
                results.append(f"{method} has {scaling.speedup[most]:.2g}x ({scaling.efficiency[most]:.2f})")
        missed = "these runs or their baseline missed the target: raise budget.epochs"
        sentences.append(f"With {data}, {', '.join(results) or missed}.")
    if not clock(rows):
        sentences.append("These runs are short, so trust only large differences, and only if no run was disturbed.")
    return "\n".join(sentences)


def list_real_workers() -> list[int]:
    """Return the powers of two up to this machine's physical cores. Only such numbers divide the global batches."""
    num_cores = min(read_topology().num_places("spread"), cpu_quota() or math.inf)
    return [2**power for power in range(int(max(num_cores, 1)).bit_length())]


def list_minibatch_settings(global_batch: int, learning_rate: float) -> tuple[str, ...]:
    """Return the settings of minibatch SGD, whose workers divide a global batch among them."""
    return ("algorithm=all_reduce", f"algorithm.batch_size=${{per_worker:{global_batch}}}", f"{RATE}={learning_rate}")


LECTURE = Lecture(
    machine=("hardware=sim_numa2", "hardware.num_workers=1,2,4,8,16"),
    on_real_hardware=(
        f"hardware.num_workers={','.join(map(str, list_real_workers()))}",
        "seed=0,1,2",  # a run takes only milliseconds, so one timing is not enough
    ),
    sweep=(
        "problem=logistic_regression",
        "problem.synthetic_nonzeros_per_sample=20",
        "target.loss=0.3",
        "budget.epochs=4",
        "budget.until_target=true",
        "budget.observations=4",
    ),
    parts={
        "rare_features/hogwild": (*RARE_FEATURES, *SHARED_MODEL, f"{RATE}=8"),
        "text_like_features/hogwild": (*TEXT_LIKE_FEATURES, *SHARED_MODEL, f"{RATE}=2"),
        "rare_features/minibatch": (*RARE_FEATURES, *list_minibatch_settings(65536, learning_rate=8 * 65536)),
        "text_like_features/minibatch": (*TEXT_LIKE_FEATURES, *list_minibatch_settings(2048, learning_rate=2048)),
    },
    draw=draw,
    lesson=lesson,
)
