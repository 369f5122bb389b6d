"""The definition of a lecture: the settings of its sweep, its picture, and the sentence about what the runs show."""

import re
import subprocess
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from itertools import chain, product
from pathlib import Path
from statistics import fmean
from typing import Any

import plotly.graph_objects as go
from hydra.core.override_parser.overrides_parser import OverridesParser
from omegaconf import OmegaConf

from harness.compare.plots.catalogue import draw_plots, list_plots, overview
from harness.compare.ranking.lines import TARGET
from harness.compare.ranking.rows import RankingTable, tables
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.runs import read_runs
from harness.compare.text.answer import headlines
from harness.environment.sizes import JOBS
from harness.environment.system import allowed_cpus
from harness.errors import UserError
from harness.settings.composing import composed, quoted
from harness.settings.folders import folders
from harness.settings.mistakes import MISTAKES
from harness.settings.varied import num_values, parsed
from harness.terminal.numbers import TIME_UNITS, choose_unit, written

RUN = Path(__file__).parents[2] / "run.py"
COMMON = ("tracking=files", "baseline=none")
WORKERS = "run/num_workers"
NUM_WORKERS = "hardware.num_workers"
MEMORY_POLICIES = ("hardware.memory_policy", "hardware.memory.memory_policy")  # of real and of simulated hardware
INTERRUPTED = 130  # the exit status of a sweep after Ctrl-C
THROUGHPUT = "perf/samples_per_s"
REAL_TIMES = "Real times vary, so trust only large differences, and only if no run was disturbed."
Row = Mapping[str, Any]  # the settings and the summary of one run; see `rows`


def draw_panels(rows: Sequence[Row]) -> go.Figure:
    """Return the first panels of the sweep's report as one figure."""
    table = _rank_rows(rows)
    needless = () if table.key == TARGET else ("speedup", "statistical_efficiency")  # no lesson without a target
    plots = [plot for plot in list_plots(table) if plot.is_panel and plot.setting and plot.quantity not in needless]
    return overview({plot.name: figure for plot, figure in draw_plots(table, plots)})


def conclude_sweep(rows: Sequence[Row]) -> str:
    """Return the sentences with which the sweep's report begins."""
    _, conclusion = next(headlines(_rank_rows(rows)))
    return conclusion


def _rank_rows(rows: Sequence[Row]) -> RankingTable:
    """Return the table of a lecture's runs. A lecture without a target is about throughput."""
    runs, _ = read_runs(row["run/directory"] for row in rows)
    return tables(runs, chooses_targets=False)[0]  # there is a table for each problem


