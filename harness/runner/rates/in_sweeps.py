"""Lets the jobs of a sweep share their target, and the seeds of a row their rates.

With one target, all jobs of a problem land in one table. If they differ in their optimizers or budgets, the sweep lists
one job of each kind in `starts.json`. The first job then takes the easiest of their targets, whichever job it is.
Jobs that are added later do not join that list, so a target that is taken again after a harmless edit stays the same.
"""

import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from omegaconf import DictConfig, OmegaConf

from algorithms.parts.optimizers.torch_schedulers import TorchSchedule
from harness.budget import Budget
from harness.environment.claims import claim
from harness.environment.hidden import scrubbed, unscrubbed
from harness.environment.whole_files import explain_unwritable
from harness.errors import UserError
from harness.records.canonical import digest, to_json
from harness.records.index import RunIndex, key
from harness.records.masking import mask_settings
from harness.records.migrations import searches
from harness.runner.identity import identify_problem
from harness.runner.rates.kept import write_fields
from harness.runner.setup import Setup
from harness.settings.arguments import read_setting_key
from harness.settings.build import build, instantiate
from harness.settings.fake_problem import built_problem
from harness.settings.folders import shown

FOLDER = "searched"  # in a sweep's folder; it has a folder for each task, with the target and the rates of the rows
STARTS = "starts.json"


def identify_task(config: DictConfig, setup: Setup) -> str:
    """Return the key of the jobs that share a target: their problem apart from the seed, and their metric."""
    problem = mask_settings(OmegaConf.to_container(_set_seed(config, 0).problem, resolve=True))
    target = setup.settings.target
    return digest([problem, setup.settings.weights.load, target.metric, target.rises, target.level])


def _set_seed(config: DictConfig, seed: int) -> DictConfig:
    copy = OmegaConf.masked_copy(config, [str(key) for key in config if key != "hydra"])
    copy.seed = seed
    return copy


def take_common_problem(config: DictConfig, setup: Setup) -> Setup:
    """Return a setup for a search. If the problem follows the seed, all jobs of a sweep search on that of one seed."""
    folder = find_task_folder(config, setup)
    entries = _read_starts(folder and folder.parent)["entries"].values()
    seeds = [entry["seed"] for entry in entries if folder and entry["task"] == folder.name]
    common = _set_seed(config, min(seeds, default=setup.settings.seed)).problem
    if OmegaConf.to_container(common, resolve=True) == OmegaConf.to_container(config.problem, resolve=True):
        return setup
    findings: dict[str, Any] = setup.problem.findings() | {"_dry_runs": {}}
    problem = built_problem(common).starting_from(setup.settings.weights.file)
    return replace(setup, problem=problem.with_findings(findings))


def find_task_folder(config: DictConfig, setup: Setup) -> Path | None:
    """Return the folder in which a sweep keeps the target and the rates of a job; None for a single run."""
    sweep = setup.invocation.sweep
    return Path(sweep.directory, FOLDER, identify_task(config, setup)) if sweep else None


def describe_start(config: DictConfig, setup: Setup) -> tuple[str, dict[str, Any]] | None:
    """Return the kind of a job's sequential training, and its entry for `STARTS`; None if the job searches nothing."""
    climbs = setup.rate_source == "search" or setup.settings.baseline == "tuned"
    if not climbs or setup.algorithm.compared_with != "sgd":
        return None
    entry: dict[str, Any] = {"task": identify_task(config, setup), "num_workers": setup.num_workers}
    entry |= {"seed": setup.settings.seed, "baseline_settings": dict(setup.baseline_settings)}
    for group in ("algorithm", "data", "budget"):
        entry[group] = OmegaConf.to_container(config[group], resolve=True)
    known = setup.algorithm.known_settings
    kind = [entry["task"], entry["data"], entry["budget"], repr(known.optimizer), repr(known.schedule)]
    kind += [entry["algorithm"].get(name) for name in ("learning_rate", "batch_size", "max_grad_norm", "autocast")]
    budget = setup.settings.budget
    if budget.steps or budget.rounds or isinstance(known.schedule, TorchSchedule):  # these count the job's own steps
        kind += [setup.num_workers, setup.choices["algorithm"]]
    return digest(kind), entry


