"""Restores a resumed run's stored settings, even if defaults have changed, and keeps its global batch and rate.

Only what is typed beside `resume=` counts as a change.
"""

import math
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from omegaconf import DictConfig

from hardware.real.cores.topology import read_topology
from hardware.real.machine import RealMachine
from harness.core.checkpoints.folder import CheckpointFolder
from harness.errors import UserError
from harness.records.class_defaults import TAGGED, list_option_overrides
from harness.records.migrations.manifests import read_old_ways
from harness.records.record import Record
from harness.runner.build import rebuild_setup
from harness.runner.checkpoint_weights import COPIES
from harness.runner.checks import apply_checks
from harness.runner.checks.workers import fit_workers_to_layers
from harness.runner.defaults.keys import UNTIL_TARGET
from harness.runner.found_rates import SEARCHED
from harness.runner.settings import WORKERS
from harness.runner.setup import Setup
from harness.runner.stored_values import restore_values_
from harness.settings.arguments import list_changed_overrides, read_setting_key
from harness.settings.defaults import overlaps
from harness.settings.folders import shown

LAYOUT = (  # the settings of algorithms that decide how a step is computed, but not its result
    *("batch_size", "linear_scaling", "accumulate", "micro_batches", "bucket_bytes", "balance", "pipeline_schedule"),
    *("mesh", "shard_size", "shard_data", "shard_frozen", "distributed_optimizer", "reshard_after_forward", "prefetch"),
    *("context_attention", "expert_dispatch", "expert_skew", "float8_cache"),
    *("all_reduce_gradients", "overlap_gradients", "min_block_parameters"),
    *("sequence_parallel", "tensor_overlap", "checkpointing", "checkpoint_early_stop", "fused", "attention_kernel"),
)
# the default of `budget.epochs` depends on these limits
_LIMITS = ("budget.steps", "budget.tokens", "budget.rounds", "budget.seconds", "budget.until_target")


class Typed:
    """The settings and options that the user has typed now with other values than when the run last started."""

    def __init__(self, setup: Setup, manifest: Mapping[str, Any]) -> None:
        earlier = [*list_option_overrides(manifest), *manifest.get("arguments", ())]
        self.keys = set(map(read_setting_key, list_changed_overrides(earlier, setup.invocation.arguments)))

    def covers(self, key: str) -> bool:
        """Return whether the user has typed this setting, a key below it, or a key above it.

        Typing `algorithm=...` covers only the algorithm's class and its `LAYOUT` settings.
        """
        keys = self.keys - {"algorithm"}
        if overlaps(key, keys):
            return True
        is_layout = key.startswith("algorithm.") and key.split(".")[1] in ("_target_", *LAYOUT)
        follows_algorithm = is_layout and "algorithm" in self.keys
        follows_limit = key == "budget.epochs" and not keys.isdisjoint(_LIMITS)
        return follows_algorithm or follows_limit or "experiment" in keys


def restore_settings(config: DictConfig, setup: Setup, record: Record) -> tuple[Setup, list[str]]:
    """Restore a resumed run's stored settings in `config`, in place. Return the unchecked setup, and notes.

    Raises:
        UserError: if the command takes another problem by default, or the workers cannot divide the run's global batch.
    """
    manifest = record.manifest()
    typed = Typed(setup, manifest)
    problem = manifest["tags"][TAGGED.index("problem")]
    if problem != setup.choices["problem"] and not typed.covers("problem"):  # a file has named the folder
        cause = (
            f"{shown(record.directory)} holds a run of problem={problem}, but the default is {setup.choices['problem']}"
        )
        raise UserError(f"{cause}: add problem={problem} to continue it")
    # `setup.suited` has the settings whose defaults the harness has adapted to this run.
    keeps_workers = WORKERS in setup.suited or (_has_used_slow_cores(setup, manifest) and not typed.covers(WORKERS))
    if keeps_workers:
        config.hardware.num_workers = manifest["num_workers"]
        setup = rebuild_setup(config, setup)

    def is_exempt(key: str) -> bool:
        if key == UNTIL_TARGET and key in manifest.get("suited", ()) and "budget.epochs" in typed.keys:
            return True  # the run has ended at its target only since nobody had given it a budget
        return typed.covers(key) or key == "checkpoint.resume_from" or (key == WORKERS and keeps_workers)

    # Undo every difference from the stored settings that the user has not typed.
    setup = replace(setup, suited=dict.fromkeys(manifest.get("suited", ()), ""))
    restored = restore_values_(config, setup, manifest, is_exempt)
    if restored:
        setup = rebuild_setup(config, setup)
    notes = []
    for key, stored, composed in restored:
        is_recorded = has_setting(manifest["config"], key) and key not in list_derived_settings(setup, manifest)
        if is_recorded and "algorithm" not in typed.keys:
            notes.append(f"{key} stays {stored!r} as in the run so far, though the files now say {composed!r}")

    # In another layout, derive the batch size and the rate that give the same steps.
    fitted, _ = apply_checks(setup, [fit_workers_to_layers])
    if derived := _keep_global_batch(fitted, record, typed):
        config.algorithm.update({key: value for key, (value, _) in derived.items()})
        setup = rebuild_setup(config, setup)
    setup = _keep_old_ways(_use_first_weights(setup, record), record)
    return setup, [*notes, *(note for _, note in derived.values())]


