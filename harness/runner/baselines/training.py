"""Trains a baseline, and adds its record to the index of runs.

If a run ends at its target, its baseline gets a limit of epochs that depends on the run's length. A baseline that ends
well before that limit is also indexed under a key without the limit, so that longer and shorter runs share it.
"""

import math
from collections.abc import Callable
from dataclasses import asdict, replace
from typing import Any

from harness.records.index import BASELINES, RunIndex
from harness.records.manifest import manifest
from harness.records.metrics import Summary
from harness.records.mixed_loss import describe_mixed_loss
from harness.records.outcome import Outcome
from harness.records.places import places_entry
from harness.records.record import Record
from harness.records.stream_loss import describe_stream_loss
from harness.runner.baselines import size
from harness.runner.baselines.origin import Origin
from harness.runner.checks.budget import why_length_matters
from harness.runner.evaluate import make_failed_outcome
from harness.runner.execute import execute_setup
from harness.runner.identity import describe_run
from harness.runner.setup import Setup
from harness.settings.build import class_path, setting_names
from harness.terminal.progress import Progress


def measure_baseline(
    setup: Setup, index: RunIndex, progress: Progress, watch: Callable[[int], None] | None = None
) -> tuple[Outcome, Record | None]:
    """Run a baseline, and return its outcome and its record; the record is None if no files are written.

    Args:
        watch: a callback for the baseline's progress; see `execute_setup`.
    """
    info = describe_run(setup, _describe_config(setup), None)
    origin = Origin(setup)
    unlimited = lift_limit(setup)
    shared_key = Origin(unlimited).key if unlimited else None
    label = f"running the baseline{'' if setup.settings.budget.until_target else ' first'}: {info.name}"
    try:
        outcome = execute_setup(setup, info, label, progress, watch=watch)
    except Exception as error:
        outcome = make_failed_outcome(info, error)
    if isinstance(outcome.failure, size.TooLong):
        raise outcome.failure
    if outcome.was_told_to_stop:
        raise KeyboardInterrupt
    if not setup.tracking.writes_files:
        return outcome, None
    record = Record(index.root / BASELINES / info.id)
    definitions = describe_mixed_loss(setup.problem) | describe_stream_loss(setup.problem)
    record.start(manifest(info, []) | definitions | places_entry(record.directory, []))
    outcome.keep(record)
    origin.add(index, record)
    if shared_key and is_far_from_limit(outcome.summary, setup):
        index.add(shared_key, record)
    return outcome, record


def lift_limit(baseline: Setup) -> Setup | None:
    """Remove the limit of epochs from a baseline that ends at its target; None if its steps depend on that limit."""
    budget = baseline.settings.budget
    if not budget.until_target or why_length_matters(baseline) or baseline.stop_epochs < math.inf:
        return None
    return replace(baseline, settings=replace(baseline.settings, budget=replace(budget, epochs=None)))


def is_far_from_limit(summary: Summary, baseline: Setup) -> bool:
    """Return whether a run has reached its target so early that a baseline's limit of epochs would not change it."""
    return bool(summary.get("stat/epochs_to_target", math.inf) <= baseline.epochs / 2)


def _describe_config(setup: Setup) -> dict[str, Any]:
    """Return the config of a baseline, built from its components since it has no command line."""
    components = ["algorithm", "hardware", "problem", "data", "settings"]
    if setup.timed_as is not None:
        components.append("timed_as")
    stop_entry = {"stop_epochs": setup.stop_epochs} if setup.stop_epochs < math.inf else {}
    return {name: _describe_component(getattr(setup, name)) for name in components} | stop_entry


def _describe_component(component: Any) -> dict[str, Any]:
    values = asdict(component)
    names = setting_names(type(component))
    return {"_target_": class_path(component)} | {setting: values[name] for setting, name in names.items()}
