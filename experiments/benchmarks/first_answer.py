"""Measures how fair and how costly the first answer is that default settings give for five users' models.

    python -m experiments.benchmarks.first_answer [MODEL ...] [--parts flattery sweep_trials row_trials tuning_cost]

The models are in `own_models/`, and come without a learning rate, a batch size or a target. The *sweep* trains one of
them by `ddp` and `local_sgd` on 4 and 16 workers of `sim_ethernet`. Every part but `row_trials` needs that sweep.
Each command runs one job at a time, and starts without kept searches or baselines. The README's model is measured only
if it is named, as `readme`.

`flattery` is the speedup that the sweep reports for its fastest row, divided by that row's speedup over one worker with
the best batch and rate of a grid. This equals the baseline's virtual time to the target, divided by the grid's best
time. `flattery_of_settings` leaves out the luck of the baseline's seed. It scores the baseline's batch and rate as the
grid scores its best cell, and divides the first score by the second.

The grid trains in plain PyTorch, and counts the samples to the sweep's target by the rule of `harness/crossing.py`.
Short runs of `algorithm=sgd` give the virtual seconds of a sample at each batch. The batches are the powers of 2 from 8
to 1,024, and the rates are the baseline's times any power of 2. With one seed, the search spreads from the baseline's
cell to the eight neighbours of every cell that takes at most 1.5 times the best time so far. It cuts off slower trials.
The three fastest cells get two more seeds, and the lowest mean wins. A score is the median time of five other seeds, so
the luck that has chosen a cell does not count.

`sweep_trials` is the number of samples of all trials, divided by the samples that the rows and the baseline need to
reach the target. `row_trials` is the same for a single run of `local_sgd` on 4 workers. A row that misses the target
adds nothing to the divisor, and is listed in `sweep_missed` or `row_missed`.

`tuning_cost` is the CPU time of a tuning of the sweep's rows, divided by that of the sweep with a budget of ten epochs
and the baseline's rate typed.

The benchmark prints the figures of each model to stderr when they are known. At the end it prints one JSON line with
all figures, their medians and their worst values. A figure is null if it cannot be measured, as when the baseline
misses the target. It then counts as the worst.
"""

import argparse
import json
import math
import os
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import product
from pathlib import Path
from statistics import fmean, median
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

import torch
from hydra.utils import instantiate
from omegaconf import OmegaConf
from torch import nn
from torch.utils.data import TensorDataset

import twinclock
from harness.crossing import find_crossing
from harness.problems.evaluation.classes import subset

STUDY = Path(__file__).with_name("own_models")
USUAL_MODELS = {"textures": "momentum", "phrases": "adamw", "prices": "sgd", "signals": "adamw", "ratings": "momentum"}
MODELS = USUAL_MODELS | {"readme": "adamw"}  # each with its optimizer
OPTIMIZERS: dict[str, Callable[..., torch.optim.Optimizer]] = {  # with the settings of conf/algorithm/optimizer
    "sgd": torch.optim.SGD,
    "momentum": partial(torch.optim.SGD, momentum=0.9),
    "adamw": partial(torch.optim.AdamW, betas=(0.9, 0.999), eps=1e-8, weight_decay=0.01),
}
PARTS = ("flattery", "sweep_trials", "row_trials", "tuning_cost")
FIGURES = ("flattery", "flattery_of_settings", "sweep_trials", "row_trials", "tuning_cost")

SWEEP = ("algorithm=ddp,local_sgd", "hardware.num_workers=4,16")
SWEEP_ROWS = ("ddp:4", "ddp:16", "local_sgd:4", "local_sgd:16")
SINGLE_RUN = ("algorithm=local_sgd", "hardware.num_workers=4")
SINGLE_ROW = "local_sgd:4"

BATCH_SIZES = (8, 16, 32, 64, 128, 256, 512, 1024)
EVALUATED_SAMPLES = 1024  # as in conf/problem/custom.yaml
EVALUATION_GROWTH = 1.1  # the samples grow by this factor between two evaluations, as with target.resolution=0.1
PROMISING = 1.5  # the search tries the neighbours of a cell whose time is within this factor of the best
LONGEST = 4  # a trial misses the target if it needs more than this many times the baseline's time
FINALISTS = 3
SEARCH_SEED = 1
FINAL_SEEDS = (2, 3)
SCORING_SEEDS = (4, 5, 6, 7, 8)

type Summary = Mapping[str, Any]


class GridCell(NamedTuple):
    """The batch size and the learning rate with which one worker trains."""

    batch_size: int
    rate: float