def write_starts(sweep: Path, num_rows: int, entries: Mapping[str, dict[str, Any]]) -> None:
    """Write the number of a sweep's rows that search, and the entries of `describe_start` for its new tasks."""
    with explain_unwritable(sweep / FOLDER):
        (sweep / FOLDER).mkdir(exist_ok=True)
    stored = _read_starts(sweep / FOLDER)["entries"]
    tasks = {entry["task"] for entry in stored.values()}
    new = {kind: entry for kind, entry in entries.items() if entry["task"] not in tasks}
    content = {"num_rows": num_rows, "entries": stored | new}
    write_fields(sweep / FOLDER / STARTS, json.loads(scrubbed(to_json(content))))


def _read_starts(folder: Path | None) -> dict[str, Any]:
    """Return what `write_starts` has written into a folder. Another sweeper, such as Optuna, writes nothing."""
    if folder is not None:
        with suppress(OSError, TypeError, ValueError):
            return dict(json.loads(unscrubbed((folder / STARTS).read_text(encoding="utf-8"))))
    return {"num_rows": 1, "entries": {}}


def count_rows(folder: Path | None) -> int:
    """Return the number of rows that search, in the sweep of a task's folder."""
    return int(_read_starts(folder and folder.parent)["num_rows"])


def list_rivals(config: DictConfig, setup: Setup, folder: Path | None) -> list[Setup]:
    """Return the runs whose sequential trainings compete for the target: those of the sweep, or else only this one."""
    if folder is None:
        return [setup]
    own_kind, _ = describe_start(config, setup) or ("", {})
    rivals = []
    for kind, entry in _read_starts(folder.parent)["entries"].items():
        if kind == own_kind:
            rivals.append(setup)
        if kind == own_kind or entry["task"] != folder.name:
            continue
        with suppress(UserError):  # that job reports its own refusal
            nodes = OmegaConf.create(entry)
            settings = replace(setup.settings, budget=instantiate(Budget, entry["budget"], "budget"))
            rival = replace(setup, algorithm=build(nodes.algorithm, "algorithm"), data=build(nodes.data, "data"))
            rival = replace(rival, divided_totals={}).with_workers(entry["num_workers"])
            rival = replace(rival, settings=settings, baseline_settings=entry["baseline_settings"])
            _ = rival.preflight
            rivals.append(rival)
    return rivals or [setup]


def find_once[Found](file: Path | None, read: Callable[[Any], Found], find: Callable[[], Any]) -> Found:
    """Return what a sweep has kept in a file. Only the first job that needs it calls `find` for the file's content.

    Raises:
        UserError: if the file is damaged.
    """
    if file is None:
        return read(find())
    with claim(str(file)):  # a lock, since another job may be searching now
        if not file.exists():
            write_fields(file, find())
        try:
            return read(json.loads(file.read_text(encoding="utf-8")))
        except (AttributeError, KeyError, OSError, TypeError, ValueError) as error:
            fix = "restore it from a copy, or delete it, so that the sweep searches again"
            raise UserError(f"{shown(file)} cannot be read: {fix}") from error


def find_target_file(config: DictConfig, setup: Setup, folder: Path | None) -> Path | None:
    """Return the file in which a job's sweep keeps its target; None for a single run."""
    if folder is None:
        return None
    is_seeded = "${seed}" in str(config.problem)
    unseeded = replace(setup, settings=replace(setup.settings, seed=0))
    problem_id = str(config.problem) if is_seeded else identify_problem(unseeded)
    earlier = searches.find_top_target(folder.parents[1], problem_id, setup.settings.target)
    return earlier or folder / "target.json"


def find_row_file(setup: Setup, folder: Path | None) -> Path | None:
    """Return the file in which a job's sweep keeps the rates of its row; None for a single run."""
    if folder is None:
        return None
    row = sorted(word for word in setup.invocation.overrides if read_setting_key(word) != "seed")
    name = f"rate-{key({'row': row})}.json"
    return searches.find_top_file(folder.parents[1], name) or folder / name


def read_indexed_learning(setup: Setup) -> dict[str, Any] | None:
    """Return the source of the target that the run's sweep has kept in the index of runs; None if it has none there."""
    sweep = setup.invocation.sweep
    if not sweep or setup.settings.baseline != "tuned":
        return None
    problem_id = identify_problem(replace(setup, settings=replace(setup.settings, seed=0)))
    index = RunIndex(Path(setup.settings.runs_dir))
    return searches.read_indexed_learning(index, sweep.directory, problem_id, setup.settings.target)
