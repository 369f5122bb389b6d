"""Hogwild: workers that share a model without a lock scale well, unless they often write to the same weights.

Hogwild! (Niu et al., NIPS 2011) runs beside the same updates under one lock, and beside minibatch SGD, whose workers
all-reduce a dense gradient. All are compared with Hogwild on one worker, which is sequential SGD. The statistical
efficiency is the number of samples that sequential SGD needs to the target, divided by the number that a run needs.

An update of word2vec computes much, on 7 of about 10,000 vectors. An update of the logistic regression computes little,
on 20 weights, and a few features are in most rows, as in text. Both train on generated data. An update collides if
another worker has changed one of its weights since it read them.

The learning rates and the global batches are tuned: twice or half of one reaches the target at most 10% sooner.
Minibatch SGD keeps its global batch for all numbers of workers. It runs in PyTorch, and Hogwild in a compiled loop, so
their times differ even with one worker.

Your settings of the problem or the target are for the regression, unless you also type problem=word2vec.
"""

import math
from collections.abc import Sequence
from itertools import cycle
from typing import Literal, NamedTuple

import plotly.graph_objects as go

from experiments.lectures.lecture import WORKERS, Lecture, Row, by, name_clock, where
from experiments.lectures.locks import LOCKS
from hardware.real.cores.topology import read_topology
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.panels import join_in_two_columns
from harness.compare.plots.style import COLOURS, GREY, PlotAxis
from harness.environment.limits import cpu_quota

RATE = "algorithm.learning_rate"
WORD_VECTORS = (
    "problem=word2vec",
    "problem.synthetic_tokens=200000",  # a quarter of the default text and of its words, to keep the lecture short
    "problem.synthetic_words=5000",
    "budget.epochs=2",
)
_REGRESSION_DATA = ("problem=logistic_regression", "problem.synthetic_nonzeros_per_sample=20")
REGRESSION = (*_REGRESSION_DATA, "target.loss=0.3", "budget.epochs=4")
SHARED_MODEL = ("algorithm=hogwild", "algorithm.locking=none,global_spin")
HOGWILD = "Hogwild"
MINIBATCH = "minibatch SGD"
MARGIN = 1.5  # the factor by which the axis of speedups reaches beyond its points
TIE = 1.1  # speedups within this factor of 1 are neither a gain nor a loss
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


def measure_scaling(rows: Sequence[Row], baseline: str, fewest: int) -> dict[str, Scaling]:
    """Return how each method scales on one data set; {} if the baseline has failed or missed the target.

    Args:
        baseline, fewest: the method and the number of workers with which all runs are compared.
    """
    runs_of: dict[str, list[Row]] = {method: [] for method in list_methods(rows)}
    for row in sorted(rows, key=lambda row: row[WORKERS]):
        runs_of[name_method(row)].append(row)
    baseline_runs = runs_of.get(baseline, [])
    baseline_s = by(baseline_runs, WORKERS, "target/time_s").get(fewest)
    if not baseline_s:
        return {}
    baseline_epochs = by(baseline_runs, WORKERS, "stat/epochs_to_target")[fewest]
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
    """Return how each method scales, by the name of the problem, against the first method with the fewest workers."""
    baseline = list_methods(rows)[0]
    fewest = min(row[WORKERS] for row in rows)
    data_sets = {}
    for problem in sorted({row["problem"] for row in rows}, reverse=True):  # word2vec, which scales, comes first
        data_sets[problem] = measure_scaling(where(rows, "problem", problem), baseline, fewest)
    return data_sets


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return the speedups above the statistical efficiencies, with a column for each problem."""
    counts = sorted({row[WORKERS] for row in rows})
    styles = dict(zip(list_methods(rows), zip(cycle(COLOURS), cycle(SYMBOLS)), strict=False))  # (colour, symbol)
    ideal = Line(counts, [workers / counts[0] for workers in counts], "ideal", GREY, "dot", width=1, is_guide=True)
    x = PlotAxis("workers", log=True, ticks=counts)
    data_sets = measure_data_sets(rows)
    limits = _find_limits(data_sets, ideal)
    speedup_axis = PlotAxis(f"speedup in {name_clock(rows)} time", log=True, limits=limits, suffix="x")
    efficiency_axis = PlotAxis("statistical efficiency", limits=(0, None), suffix="x")
    speedup_panels = []
    efficiency_panels = []
    for data, scalings in data_sets.items():
        speedups = []
        efficiencies = []
        for method, scaling in scalings.items():
            speedups.append(_make_line(scaling.speedup, method, *styles[method]))
            efficiencies.append(_make_line(scaling.efficiency, method, *styles[method]))
        speedup_panels.append(lines([*speedups, ideal], x, speedup_axis, f"Speedup on {data}"))
        efficiency_panels.append(lines(efficiencies, x, efficiency_axis, f"Statistical efficiency on {data}"))
    return join_in_two_columns(*speedup_panels, *efficiency_panels)


def _find_limits(data_sets: dict[str, dict[str, Scaling]], ideal: Line) -> tuple[float, float]:
    """Return limits that hold all speedups, so that the panels of all data sets have the same scale."""
    speedups = list(ideal.y)
    for scalings in data_sets.values():
        for scaling in scalings.values():
            speedups.extend(scaling.speedup.values())
    return min(speedups) / MARGIN, max(speedups) * MARGIN


def _make_line(values: dict[int, float], method: str, colour: str, symbol: str) -> Line:
    """Return a method's line. Only Hogwild has filled marks, so that they show through the marks of an equal line."""
    marks: Literal["filled", "hollow"] = "filled" if method == HOGWILD else "hollow"
    return Line(list(values), list(values.values()), method, colour, marks=marks, symbol=symbol)


