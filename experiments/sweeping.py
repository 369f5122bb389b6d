"""Runs the cases of an experiment in virtual time, saves what they measure, and draws the picture.

    python -m experiments.<name>               run every case, write results.jsonl and picture.svg, print the figures
    python -m experiments.<name> key=value     the same with other settings; the files go to runs/experiments/<name>
    python -m experiments.<name> --draw        draw the picture of results.jsonl again, and print its figures

Cases run in parallel, one process per core. A row of `results.jsonl` has a case's labels, then keys of
docs/reference/metrics.md from the run's summary, rounded to six digits.
"""

import argparse
import json
import math
import statistics
import sys
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import permutations
from pathlib import Path
from typing import Any

import plotly.graph_objects as go
import torch
from rich.console import Console

from experiments.pictures import save
from harness.commands.run.hydra_main import MISTAKES, sentence
from harness.commands.sweeps.pool import in_parallel
from harness.errors import Diverged, UserError
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.execute import execute_setup
from harness.runner.identity import describe_run
from harness.settings.composing import composed
from harness.terminal.progress import Progress

Row = dict[str, Any]
Figures = dict[str, Any]  # the numbers that an experiment's README quotes, by name
SEEDS = (0, 1, 2)
FIXED = ("hardware=sim_ethernet", "hardware/compute=fixed", "problem=digits_mlp", "tracking=none", "baseline=none")
FEW_ROWS = ("budget.observations=2",)  # extra evaluations (probes) find where the target is reached, so two suffice
TO_TARGET = (*FEW_ROWS, "budget.until_target=true")  # for a case that only measures the time or epochs to the target
KEYS = (
    "run/status",
    "run/num_workers",
    "run/num_servers",
    "target/time_s",
    "stat/epochs_to_target",
    "stat/steps_to_target",
    "target/samples_per_s",
    "perf/samples_per_s",
    "perf/time_per_epoch_s",
    "perf/compute_frac",
    "perf/comm_frac",
    "perf/idle_frac",
    "perf/overlap_frac",
    "progress/epoch",
    "progress/update",
    "comm/bytes_per_update",
    "mem/parameter_bytes_max",
    "mem/gradient_bytes_max",
    "mem/optimizer_bytes_max",
    "mem/activation_bytes_max",
    "async/staleness_mean",
    "async/dropped_mean",
    "predicted/step_s",
    "predicted/tokens_per_s_per_device",
    "predicted/mfu",
    "predicted/exposed_comm_frac",
    "predicted/bubble_frac",
    "predicted/peak_memory_bytes_max",
    "predicted/simulated_ranks",
    "pipeline/bubble_frac",
)


@dataclass(frozen=True)
class Case:
    """One run of an experiment.

    Args:
        labels: the values that distinguish it from the other runs.
        overrides: settings in the form of run.py, beyond `FIXED`.
        keys: the keys of the summary that its row has beyond `KEYS`.
        history: keys whose values at all evaluation points its row has, as `history/<key>`.
    """

    labels: Row
    overrides: tuple[str, ...]
    keys: tuple[str, ...] = ()
    history: tuple[str, ...] = ()

    def row(self, *overrides: str) -> Row:
        """Run the case in this process, with further overrides, and return its row.

        A run that diverges has a row without a target. A prediction that does not fit into memory also has a row, with
        the memory that it would need.

        Raises:
            TwinclockError: if the run fails in another way.
        """
        torch.set_num_threads(1)
        setup, _ = check_setup(build_setup(composed([*FIXED, *self.overrides, *overrides], as_hydra=True)))
        if setup.num_workers == 1:  # such a case is the reference of the others
            setup = replace(setup, hardware=setup.hardware.without_interleaving())
        outcome = execute_setup(setup, describe_run(setup, {}, None), "", Progress(Console(quiet=True)))
        is_expected = isinstance(outcome.failure, Diverged) or "predicted/peak_memory_bytes_max" in outcome.summary
        if outcome.failure is not None and not is_expected:
            raise outcome.failure
        summary = outcome.summary | {"run/status": outcome.status}
        row = self.labels | {key: _round_to_six_digits(summary[key]) for key in (*KEYS, *self.keys) if key in summary}
        for key in self.history:
            row[f"history/{key}"] = [_round_to_six_digits(point[key]) for point in outcome.rows]
        return row


