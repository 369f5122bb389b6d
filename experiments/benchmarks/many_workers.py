"""Measures the host's time for a simulated worker's step, on 8 to 1,024 workers, beside a bare loop and Apple's pfl.

    pip install pfl
    python -m experiments.benchmarks.many_workers [steps | start] [--repeats 5] [--picture host_time.svg]

    steps   the processor time of one batch of one worker, over that of a bare loop without `torch.optim`, which runs
            before and after each case. It includes messages and the server, but neither the start nor evaluations.
            The problem is `digits_mlp` with batches of 16, except in the case `mnist1d`, which is `all_reduce`.
            `federated` and pfl run FedAvg with 100 clients, 10 in a round, and 5 local epochs. pfl has no clock.
    start   the wall time of a whole command of two steps on 512 workers, over that on 8. On a Xeon (2.0 GHz) it was
            2.4 for `all_reduce`, and 2.9 for `gossip`.

Each figure is the median of the repeats' ratios. It needs idle cores.
"""

# ruff: noqa: PLC0415 - pfl is no dependency
import argparse
import io
import json
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import redirect_stdout
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import numpy as np
import plotly.graph_objects as go
import torch

from experiments import pictures
from experiments.benchmarks.commands import run_command
from harness.core.program.program import Program
from harness.environment.patching import patch
from harness.problems.base import Problem
from harness.settings.build import build
from harness.settings.composing import composed

ALGORITHMS = ("all_reduce", "gossip")
WORKERS = (8, 32, 128, 512, 1024)
TINY = ["problem=digits_mlp", "algorithm.batch_size=16"]
CLIENTS = 100
COHORT = 10
LOCAL_EPOCHS = 5
ROUND_STEPS = COHORT * LOCAL_EPOCHS  # a client's samples fit into one batch
TIMED_STEPS = 1000  # about this many steps of a case are timed, but at least two whole rounds
BARE_S = 0.5  # the length of one bare loop
CPU = torch.device("cpu")


def time_bare_step(problem: Problem, batch_size: int) -> float:
    """Return the processor seconds of a step of SGD that is written by hand."""
    model = problem.build_model(CPU, 0)
    parameters = list(model.parameters())
    batches = torch.randint(problem.num_samples, (20, batch_size)).unbind()
    steps = 0
    begin_s = time.process_time()
    while time.process_time() < begin_s + BARE_S:
        for batch in batches:
            problem.loss(model, batch).backward()
            with torch.no_grad():
                for parameter in parameters:
                    assert parameter.grad is not None
                    parameter.add_(parameter.grad, alpha=-0.01)
                    parameter.grad = None
        steps += len(batches)
    return (time.process_time() - begin_s) / steps