@dataclass(frozen=True)
class Lecture:
    """A sweep with a picture and a sentence. By default they are those that any sweep gets.

    Args:
        machine: the hardware and its settings, in the form of run.py. A `hardware=...` of the user replaces them.
        sweep: all other settings; commas separate the values that are compared.
        draw: draws the rows of all runs, if the lecture needs another picture, such as one with a paper's formula.
        lesson: returns a sentence about what the picture shows.
        parts: settings that belong together, such as data and their target, by the name of a folder. The sweep runs
            once with each part.
        on_real_hardware: further settings for the case that the user chooses hardware that is not simulated.
        general_parts: the parts that run if the user changes the problem or the target; by default, all.
    """

    machine: Sequence[str]
    sweep: Sequence[str]
    draw: Callable[[Sequence[Row]], go.Figure] = draw_panels
    lesson: Callable[[Sequence[Row]], str] = conclude_sweep
    parts: Mapping[str, Sequence[str]] = field(default_factory=dict)
    on_real_hardware: Sequence[str] = ()
    general_parts: Sequence[str] = ()

    def arguments(self, settings: Sequence[str]) -> list[str]:
        """Return the command line of the sweep, with the user's settings last, since the last value counts."""
        machine = self.machine
        if any(setting.startswith("hardware=") for setting in settings):  # only the numbers of workers stay
            machine = [setting for setting in machine if setting.startswith("hardware.num_workers=")]
        is_real = any(re.match(r"hardware=(?!sim_)", setting) for setting in settings)
        for_real_hardware = self.on_real_hardware if is_real else ()
        return [*COMMON, *machine, *self.sweep, *for_real_hardware, *settings]

    def run(self, folder: Path, settings: Sequence[str]) -> int:
        """Run the sweep as `twinclock run -m` does; return the exit status, which is 0 if any part has succeeded."""
        if not self.parts:
            return self._run_part(folder, settings)
        part_names = self.choose_parts(settings)
        statuses = []
        for name, part in self.parts.items():
            if name not in part_names:
                print(f"\n{name}: this sweep is left out, since your settings are for another problem", flush=True)
                continue
            note = "this sweep's speedups have a baseline of its own, unlike those of the picture"
            print(f"\n{name}: {note}", flush=True)
            arguments = [*part, *settings]
            problems = self._choose_problems(name, settings)
            if problems:
                arguments = _replace_values(arguments, "problem", problems)
            status = self._run_part(folder / name, arguments)
            if status == INTERRUPTED:
                return status
            if status:
                print(f"\n{name}: this sweep has failed, so the lecture lacks some or all of its runs", flush=True)
            statuses.append(status)
        return statuses[0] if all(statuses) else 0

    def choose_parts(self, settings: Sequence[str]) -> list[str]:
        """Return the names of the parts to run, which are all unless the user's settings change the problem or target.

        Then they are the parts of the problems that the user has typed, or else the general parts.
        """
        if not any(re.match(r"[+~]*(problem|target)\b", setting) for setting in settings):
            return list(self.parts)
        matching = [name for name in self.parts if self._choose_problems(name, settings)]
        return matching or list(self.general_parts or self.parts)

    def _choose_problems(self, name: str, settings: Sequence[str]) -> list[str]:
        """Return the typed problems that a part trains: its own and, for a general part, those that no part has."""
        with_part = set()
        for part in self.parts.values():
            with_part.update(_list_values(part, "problem"))
        is_general = name in (self.general_parts or self.parts)
        problems = []
        for problem in _list_values(settings, "problem"):
            if problem in _list_values(self.parts[name], "problem") or (is_general and problem not in with_part):
                problems.append(problem)
        return problems

    def _run_part(self, folder: Path, settings: Sequence[str]) -> int:
        """Run a part, and return its exit status.

        One worker is the reference of the others, so it must not interleave its memory. If the hardware would, that
        worker gets a sweep of its own.
        """
        arguments = self.arguments(settings)
        counts = _list_values(arguments, NUM_WORKERS)
        larger_counts = [count for count in counts if count != "1"]
        local_policies = _choose_local_policies(arguments) if "1" in counts and larger_counts else []
        if not local_policies:
            return _run_sweep(folder, arguments)
        status = _run_sweep(folder / "one_worker", [*_replace_values(arguments, NUM_WORKERS, ["1"]), *local_policies])
        was_refused = status != 0 and not (folder / "one_worker").exists()
        if status == INTERRUPTED or was_refused:
            return status
        return _run_sweep(folder / "more_workers", _replace_values(arguments, NUM_WORKERS, larger_counts)) or status

    def words(self, rows: Sequence[Row]) -> str:
        """Return what the picture shows, how many runs it lacks, and over which settings it takes means."""
        sentences = [self.lesson(rows)]
        if not is_simulated(rows):
            sentences.append(REAL_TIMES)
        missed = sum(row.get("target/reached") is False for row in rows)
        if missed:
            sentences.append(f"{missed} of {len(rows)} runs missed their target.")
        averaged = self._list_averaged(rows)
        if averaged and self.lesson is not conclude_sweep:
            sentences.append(f"Each number is a mean over {' and '.join(averaged)}.")
        return "\n".join(sentences)

    def _list_averaged(self, rows: Sequence[Row]) -> list[str]:
        """Return the settings that differ between the runs, and that the lecture does not compare.

        Only the last word of a name counts, since real and simulated hardware keep a setting in different places.
        """
        compared = {"seed"}
        if self.general_parts:  # such a lecture has several problems, and keeps them apart
            compared.add("problem")
        settings = [*self.machine, *self.sweep, *chain(*self.parts.values())]
        for override in OverridesParser.create().parse_overrides(settings):
            if override.is_sweep_override():
                compared.add(override.key_or_group.rpartition(".")[2])
        averaged = []
        for name, value in rows[0]["varied"].items():
            differs = any(row["varied"].get(name, value) != value for row in rows)
            if differs and name.rpartition(".")[2] not in compared:
                averaged.append(name)
        return averaged


def _run_sweep(folder: Path, arguments: Sequence[str]) -> int:
    command = [sys.executable, str(RUN), "-m", f"hydra.sweep.dir={folder}", *arguments]
    return subprocess.run(command, check=False).returncode


def _list_values(arguments: Sequence[str], key: str) -> list[str]:
    """Return the values of the last argument with this key. What cannot be listed stays as typed, for the sweep.

    >>> _list_values(["seed=7", "seed=range(2)"], "seed"), _list_values(["problem=glob(*)"], "problem")
    (['0', '1'], ['glob(*)'])
    """
    with_key = [argument for argument in arguments if argument.startswith(f"{key}=")]
    if not with_key:
        return []
    with suppress(*MISTAKES):
        (override,) = parsed([quoted(with_key[-1])])
        if 1 < num_values(override) <= JOBS.most:
            return list(override.sweep_string_iterator())
    return [with_key[-1].partition("=")[2]]


def _replace_values(arguments: Sequence[str], key: str, values: Sequence[str]) -> list[str]:
    """Return the arguments with these values in every argument that has the key."""
    replacement = f"{key}={','.join(values)}"
    return [replacement if argument.startswith(f"{key}=") else argument for argument in arguments]