def _has_used_slow_cores(setup: Setup, manifest: Mapping[str, Any]) -> bool:
    """Return whether a run has had more workers than the default, which leaves out this machine's slow cores."""
    is_default = isinstance(setup.hardware, RealMachine) and setup.hardware.num_workers is None
    return is_default and manifest["num_workers"] > setup.num_workers and bool(read_topology().spare_cpus)


def _keep_old_ways(setup: Setup, record: Record) -> Setup:
    """Return the setup of a resumed run, which treats its problem as the release that began the run did."""
    start = CheckpointFolder(record.directory).latest()
    old_ways = read_old_ways(record.manifest(), start.format if start else None)
    return replace(setup, problem=setup.problem._copy_with_old_ways(old_ways))


def describe_first_weights(setup: Setup) -> dict[str, str]:
    """Return the manifest entry that names a new run's copy of its initial weights, if a checkpoint gave them."""
    file = setup.settings.weights.file
    runs_dir = Path(setup.settings.runs_dir).absolute()
    is_copy = file is not None and file.is_relative_to(runs_dir / COPIES)
    return {"first_weights": str(file.relative_to(runs_dir))} if file and is_copy else {}


def _use_first_weights(setup: Setup, record: Record) -> Setup:
    """Return a setup that loads the run's own copy of its initial weights, since their source may have changed."""
    name = record.manifest().get("first_weights")
    settings = setup.settings
    file = Path(settings.runs_dir, name).absolute() if name and settings.weights.load else None
    if file is None or not file.is_file():
        return setup
    settings = replace(settings, weights=replace(settings.weights, load=str(file)))
    return replace(setup, settings=settings, problem=setup.problem.starting_from(file))


def list_derived_settings(setup: Setup, manifest: Mapping[str, Any]) -> list[str]:
    """Return the settings that a resume or a search has derived, and that therefore may differ from the command's."""
    keys = ["algorithm.batch_size", "algorithm.learning_rate"] if manifest.get("was_resharded") else []
    if SEARCHED in manifest and setup.needs_rate_trials:
        keys += ["algorithm.learning_rate", "budget.epochs"]
    keys += [key for key in manifest.get("suited", ()) if key in setup.open_settings]
    return [key for key in keys if key not in Typed(setup, manifest).keys]


def has_setting(config: Any, key: str) -> bool:
    """Return whether a configuration has a setting, given its dotted name from `differences`."""
    if key in config:
        return True
    name, _, rest = key.partition(".")
    return bool(rest) and isinstance(config.get(name), dict) and has_setting(config[name], rest)


def _keep_global_batch(setup: Setup, record: Record, typed: Typed) -> dict[str, tuple[Any, str]]:
    """Return the batch size and learning rate that keep the steps the same in a new layout, each with a note."""
    manifest = record.manifest()
    algorithm = setup.algorithm
    derived = {}
    stored_algorithm = manifest["config"]["algorithm"]
    latest = CheckpointFolder(record.directory).latest()
    is_moved = manifest["num_workers"] != setup.num_workers or any(key.startswith("algorithm") for key in typed.keys)
    is_stuck = latest and (latest.unmovable or latest.format == 1)  # the checkpoint loads only in its own layout
    if not algorithm.reshards or not is_moved or is_stuck:
        return {}
    total = manifest.get("step_samples") or (latest.step_samples if latest else 0)
    if total and "algorithm.batch_size" not in typed.keys and setup.update_samples != total:
        batches = setup.update_samples // (algorithm.batch_size or setup.problem.num_samples)  # in one update
        if total % batches:
            fitting = ", ".join(str(count) for count in range(1, min(total, 4 * batches) + 1) if total % count == 0)
            keeps = f"resume={shown(record.directory)} keeps the global batch of {total} samples"
            raise UserError(f"{keeps}, which {batches} data parallel workers cannot divide: use {fitting} of them")
        size = total // batches
        derived["batch_size"] = size, f"algorithm.batch_size is {size}, so that the global batch stays {total}"
    rate = compute_applied_rate(stored_algorithm, manifest["num_workers"])
    factor = compute_applied_rate(_describe_scaling(setup, 1.0), setup.num_workers)  # the new setup's scaling
    is_rate_typed = any(key.endswith("learning_rate") for key in typed.keys)
    if not is_rate_typed and _find_scaling_factor(stored_algorithm, manifest["num_workers"]) != factor:
        note = f"algorithm.learning_rate is {rate / factor:g}, so that with linear_scaling the rate stays {rate:g}"
        derived["learning_rate"] = rate / factor, note
    return derived


def compute_applied_rate(algorithm: Mapping[str, Any], num_workers: int) -> float:
    """Return the base learning rate after `linear_scaling`, given the settings of an algorithm."""
    return float(algorithm["learning_rate"]) * _find_scaling_factor(algorithm, num_workers)


def has_other_rate(setup: Setup, manifest: Mapping[str, Any]) -> bool:
    """Return whether a setup trains at another learning rate than a stored run."""
    now = compute_applied_rate(_describe_scaling(setup, setup.algorithm.learning_rate), setup.num_workers)
    then = compute_applied_rate(manifest["config"]["algorithm"], manifest["num_workers"])
    return not math.isclose(now, then, rel_tol=1e-12)


def _describe_scaling(setup: Setup, learning_rate: float) -> dict[str, Any]:
    return {"learning_rate": learning_rate, "linear_scaling": setup.algorithm.known_settings.linear_scaling}


def _find_scaling_factor(algorithm: Mapping[str, Any], num_workers: int) -> int:
    return num_workers if algorithm.get("linear_scaling") else 1
