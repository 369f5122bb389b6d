"""Gives a run with `baseline=tuned` a target if it has none. `harness/tuning/level.py` has the rule.

The sequential run that the target comes from is stored in the index, so that runs with other seeds, algorithms and
numbers of workers take the same one. A run with checkpoints also keeps its target in its manifest, for a resume.

A sweep keeps its first job's target in its folder. So all its jobs land in one table, even if their optimizers or
budgets differ, or if their code writes files.
"""

import json
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from harness.budget import USUAL_EPOCHS, Budget
from harness.environment.claims import claim
from harness.errors import UserError
from harness.records.canonical import to_json
from harness.records.index import RunIndex, key
from harness.records.migrations.sweeps import identify_indexed_target
from harness.records.record import Record
from harness.runner.baselines.setups import make_matching_baseline
from harness.runner.baselines.size import why_no_room
from harness.runner.baselines.training import measure_baseline
from harness.runner.baselines.trials import compute_step_epochs, use_whole_budget, why_not_tunable
from harness.runner.baselines.tuned import make_baseline_with, make_origin, run_baseline_search
from harness.runner.identity import identify_problem
from harness.runner.setup import Setup
from harness.settings.defaults import REPLACES
from harness.settings.folders import shown
from harness.terminal.progress import Progress
from harness.tuning.learning_rate import SEEDS
from harness.tuning.level import Learning, find_best_learning, name_level
from harness.tuning.trials import RATE


def take_target(setup: Setup, progress: Progress, resumes: bool = False) -> Setup:
    """Return a checked setup with the target that it took before a resume, or that its tuned baseline needs.

    Raises:
        UserError: if sequential training does not improve the target's metric.
    """
    target = setup.settings.target
    if target.level is not None:
        return setup
    if resumes:
        stored = Record(setup.invocation.directory).manifest().get("taken_target")
        if stored and stored["metric"] == target.metric:
            return set_target(setup, Learning(**stored["learning"]))
    if setup.settings.baseline != "tuned" or why_not_tunable(setup) or why_no_room(make_matching_baseline(setup)):
        return setup
    learning = find_shared_learning(setup, partial(_find_learning, setup, progress))
    return setup if learning is None else set_target(setup, learning)


def set_target(setup: Setup, learning: Learning) -> Setup:
    """Return a setup with the target that follows from a sequential run, as if the user had typed it."""
    target = setup.settings.target
    invocation = setup.invocation.add_overrides([learning.format_override(target)])
    changes: dict[str, Any] = {name_level(target): learning.level}
    target = replace(target, **changes)
    return replace(setup, settings=replace(setup.settings, target=target), invocation=invocation, taken_from=learning)


def list_target_notes(setup: Setup) -> list[str]:
    """Return a note that says which target a run has taken and why; [] if it has taken none."""
    if setup.taken_from is None:
        return []
    reason = setup.taken_from.explain(setup.settings.target)
    if setup.settings.baseline == "tuned":
        return [f"no target was set, so baseline=tuned takes one: {reason}"]
    override, _, place = reason.partition(" ")
    return [f"{override}{REPLACES}it {place}"]


def count_budget_epochs(setup: Setup) -> float:
    """Return the epochs of the sequential runs from which a target is taken."""
    return setup.epochs if setup.settings.budget.limits_samples else USUAL_EPOCHS


def find_shared_learning(
    setup: Setup, search: Callable[[], Learning | None], seeded_problem: str = ""
) -> Learning | None:
    """Return the sequential run from which the jobs of a sweep take their target. Only the first job calls `search`.

    Args:
        seeded_problem: the problem's settings as they are written, if its data follow the run's seed.
    """
    sweep = setup.invocation.sweep
    if not sweep:
        return search()
    target = setup.settings.target
    problem_id = seeded_problem or identify_problem(replace(setup, settings=replace(setup.settings, seed=0)))
    name = f"target-{key({'target': [problem_id, target.metric, target.rises]})}.json"
    file = Path(sweep.directory, name)
    with claim(str(file)):  # a lock, since another job may be searching now
        if file.exists():
            return _read_learning(file)
        learning = search()
        if learning is not None:
            text = to_json(vars(learning))
            Record(file.parent).attach(name, lambda aside: aside.write_text(text, encoding="utf-8"))
        return learning


def _read_learning(file: Path) -> Learning:
    """Return the sequential run from which a sweep has taken its target, or refuse a damaged file."""
    try:
        return Learning(**{name: float(number) for name, number in json.loads(file.read_text("utf-8")).items()})
    except (AttributeError, OSError, TypeError, ValueError) as error:
        fix = "restore it from a copy, or delete it, so that the sweep takes a target again"
        raise UserError(f"{shown(file)} cannot be read: {fix}") from error


def _find_learning(setup: Setup, progress: Progress) -> Learning:
    """Return the best sequential run that the index has, or else search for it and add it."""
    target = setup.settings.target
    epochs = count_budget_epochs(setup)
    setup = replace(setup, settings=replace(setup.settings, seed=0, budget=Budget(epochs, observations=1)))
    index = RunIndex(Path(setup.settings.runs_dir))
    origin = make_origin(setup)
    run_key = key({"target": origin.key, "epochs": epochs})
    keys = [run_key]
    if sweep := setup.invocation.sweep:
        keys.insert(0, identify_indexed_target(sweep.directory, identify_problem(setup), target))
    with claim(run_key):  # a lock, since another command may be searching now
        for record in map(index.find, keys):
            if record is not None and not origin.dependencies.changed(record):
                return Learning(**record.manifest()["learning"])
        baseline = make_matching_baseline(setup)
        search = find_best_learning("", target, baseline.algorithm.learning_rate, epochs, compute_step_epochs(baseline))
        learning = run_baseline_search(search, setup, progress, "taking a target from sequential training")
        if setup.tracking.writes_files:
            best = use_whole_budget(make_baseline_with(setup, ((RATE, learning.rate),)), SEEDS[0], epochs)
            _, record = measure_baseline(best, index, progress)
            assert record is not None
            record.amend({"learning": vars(learning)})
            index.add(run_key, record)
        return learning