def lesson(rows: Sequence[Row]) -> str:
    """Return the speedup and the statistical efficiency of each method with the most workers, and what was learned."""
    fewest = min(row[WORKERS] for row in rows)
    most = max(row[WORKERS] for row in rows)
    if fewest == most:
        return "Compare several numbers of workers to see a speedup: hardware.num_workers=1,2."
    baseline = list_methods(rows)[0]
    sentences = [
        f"These are the {name_clock(rows)} speedups of {most} workers over {baseline} on {fewest}, "
        "with the statistical efficiency in brackets."
    ]
    for problem, scalings in measure_data_sets(rows).items():
        results = []
        for method, scaling in scalings.items():
            if most in scaling.speedup:
                results.append(f"{method} {scaling.speedup[most]:.2g}x ({scaling.efficiency[most]:.2f})")
        missed = "these runs or their baseline missed the target: raise budget.epochs"
        with_fewest = where(where(rows, "problem", problem), WORKERS, fewest)
        baseline_runs = [row for row in with_fewest if name_method(row) == baseline]
        if not baseline_runs:
            missed = "there is no speedup, since the baseline has failed"
        elif where(baseline_runs, "run/status", "diverged"):
            missed = f"there is no speedup, since the baseline has diverged: lower {RATE}"
        sentences.append(f"On {problem}: {', '.join(results) or missed}.")
        if HOGWILD in scalings and most in scalings[HOGWILD].speedup:
            runs = [row for row in where(rows, "problem", problem) if name_method(row) == HOGWILD]
            sentences.append(_judge_hogwild(where(runs, WORKERS, most), scalings[HOGWILD].speedup[most]))
    return "\n".join(sentences)


def _judge_hogwild(runs: Sequence[Row], speedup: float) -> str:
    """Return whether Hogwild has gained in these runs, how often its updates collided, and how well it has learned."""
    verdict = "neither gains nor loses"
    if speedup > TIE:
        verdict = "gains"
    elif speedup < 1 / TIE:
        verdict = "loses"
    words = f"  Hogwild {verdict}."
    conflicts = _average(runs, "async/conflict_frac")
    if conflicts is not None:
        words += f" {conflicts:.0%} of its updates collide."
    for key, name, style in (("eval/accuracy", "accuracy", ".0%"), ("eval/loss", "loss", ".3g")):
        start = _average(runs, f"start/{key}")
        end = _average(runs, key)
        if start is not None and end is not None:  # report the loss only if there is no accuracy
            return f"{words} Its test {name} goes from {start:{style}} to {end:{style}}."
    return words


def _average(runs: Sequence[Row], key: str) -> float | None:
    """Return the mean of a key over runs with the same number of workers; None if one of them lacks it."""
    return by(runs, WORKERS, key).get(runs[0][WORKERS])


def list_real_workers() -> list[int]:
    """Return the powers of two up to this machine's physical cores. Only such numbers divide the global batches."""
    num_cores = min(read_topology().num_places("spread"), cpu_quota() or math.inf)
    max_power = int(math.log2(max(num_cores, 1)))
    return [2**power for power in range(max_power + 1)]


def list_minibatch_settings(global_batch: int, learning_rate: float) -> tuple[str, ...]:
    """Return the settings of minibatch SGD, whose workers divide a global batch among them."""
    return ("algorithm=all_reduce", f"algorithm.batch_size=${{per_worker:{global_batch}}}", f"{RATE}={learning_rate}")


LECTURE = Lecture(
    machine=("hardware=sim_numa2", "hardware.num_workers=1,2,4,8,16"),
    on_real_hardware=(
        f"hardware.num_workers={','.join(map(str, list_real_workers()))}",
        "seed=0,1,2",  # a run takes less than a second, so one timing is not enough
    ),
    sweep=("budget.until_target=true", "budget.observations=4"),
    parts={
        "word2vec/hogwild": (*WORD_VECTORS, *SHARED_MODEL, f"{RATE}=0.1"),
        "logistic_regression/hogwild": (*REGRESSION, *SHARED_MODEL, f"{RATE}=2"),
        "word2vec/minibatch": (*WORD_VECTORS, *list_minibatch_settings(8192, learning_rate=512)),
        "logistic_regression/minibatch": (*REGRESSION, *list_minibatch_settings(2048, learning_rate=2048)),
    },
    general_parts=("logistic_regression/hogwild", "logistic_regression/minibatch"),
    draw=draw,
    lesson=lesson,
)