@dataclass(frozen=True)
class FirstAnswer:
    """The results of a sweep or a single run, and the cost of its search.

    Args:
        reached: the summary of each row that has reached the target.
        baseline: the settings of the fastest row's baseline; None unless that row has a speedup to the target.
        trial_samples: the samples on which all trials have trained.
    """

    reached: Mapping[str, Summary]
    baseline: GridCell | None
    trial_samples: int


@dataclass(frozen=True)
class PlainModel:
    """A model with its data, its loss and its optimizer, which trains without Twinclock."""

    build_model: Callable[[], nn.Module]
    build_optimizer: Callable[..., torch.optim.Optimizer]
    loss: nn.Module
    dataset: TensorDataset
    test_dataset: TensorDataset | None

    def count_samples(self, cell: GridCell, seed: int, metric: str, target: float, most_samples: float) -> float:
        """Return the samples to the target; infinity if training diverges, or has not got there by `most_samples`."""
        evaluated = {"train/loss": self.dataset, "eval/loss": self.test_dataset}[metric]
        assert evaluated is not None
        evaluated_batch = evaluated[subset(len(evaluated), EVALUATED_SAMPLES, seed=0)]  # the samples that a run uses
        torch.manual_seed(seed)
        model = self.build_model()
        optimizer = self.build_optimizer(model.parameters(), lr=cell.rate)
        batches = self._draw_batches(cell.batch_size)
        samples = 0
        counts = [samples]
        gaps = [self._evaluate(model, *evaluated_batch) - target]
        while True:
            while samples <= EVALUATION_GROWTH * counts[-1]:
                inputs, targets = next(batches)
                optimizer.zero_grad()
                self.loss(model(inputs), targets).backward()
                optimizer.step()
                samples += cell.batch_size
            counts.append(samples)
            gaps.append(self._evaluate(model, *evaluated_batch) - target)
            if not math.isfinite(gaps[-1]):
                return math.inf
            crossing = find_crossing(counts, gaps)
            if crossing is None and samples >= most_samples:
                return math.inf
            if crossing is not None and crossing.is_decided:
                return max(crossing.samples, cell.batch_size)  # no model exists part of the way through a step

    def _draw_batches(self, batch_size: int) -> Iterator[tuple[torch.Tensor, ...]]:
        """Yield batches without end, as a DataLoader does with `shuffle` and `drop_last`."""
        while True:
            for indices in torch.randperm(len(self.dataset)).split(batch_size):
                if len(indices) == batch_size:
                    yield self.dataset[indices]

    @torch.no_grad()
    def _evaluate(self, model: nn.Module, inputs: torch.Tensor, targets: torch.Tensor) -> float:
        model.eval()
        loss = self.loss(model(inputs), targets).item()
        model.train()
        return loss


@dataclass(frozen=True)
class PlainGrid:
    """The virtual times in which one worker reaches a target, for any batch size and learning rate.

    Args:
        sample_s: the virtual seconds of a sample at each batch size.
        longest_s: the time after which a trial has missed the target.
    """

    model: PlainModel
    metric: str
    target: float
    sample_s: Mapping[int, float]
    longest_s: float

    def time_trial(self, cell: GridCell, seed: int, limit_s: float = math.inf) -> float:
        """Return the virtual seconds to the target, or infinity if the trial misses it or is cut off at `limit_s`."""
        sample_s = self.sample_s[cell.batch_size]
        most_samples = min(limit_s, self.longest_s) / sample_s
        return sample_s * self.model.count_samples(cell, seed, self.metric, self.target, most_samples)

    def find_best_cell(self, start: GridCell) -> GridCell:
        """Return the fastest cell that the search finds when it spreads from `start`."""
        nearest_size = min(BATCH_SIZES, key=lambda size: abs(math.log(size / start.batch_size)))
        first = GridCell(nearest_size, start.rate)
        times_s = {first: self.time_trial(first, SEARCH_SEED)}
        waiting = [first]
        while waiting:
            cell = min(waiting, key=times_s.__getitem__)
            if times_s[cell] > PROMISING * min(times_s.values()):
                break
            waiting.remove(cell)
            for neighbour in list_neighbours(cell):
                if neighbour not in times_s:
                    times_s[neighbour] = self.time_trial(neighbour, SEARCH_SEED, PROMISING * min(times_s.values()))
                    if math.isfinite(times_s[neighbour]):
                        waiting.append(neighbour)
        means_s = {}
        for cell in sorted(times_s, key=times_s.__getitem__)[:FINALISTS]:
            further_s = [self.time_trial(cell, seed) for seed in FINAL_SEEDS]
            means_s[cell] = fmean([times_s[cell], *further_s])
        return min(means_s, key=means_s.__getitem__)

    def score_cell(self, cell: GridCell) -> float:
        """Return the median virtual seconds to the target, over seeds that the search has not used."""
        return median(self.time_trial(cell, seed) for seed in SCORING_SEEDS)


