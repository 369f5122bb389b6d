"""Finds runs on disk and reads them; nothing is written.

A folder with a `manifest.json` is a run. Other folders are searched for runs, at any depth, except for hidden ones and
two that every `runs_dir` has: `wandb`, and `baselines` unless the user names it.
"""

import glob
import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any

from harness.compare.reading.labels import differing, in_brackets, labelled
from harness.compare.reading.settings import COLUMNS, settings
from harness.errors import UserError
from harness.records.canonical import digest, find_class_name, find_versions, normalize_manifest
from harness.records.class_defaults import complete_settings
from harness.records.judging import judge_crossing
from harness.records.record import Record
from harness.target import BLEW_UP, Target, has_blown_up, in_order
from harness.terminal.commands import typed
from harness.terminal.summary import is_disturbed

SEARCHED_IF_NAMED = ("baselines", "wandb")
COMPARED = ("finished", "diverged")  # statuses of complete runs

MANIFEST = {  # required keys and their types; every run has had them since the first release
    **dict.fromkeys(("id", "name", "kind", "clock", "pair_id", "problem_id"), str),
    **dict.fromkeys(("num_workers", "seed"), int),
    "tags": list,
    "config": dict,
}


@dataclass(frozen=True)
class Run:
    """One run, as recorded in its files.

    Args:
        directory: the run's folder.
        manifest: the content of `manifest.json`.
        summary: the content of `summary.json`; docs/reference/metrics.md defines its keys.
        varied: by column, the settings in which runs of the same name differ, such as {"hardware": "latency_s=0.001"};
            `read_runs` finds them.
        is_retargeted: whether `manifest` and `summary` use a different target than the run's files.
        baseline: the run that the speedups of `summary` are against, once `baselines.shared` has found it.
        own_baseline: the baseline that the run had when it ended, once `baselines.shared` has found it.
        time_scale: the times of the run's curves / their recorded times, once `timings.py` has aligned them.
    """

    directory: Path
    manifest: Mapping[str, Any] = field(repr=False)
    summary: Mapping[str, Any] = field(repr=False)
    varied: Mapping[str, str] = field(default_factory=dict)
    is_retargeted: bool = False
    baseline: "Run | None" = field(default=None, repr=False, compare=False)
    own_baseline: "Run | None" = field(default=None, repr=False, compare=False)
    time_scale: float = field(default=1.0, kw_only=True)

    @cached_property
    def rows(self) -> list[dict[str, Any]]:
        """The rows of `history.jsonl`, read at first use."""
        return self._scale_times(Record(self.directory).rows())

    @cached_property
    def evaluations(self) -> list[Mapping[str, Any]]:
        """The rows together with the probes that located the target, read at first use."""
        return in_order(self.rows, self._scale_times(Record(self.directory).probes()))

    def _scale_times(self, rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
        if self.time_scale == 1:
            return rows
        return [row | {"time/run_s": self.time_scale * row["time/run_s"]} for row in rows]

    def changed(self, **changes: Any) -> "Run":
        """Return a copy of the run with some fields replaced, keeping the history rows that were already read."""
        found = replace(self, **changes)
        vars(found).update({name: vars(self)[name] for name in ("rows", "evaluations") if name in vars(self)})
        return found

    @cached_property
    def target(self) -> Target:
        """The target of the summary; its `level` is None if there is none."""
        return Target.of(self.summary)

    @property
    def has_lost_target(self) -> bool:
        """Whether the run met its target and did not hold it. It then has no time to the target."""
        return "target/lost" in self.summary

    @cached_property
    def has_blown_up(self) -> bool:
        """Whether the run's loss ended far above the initial one, or is not finite. Such a run has no speedup."""
        if self.status == "diverged" or BLEW_UP in self.summary:
            return True
        if self.is_script or self.summary.get("target/time_s"):
            return False
        with suppress(UserError):  # earlier versions did not record it, and their history may be gone
            return has_blown_up({}, self.rows)
        return False

    @property
    def id(self) -> str:
        """The run's unique id."""
        return self.manifest["id"]

    @property
    def config(self) -> Mapping[str, Any]:
        """The run's composed configuration."""
        return self.manifest["config"]

    @property
    def option(self) -> str:
        """The name of the run's algorithm without its settings, such as `hogwild`."""
        return self.manifest["tags"][0]

    @property
    def machine(self) -> str:
        """The name of the run's hardware without its settings, such as `sim_ethernet`."""
        return self.manifest["tags"][1]

    @property
    def problem_option(self) -> str:
        """The name of the run's problem without its settings, such as `digits_mlp`."""
        return self.manifest["tags"][2]

    @property
    def name(self) -> str:
        """The run's name, such as `sim-hogwild-numa2-w4-s0`."""
        return self.manifest["name"]

    @property
    def kind(self) -> str:
        """The kind of run: "real" or "simulated"."""
        return self.manifest["kind"]

    @property
    def clock(self) -> str:
        """The kind of clock that measured the run's seconds: "wall" or "virtual"."""
        return self.manifest["clock"]

    @property
    def status(self) -> str:
        """The status: "finished" or "diverged"."""
        return self.summary["run/status"]

    @property
    def is_script(self) -> bool:
        """Whether this is a run of a user's own script, which has steps but no epochs."""
        return "script" in self.manifest["config"]

    @property
    def is_disturbed(self) -> bool:
        """Whether other programs took so much of the run's cores that its times are wrong."""
        return is_disturbed(self.summary)

    @property
    def has_disturbed_baseline(self) -> bool:
        """Whether the run's speedups are against a disturbed run."""
        return is_disturbed(self.summary, "speedup/baseline_disturbed_frac")

    @property
    def seed(self) -> int:
        """The seed of the initial model and the order of samples."""
        return self.manifest["seed"]

    @property
    def num_workers(self) -> int:
        """The number of workers that train."""
        return self.manifest["num_workers"]

    @property
    def pair_id(self) -> str:
        """A hash that a simulated run shares with its real twin."""
        return self.manifest["pair_id"]

    @cached_property
    def settings_id(self) -> str:
        """A hash like `pair_id` that twins of different versions share too, if they were read together.

        It is `pair_id` itself where the settings do not tell what was trained: for scripts, baselines, loaded weights
        and runs whose settings have changed.
        """
        config = self.manifest["config"]
        loads_weights = config.get("weights", {}).get("load")
        if self.is_script or "settings" in config or loads_weights or self.manifest.get("changes"):
            return self.pair_id
        parts = [self.manifest["tags"][0], self.manifest["tags"][2], self.num_workers, self.seed]
        for group in ("algorithm", "problem", "timed_as", "data"):
            component = config.get(group) or {}
            parts.append(component | {"_target_": find_class_name(component)})
        return digest(parts)

    @property
    def problem_id(self) -> str:
        """A hash of problem, data, order of samples and seed."""
        return self.manifest["problem_id"]

    @property
    def algorithm(self) -> str:
        """The algorithm with its non-default settings, such as `hogwild(locking=atomic)`."""
        option = self.manifest["tags"][0]
        # A run resumed with changes records only the settings of its last part.
        changed = "changed" if self.manifest.get("changes") else ""
        return labelled(option, in_brackets(self.name, option), self.varied.get("algorithm", ""), changed)

    @property
    def hardware(self) -> str:
        """The hardware with the settings that vary among the runs read, such as `sim_ethernet(latency_s=0.001)`."""
        return labelled(self.manifest["tags"][1], self.varied.get("hardware", ""))

    @property
    def problem(self) -> str:
        """The problem with the settings that vary among the runs read, such as `digits_mlp(target.loss=0.5)`."""
        label = labelled(self.manifest["tags"][2], self.varied.get("problem", ""))
        large = self.timed_as
        return f"{label} timed as {large}" if large else label

    @property
    def timed_as(self) -> str:
        """The large model by which the run is timed; "" if the run is timed by its own model."""
        return self.summary.get("timed_as/problem", "")


@dataclass(frozen=True)
class Skipped:
    """A folder that is not compared, with the reason in one sentence."""

    directory: Path
    reason: str


def read_runs(paths: Iterable[str | Path]) -> tuple[list[Run], list[Skipped]]:
    """Read the runs in folders of runs, sweeps and whole `runs_dir`s; each run once, in the order found.

    Args:
        paths: folders, or patterns such as "runs/sweeps/*/*hogwild*".
    """
    read: dict[Path, Run | Skipped] = {}
    for directory in [found for path in paths for found in _expanded(path)]:
        folders = {folder.resolve(): read_run(folder) for folder in _candidates(directory)}
        read |= folders or {directory.resolve(): Skipped(directory, _nothing(directory))}
    runs = [each for each in read.values() if isinstance(each, Run)]
    return distinguished(complete_runs(runs)), [each for each in read.values() if isinstance(each, Skipped)]


def complete_runs(runs: Sequence[Run]) -> list[Run]:
    """Return the same runs, each with the defaults of the settings that only the others have."""
    manifests = complete_settings([run.manifest for run in runs])
    return [run.changed(manifest=manifest) for run, manifest in zip(runs, manifests, strict=True)]


def with_readable_rows(runs: Sequence[Run]) -> tuple[list[Run], list[Skipped]]:
    """Read the rows of all runs, and leave out the runs whose rows are damaged."""
    whole: list[Run] = []
    broken: list[Skipped] = []
    for run in runs:
        try:
            run.evaluations  # noqa: B018 - reads the files, and caches the rows
            whole.append(run)
        except UserError as error:
            broken.append(Skipped(run.directory, str(error)))
    return whole, broken


def _expanded(path: str | Path) -> list[Path]:
    if Path(path).exists() or not glob.has_magic(str(path)):
        return [Path(path)]
    return [Path(each) for each in sorted(glob.glob(str(path), recursive=True), key=_natural)] or [Path(path)]


def _nothing(path: Path) -> str:
    if path.exists():
        return f"holds no run: name a folder that `{typed('run')}` has written"
    return "matches nothing" if glob.has_magic(str(path)) else "does not exist"


def _candidates(directory: Path) -> Iterator[Path]:
    """Yield the folders of runs, including runs that never began."""
    for folder, folders, files in os.walk(directory):
        if "manifest.json" in files or "summary.json" in files or ".hydra" in folders:
            folders.clear()
            yield Path(folder)
        searched = (each for each in folders if not each.startswith(".") and each not in SEARCHED_IF_NAMED)
        folders[:] = sorted(searched, key=_natural)


def _natural(name: str) -> list[tuple[int, str]]:
    """Return a key that sorts job 10 after job 9."""
    return [(int(part), "") if part.isdigit() else (-1, part) for part in re.split(r"(\d+)", name)]


def read_run(directory: Path) -> Run | Skipped:
    """Read the run in a folder, or return why it cannot be compared."""
    record = Record(directory)
    if not (directory / "manifest.json").exists():
        return Skipped(directory, "has no manifest.json: its run never began")
    try:
        run = Run(directory, record.manifest(), record.summary())
    except UserError as error:
        return Skipped(directory, str(error))
    reason = _refusal(run)
    if reason:
        return Skipped(directory, reason)
    manifest = normalize_manifest(run.manifest) | {"versions": find_versions(run.manifest)}
    return replace(run, manifest=manifest, summary=judge_crossing(record, run.summary))


def _refusal(run: Run) -> str:
    """Return why a run cannot be compared; "" if it can."""
    status = run.summary.get("run/status")
    error = run.summary.get("run/error", "")
    if status == "running":
        return "is still running, or was killed"
    if status in ("failed", "interrupted"):
        return f"{status}: {error}" if error else f"{status}"
    wrong = [key for key, kind in MANIFEST.items() if not isinstance(run.manifest.get(key), kind)]
    if status not in COMPARED or wrong or len(run.manifest["tags"]) < 3:
        return f"was not written by `{typed('run')}`" + (f": its manifest has no {wrong[0]}" if wrong else "")
    return ""


def distinguished(runs: Sequence[Run]) -> list[Run]:
    """Return the same runs, with the differing settings added to labels that would otherwise be equal."""
    runs = [run.changed(varied={}) for run in runs]
    for column in COLUMNS:
        kin: dict[tuple, list[int]] = {}
        for place, run in enumerate(runs):
            # A default may depend on the problem and on the number of workers, which have columns of their own.
            apart = (run.problem, run.num_workers) if column == "algorithm" else ()
            kin.setdefault((getattr(run, column), *apart), []).append(place)
        labels: dict[int, str] = {}
        for places in kin.values():
            labels |= zip(places, differing([settings(runs[place].manifest, column) for place in places]), strict=True)
        runs = [run.changed(varied={**run.varied, column: labels[place]}) for place, run in enumerate(runs)]
    return list(runs)