def time_step(problem: Any, train: Callable[[int], None], round_steps: int) -> float:
    """Return the mean processor seconds from one loss to the next, over whole rounds without the first and the last.

    Args:
        train: trains for at least a given number of steps.
        round_steps: the steps of all workers in one round.
    """
    stamps_s = []  # the processor time at which each step, of any worker, begins to compute its loss
    objective = type(problem).objective

    def stamp_objective(*arguments: Any) -> torch.Tensor:
        stamps_s.append(time.process_time())
        return objective(*arguments)

    timed_steps = round_steps * max(2, TIMED_STEPS // round_steps)
    with patch(type(problem), "objective", stamp_objective):
        train(timed_steps + 3 * round_steps)  # with room for the first and the last round, which are not timed
    end = len(stamps_s) - round_steps - 1  # the last loss before the last round
    return (stamps_s[end] - stamps_s[end - timed_steps]) / timed_steps


def train_simulated(parts: dict[str, Any], steps: int) -> None:
    """Execute an algorithm on simulated hardware for this many steps in all. `parts` is a result of `build_parts`."""
    algorithm = parts["algorithm"]
    problem = parts["problem"]
    samples = steps * algorithm.batch_size
    preflight = algorithm.preflight(problem, parts["hardware"].workers_offered, samples / problem.num_samples)
    data = parts["data"]
    run = Program(algorithm, problem, data, seed=0, budget_samples=samples, milestones=[samples], preflight=preflight)
    if failure := parts["hardware"].execute(run, lambda samples: None).failure:
        raise failure


def train_in_pfl(parts: dict[str, Any], steps: int) -> None:
    """Run FedAvg in pfl 0.6, with the same model, data and settings as `federated`."""
    from pfl.aggregate.simulate import SimulatedBackend
    from pfl.algorithm import FederatedAveraging, NNAlgorithmParams
    from pfl.data.federated_dataset import FederatedDataset
    from pfl.data.sampling import get_user_sampler
    from pfl.hyperparam import NNEvalHyperParams, NNTrainHyperParams
    from pfl.model.pytorch import PyTorchModel

    problem = parts["problem"]
    algorithm = parts["algorithm"]
    module = problem.build_model(CPU, 0)
    module.loss = lambda inputs, labels: problem.objective(module(inputs), labels.long())
    module.metrics = lambda inputs, labels: {}
    shards = torch.arange(problem.num_samples).tensor_split(CLIENTS)
    clients = {number: list(map(np.asarray, problem.gather(shard))) for number, shard in enumerate(shards)}
    data = FederatedDataset.from_slices(clients, get_user_sampler("random", list(clients)))
    model = PyTorchModel(module, torch.optim.SGD, torch.optim.SGD(module.parameters(), lr=1.0))
    # The arguments are the rounds, the rounds between evaluations, and the clients for training and for validation.
    rounds = NNAlgorithmParams(steps // ROUND_STEPS, sys.maxsize, COHORT, None)
    local = NNTrainHyperParams(
        local_batch_size=algorithm.batch_size,
        local_num_epochs=LOCAL_EPOCHS,
        local_learning_rate=algorithm.learning_rate,
    )
    with redirect_stdout(io.StringIO()):
        FederatedAveraging().run(rounds, SimulatedBackend(data, data), model, local, NNEvalHyperParams(None))


def build_parts(algorithm: str, workers: int, *overrides: str) -> dict[str, Any]:
    """Return the components of a simulated run, by their config group."""
    hardware = ["hardware=sim_ethernet", f"hardware.num_workers={workers}"]
    config = composed([f"algorithm={algorithm}", *hardware, "tracking=none", *overrides])
    return {key: build(config[key], key) for key in ("algorithm", "problem", "data", "hardware")}


def measure_steps(repeats: int) -> dict[str, float]:
    """Return each case's step over a bare step, and the microseconds of a bare step of the tiny model."""
    if find_spec("pfl") is None:
        sys.exit("error: the steps are compared with those of pfl: pip install pfl")
    federated = build_parts("federated", COHORT, *TINY)
    # A case is a function that trains, the parts of its run, and the steps of all workers in one round.
    cases = {"federated": (train_simulated, federated, ROUND_STEPS), "pfl": (train_in_pfl, federated, ROUND_STEPS)}
    cases["mnist1d"] = train_simulated, build_parts("all_reduce", 8, "problem=mnist1d"), 8
    for name in ALGORITHMS:
        cases |= {f"{name}:{count}": (train_simulated, build_parts(name, count, *TINY), count) for count in WORKERS}
    figures = defaultdict(list)
    for _ in range(repeats):
        for name, (train, parts, round_steps) in cases.items():
            time_bare = partial(time_bare_step, parts["problem"], parts["algorithm"].batch_size)
            before_s = time_bare()
            step_s = time_step(parts["problem"], partial(train, parts), round_steps)
            bare_s = (before_s + time_bare()) / 2
            figures[name].append(step_s / bare_s)
            if name != "mnist1d":  # all other cases have the tiny model
                figures["bare_step_us"].append(bare_s * 1e6)
        figures["federated_over_pfl"].append(figures["federated"][-1] / figures["pfl"][-1])
    return {name: round(statistics.median(values), 2) for name, values in figures.items()}


def time_command(algorithm: str, workers: int, folder: Path) -> float:
    """Return the wall seconds of a command of two steps."""
    run = "problem=digits_mlp hardware=sim_ethernet algorithm.batch_size=2 budget.steps=2 baseline=none tracking=files"
    begin_s = time.perf_counter()
    run_command([f"algorithm={algorithm}", *run.split(), f"hardware.num_workers={workers}"], folder)
    return time.perf_counter() - begin_s


def measure_start(repeats: int) -> dict[str, float]:
    """Return the time of each algorithm's command on 512 workers, over that on 8."""
    ratios = {}
    with tempfile.TemporaryDirectory() as folder:
        for name in ALGORITHMS:
            time_on = partial(time_command, name, folder=Path(folder))
            time_on(512)  # it fills the caches of compiled code
            ratios[name] = round(statistics.median(time_on(512) / time_on(8) for _ in range(repeats)), 2)
    return ratios


def draw_steps(figures: dict[str, float]) -> go.Figure:
    """Draw the result of `measure_steps`. Each ratio is multiplied by the median bare step."""
    bare_ms = figures["bare_step_us"] / 1e3
    figure = go.Figure()
    for name in ALGORITHMS:
        figure.add_scatter(x=WORKERS, y=[figures[f"{name}:{count}"] * bare_ms for count in WORKERS], name=name)
    for name, symbol in (("federated", "square"), ("pfl", "diamond")):
        marker = {"symbol": symbol, "size": 10}
        figure.add_scatter(x=[COHORT], y=[figures[name] * bare_ms], name=name, mode="markers", marker=marker)
    line = {"dash": "dash", "color": "grey"}
    figure.add_scatter(x=WORKERS, y=[bare_ms] * len(WORKERS), name="bare loop", mode="lines", line=line)
    figure.update_xaxes(title="simulated workers, or clients in a round", type="log", tickvals=WORKERS)
    figure.update_yaxes(title="host ms for one worker's step", rangemode="tozero")
    return figure.update_layout(template="plotly_white", width=700, height=360, margin={"t": 20, "b": 60})


def main() -> None:
    """Print one JSON line."""
    parts = {"steps": measure_steps, "start": measure_start}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", nargs="?", choices=parts, help="both, unless one is named")
    parser.add_argument("--repeats", type=int, default=5)
    parser.add_argument("--picture", type=Path, help="an SVG file for the figure of the steps")
    options = parser.parse_args()
    torch.set_num_threads(1)
    names = [options.part] if options.part else list(parts)
    figures = {name: parts[name](options.repeats) for name in names}
    print(json.dumps({"benchmark": "many_workers", **figures}))
    if options.picture and "steps" in figures:
        pictures.save(draw_steps(figures["steps"]), options.picture)


if __name__ == "__main__":
    main()