def list_neighbours(cell: GridCell) -> list[GridCell]:
    """Return the cells within a factor of 2 in both settings. Larger ones come first, since they often prune others."""
    neighbours = []
    for batch_size, factor in product((2 * cell.batch_size, cell.batch_size, cell.batch_size // 2), (2, 1, 0.5)):
        if batch_size in BATCH_SIZES:
            neighbours.append(GridCell(batch_size, factor * cell.rate))
    return neighbours


def load_plain_model(name: str) -> PlainModel:
    """Return the model that a problem's YAML file names. `STUDY` must be on Python's path."""
    problem = OmegaConf.load(STUDY / "problem" / f"{name}.yaml")
    return PlainModel(
        build_model=partial(instantiate, problem.model),
        build_optimizer=OPTIMIZERS[MODELS[name]],
        loss=instantiate(problem.loss),
        dataset=instantiate(problem.dataset),
        test_dataset=instantiate(problem.test_dataset) if "test_dataset" in problem else None,
    )


def list_settings(name: str, runs_dir: Path) -> list[str]:
    """Return the settings that all commands for a model share."""
    problem = [f"problem={name}", f"algorithm/optimizer={MODELS[name]}"]
    return [*problem, "hardware=sim_ethernet", "tracking=files", f"runs_dir={runs_dir}"]


def run_sweep(name: str, runs_dir: Path, *settings: str) -> list[Path]:
    """Run a sweep, and return the folders of the jobs that have a summary."""
    folder = runs_dir / "sweep"
    launching = ["hydra.sweeper.n_jobs=1", f"hydra.sweep.dir={folder}"]
    twinclock.sweep(*list_settings(name, runs_dir), *settings, *launching, config_dir=STUDY, quiet=True)
    return [file.parent for file in folder.glob("*/summary.json")]


def read_json(file: Path) -> dict[str, Any]:
    """Return the contents of a JSON file."""
    return json.loads(file.read_text(encoding="utf-8"))


def find_fastest_row(reached: Mapping[str, Summary]) -> str:
    """Return the name of the row with the shortest time to the target."""
    return min(reached, key=lambda row: reached[row]["target/time_s"])


def read_answer(folders: Sequence[Path], runs_dir: Path) -> FirstAnswer:
    """Return the answer of the runs in some folders, with all trials that are kept under `runs_dir`."""
    reached = {}
    manifests = {}
    for folder in folders:
        summary = read_json(folder / "summary.json")
        manifest = read_json(folder / "manifest.json")
        if summary.get("target/reached"):
            row = f"{manifest['tags'][0]}:{manifest['num_workers']}"
            reached[row] = summary
            manifests[row] = manifest
    baseline = None
    if reached and "speedup/time_to_target" in reached[find_fastest_row(reached)]:
        searched = manifests[find_fastest_row(reached)]["searched"]
        baseline = GridCell(searched["baseline_batch_size"], searched["baseline_rate"])
    trial_samples = 0
    for file in runs_dir.glob("searches/*/trials.jsonl"):
        trial_samples += sum(json.loads(line)["samples"] for line in file.read_text(encoding="utf-8").splitlines())
    return FirstAnswer(reached, baseline, trial_samples)


def time_samples(name: str, runs_dir: Path, batch_sizes: set[int]) -> dict[int, float]:
    """Return the virtual seconds of a sample on one worker, at each batch size."""
    batches = "algorithm.batch_size=" + ",".join(map(str, sorted(batch_sizes)))
    one_worker = ["algorithm=sgd", "hardware.num_workers=1", "baseline=none"]
    short = ["algorithm.learning_rate=1e-6", "budget.steps=4", "budget.observations=2"]  # no model diverges there
    sample_s = {}
    for folder in run_sweep(name, runs_dir, *one_worker, *short, batches):
        batch_size = read_json(folder / "manifest.json")["config"]["algorithm"]["batch_size"]
        sample_s[batch_size] = 1 / read_json(folder / "summary.json")["perf/samples_per_s"]
    return sample_s


def measure_flattery(name: str, model: PlainModel, answer: FirstAnswer, runs_dir: Path) -> dict[str, float]:
    """Return the baseline's time and the score of its settings, each divided by the score of the grid's best cell."""
    unmeasured = {"flattery": math.inf, "flattery_of_settings": math.inf}
    if answer.baseline is None:
        return unmeasured
    fastest = answer.reached[find_fastest_row(answer.reached)]
    baseline_s = fastest["target/time_s"] * fastest["speedup/time_to_target"]
    sample_s = time_samples(name, runs_dir, {*BATCH_SIZES, answer.baseline.batch_size})
    grid = PlainGrid(model, fastest["target/metric"], fastest["target/value"], sample_s, LONGEST * baseline_s)
    best = grid.find_best_cell(answer.baseline)
    best_s = grid.score_cell(best)
    if math.isinf(best_s):
        return unmeasured
    settings_s = best_s if best == answer.baseline else grid.score_cell(answer.baseline)
    return {"flattery": baseline_s / best_s, "flattery_of_settings": settings_s / best_s}


def measure_trials(answer: FirstAnswer, epoch_samples: int) -> float:
    """Return the samples of all trials, divided by those that the rows and their baseline need for the target."""
    if answer.baseline is None or not answer.trial_samples:  # a ratio of 0 would hide that no trial was recorded
        return math.inf
    fastest = answer.reached[find_fastest_row(answer.reached)]
    epochs = fastest["stat/epochs_to_target"] * fastest["stat/efficiency_ratio"]  # of the baseline
    epochs += sum(summary["stat/epochs_to_target"] for summary in answer.reached.values())
    return answer.trial_samples / (epochs * epoch_samples)


def read_cpu_s() -> float:
    """Return the CPU seconds of all child processes that have ended. Each sweep and each tuning is such a process."""
    times = os.times()
    return times.children_user + times.children_system


def measure_tuning_cost(name: str, answer: FirstAnswer, folder: Path) -> float:
    """Return the CPU time of a tuning, divided by that of a sweep of ten epochs at the baseline's rate."""
    if answer.baseline is None:
        return math.inf
    begin_s = read_cpu_s()
    try:
        run_sweep(name, folder / "typed", *SWEEP, "budget.epochs=10", f"algorithm.learning_rate={answer.baseline.rate}")
    except twinclock.Diverged:  # the rate suits the baseline's batch, which may be much larger than that of the rows
        return math.inf
    sweep_s = read_cpu_s() - begin_s
    begin_s = read_cpu_s()
    twinclock.tune(*list_settings(name, folder / "tuning"), *SWEEP, jobs=1, config_dir=STUDY, quiet=True)
    return (read_cpu_s() - begin_s) / sweep_s


def measure_model(name: str, parts: Sequence[str], folder: Path) -> dict[str, Any]:
    """Return the figures of some parts for one model. A figure that cannot be measured is infinite."""
    model = load_plain_model(name)
    figures: dict[str, Any] = {}
    if "row_trials" in parts:
        result = twinclock.run(*list_settings(name, folder / "row"), *SINGLE_RUN, config_dir=STUDY, quiet=True)
        assert result.folder is not None
        answer = read_answer([result.folder], folder / "row")
        figures["row_trials"] = measure_trials(answer, len(model.dataset))
        figures["row_missed"] = [] if answer.reached else [SINGLE_ROW]
    if set(parts) == {"row_trials"}:
        return figures
    answer = read_answer(run_sweep(name, folder / "default", *SWEEP), folder / "default")
    figures["sweep_missed"] = [row for row in SWEEP_ROWS if row not in answer.reached]
    if "sweep_trials" in parts:
        figures["sweep_trials"] = measure_trials(answer, len(model.dataset))
    if "flattery" in parts:
        figures |= measure_flattery(name, model, answer, folder / "timing")
    if "tuning_cost" in parts:
        figures["tuning_cost"] = measure_tuning_cost(name, answer, folder)
    return figures


def round_figures(figures: Mapping[str, Any]) -> dict[str, Any]:
    """Return the figures with two decimals, and with None for infinity, which JSON lacks."""
    rounded = dict(figures)
    for key in figures.keys() & FIGURES:
        rounded[key] = round(figures[key], 2) if math.isfinite(figures[key]) else None
    return rounded


def main() -> None:
    """Print the figures of the models that are named, or of all."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("models", nargs="*", choices=list(MODELS), help="the models to measure (default: five)")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS, help="the parts to run (default: all)")
    options = parser.parse_args()
    sys.path.append(str(STUDY))  # the YAML files name `my_models`
    torch.set_num_threads(1)
    by_model = {}
    for name in options.models or USUAL_MODELS:
        with TemporaryDirectory(prefix="twinclock-") as folder:
            by_model[name] = measure_model(name, options.parts, Path(folder))
        print(json.dumps({name: round_figures(by_model[name])}), file=sys.stderr)
    medians = {}
    worst = {}
    for key in FIGURES:
        values = [figures[key] for figures in by_model.values() if key in figures]
        if values:
            medians[key] = median(values)
            worst[key] = max(values)
    report = by_model | {"median": medians, "worst": worst}
    print(json.dumps({name: round_figures(figures) for name, figures in report.items()}))


if __name__ == "__main__":
    main()