def _choose_local_policies(arguments: Sequence[str]) -> list[str]:
    """Return the overrides that turn the memory policy `interleave` into `first_touch`; [] if no run has it."""
    choices = [[f"{key}={value}" for value in _list_values(arguments, key)] for key in ("hardware", "hardware/memory")]
    users_folders = folders(arguments)[1:]
    policies: dict[str, list[str]] = {}  # the policies of the sweep's runs, by their key
    for chosen in product(*filter(None, choices)):
        with suppress(*MISTAKES):  # the sweep explains the mistake
            config = composed(chosen, users_folders[0] if users_folders else None)
            for key in MEMORY_POLICIES:
                default = OmegaConf.select(config, key)
                if default is not None:
                    policies.setdefault(key, []).extend(_list_values(arguments, key) or [default])
    overrides = []
    for key, values in policies.items():
        if "interleave" in values:
            local_values = ["first_touch" if value == "interleave" else value for value in values]
            overrides.append(f"{key}={','.join(dict.fromkeys(local_values))}")
    return overrides


def new_folder(name: str) -> Path:
    """Return the folder for the files of a lecture that begins now."""
    return Path("runs", "lectures", name, f"{datetime.now():%Y-%m-%d_%H-%M-%S}")


def rows(folder: Path) -> list[Row]:
    """Return a row for each run of a sweep: its settings by their dotted names, and the keys of its summary.

    The evaluation before training has keys such as `start/eval/loss`.

    Raises:
        UserError: if no run finished.
    """
    runs, skipped = read_runs([folder])
    if not runs:
        raise UserError(f"no run of this lecture finished: {skipped[0].reason if skipped else 'it has none'}")
    return [_make_row(run) for run in runs]


def _make_row(run: ComparedRun) -> Row:
    algorithm, hardware, problem = run.manifest["tags"][:3]  # the first tags of every run
    choices = {"algorithm": algorithm, "hardware": hardware, "problem": problem}
    varied = {"varied": run.manifest.get("varied", {})}  # the settings that the sweep varies, with this run's values
    start = {}  # the evaluation before training
    if run.rows and run.rows[0].get("progress/sample") == 0:
        start = run.rows[0]
    return {
        **dict(_flatten_settings(run.manifest["config"])),
        **choices,
        **varied,
        **run.summary,
        **{f"start/{key}": value for key, value in start.items()},
        "run/directory": run.directory,
    }


def _flatten_settings(config: Mapping[str, Any], path: str = "") -> Iterable[tuple[str, Any]]:
    for key, value in config.items():
        yield f"{path}{key}", value
        if isinstance(value, Mapping):
            yield from _flatten_settings(value, f"{path}{key}.")


def where(rows: Sequence[Row], setting: str, value: Any) -> list[Row]:
    """Return the rows in which a setting has this value."""
    return [row for row in rows if row.get(setting) == value]


def by(rows: Sequence[Row], setting: str, key: str) -> dict[Any, float]:
    """Return the mean of a key, such as over all seeds, by the values of a setting, in their order.

    A value is left out if not all of its runs have the key: there is no mean of what only some runs reached.
    """
    means = {}
    for value in dict.fromkeys(row.get(setting) for row in rows):
        numbers: list[Any] = [row.get(key) for row in where(rows, setting, value)]
        if None not in numbers:
            means[value] = fmean(numbers)
    return means


def is_simulated(rows: Sequence[Row]) -> bool:
    """Return whether the times of the runs are virtual."""
    return bool(rows[0]["time/clock"] == "virtual")


def name_clock(rows: Sequence[Row]) -> str:
    """Return "virtual" or "real", which precedes every unit of time."""
    return "virtual" if is_simulated(rows) else "real"


def format_time(time_s: float, rows: Sequence[Row]) -> str:
    """Return a duration with the clock of the runs.

    >>> format_time(0.0201, [{"time/clock": "wall"}])
    '20.1 real ms'
    """
    unit, size = choose_unit(time_s, TIME_UNITS)
    return f"{written(time_s / size)} {name_clock(rows)} {unit}"


def format_throughput(samples_per_s: float, rows: Sequence[Row]) -> str:
    """Return a throughput with the clock of the runs.

    >>> format_throughput(8_004_129, [{"time/clock": "virtual"}])
    '8 million samples a virtual second'
    """
    number = written(samples_per_s)
    if samples_per_s >= 1e6:
        number = f"{written(samples_per_s / 1e6)} million"
    return f"{number} samples a {name_clock(rows)} second"


def format_factor(ratio: float) -> str:
    """Return a ratio with two digits, as it precedes "as fast" or "as many".

    >>> format_factor(2.04), format_factor(113)
    ('2 times', '110 times')
    """
    return f"{written(ratio, 2)} times"


def cores() -> int:
    """Return how many cores this process may use."""
    return len(allowed_cpus())