@dataclass(frozen=True)
class Experiment:
    """A published behaviour, reproduced by runs, numbers and a picture.

    Args:
        folder: the folder of its files, whose name is also the experiment's.
        figures: computes, from all rows, the numbers that its README quotes.
        draw: draws the picture of all rows.
    """

    folder: Path
    cases: Sequence[Case]
    figures: Callable[[Sequence[Row]], Figures]
    draw: Callable[[Sequence[Row]], go.Figure]

    @property
    def results(self) -> Path:
        """The file with a row for each case."""
        return self.folder / "results.jsonl"

    @property
    def picture(self) -> Path:
        """The picture of the results."""
        return self.folder / "picture.svg"

    def rows(self) -> list[Row]:
        """Return the rows of the last run of all cases."""
        return [json.loads(line) for line in self.results.read_text(encoding="utf-8").splitlines()]

    def changed(self, settings: Sequence[str]) -> Experiment:
        """Return the same experiment with other settings in every case; its files go to runs/experiments.

        Raises:
            UserError: if a setting is one that distinguishes the cases.
        """
        for setting in settings:
            key, separator, value = setting.partition("=")
            if not separator:
                raise UserError(f"{key} is no setting: write key=value")
            if key in self._list_varied_settings():
                raise UserError(f"{key} is what this experiment varies: leave it out, got {value}")
        cases = [replace(case, overrides=(*case.overrides, *settings)) for case in self.cases]
        return replace(self, cases=cases, folder=Path("runs", "experiments", self.folder.name))

    def _list_varied_settings(self) -> set[str]:
        """Return the settings that differ between cases."""
        settings_by_case = []
        for case in self.cases:
            settings_by_case.append(dict(override.split("=", 1) for override in case.overrides))
        varied: set[str] = set()
        for settings, other in permutations(settings_by_case, 2):
            varied |= {key for key in settings if other.get(key) != settings[key]}
        return varied

    def main(self, arguments: Sequence[str]) -> int:
        """Run the command; return the exit status."""
        parser = argparse.ArgumentParser(f"python -m experiments.{self.folder.name}", allow_abbrev=False)
        parser.add_argument("settings", nargs="*", metavar="key=value", help="a setting of every run")
        parser.add_argument("--draw", action="store_true", help="run nothing: draw results.jsonl again")
        options = parser.parse_args(arguments)
        try:
            experiment = self.changed(options.settings) if options.settings else self
            if not options.draw:
                experiment.keep(run(experiment.cases))
            save(experiment.draw(experiment.rows()), experiment.picture)
        except MISTAKES as error:
            print(f"error: {sentence(error)}", file=sys.stderr)
            return 1
        print(json.dumps(experiment.figures(experiment.rows())))
        return 0

    def keep(self, rows: Sequence[Row]) -> None:
        """Write the results."""
        self.folder.mkdir(parents=True, exist_ok=True)
        self.results.write_text("".join(f"{json.dumps(row)}\n" for row in rows), encoding="utf-8")


def run(cases: Sequence[Case]) -> list[Row]:
    """Run all cases in parallel, and return their rows."""
    needs_devices = any("hardware.values_on=cuda" in case.overrides for case in cases)
    return in_parallel(Case.row, cases, needs_devices)


def choose_best(rows: Sequence[Row], label: str, key: str) -> list[Row]:
    """Return the rows with the best value of a label, such as a learning rate. It has the lowest mean of `key`.

    A value counts only if all its rows have the key, so one seed that misses the target rules it out.

    Raises:
        UserError: if no value counts.
    """
    means = {row[label]: mean(rows, key, **{label: row[label]}) for row in rows}
    reached = [value for value in means if math.isfinite(means[value])]
    if not reached:
        raise UserError(f"no {label} of {list(means)} reaches the target with every seed: raise target.loss")
    return where(rows, **{label: min(reached, key=means.__getitem__)})


def where(rows: Iterable[Row], **labels: object) -> list[Row]:
    """Return the rows with these labels."""
    return [row for row in rows if all(row.get(name) == value for name, value in labels.items())]


def mean(rows: Iterable[Row], key: str, **labels: object) -> float:
    """Return the mean of a key over the rows with these labels, such as all seeds; nan if one of them lacks the key."""
    values = [row.get(key, math.nan) for row in where(rows, **labels)]
    assert values, f"no row with {labels}"
    return statistics.fmean(values)


def short(figures: Any) -> Any:
    """Return the figures with all numbers rounded to three digits, at any depth."""
    if isinstance(figures, dict):
        return {name: short(value) for name, value in figures.items()}
    if isinstance(figures, list):
        return [short(value) for value in figures]
    return float(f"{figures:.3g}") if isinstance(figures, float) else figures


def _round_to_six_digits(value: Any) -> Any:
    return float(f"{value:.6g}") if isinstance(value, float) else value
