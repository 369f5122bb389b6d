"""Makes the algorithm, the problem, the hardware and the other components that a configuration names."""

import re
import sys
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

from omegaconf import DictConfig, OmegaConf

from algorithms.base import Algorithm
from algorithms.parts.federation.availability import Availability
from hardware.base import Hardware
from harness.budget import Budget
from harness.calibration.in_use import describe_calibration, is_calibrated, open_calibration, prepare_calibration
from harness.calibration.parts import STEPS, find_needed_parts
from harness.core.checkpoints.attempt import Checkpointing
from harness.core.checkpoints.faults import Faults
from harness.core.contract.loading import Loader
from harness.errors import UnknownSetting, UserError
from harness.problems.base import Problem
from harness.problems.directions import find_mode
from harness.records.tracking import DEFAULT_PROJECT, Tracking, WandB
from harness.records.tracking.users_tracker import wrap_tracker
from harness.runner.defaults import apply_rules_
from harness.runner.defaults.batch import find_num_workers
from harness.runner.kinds import choose_kind
from harness.runner.scaling import Measurements
from harness.runner.settings import WORKERS, Settings, Weights
from harness.runner.setup import Setup
from harness.sampling.policies import DataPolicy
from harness.settings.build import build, instantiate
from harness.settings.defaults import Defaults, written
from harness.settings.fake_problem import built_large_problem, built_problem
from harness.settings.folder_names import check_job_folder
from harness.settings.from_environment import settings_from_environment, with_types
from harness.settings.invocation import Invocation
from harness.settings.resolvers import find_divided_totals
from harness.settings.users_files import suggest_by_algorithm
from harness.target import Target
from harness.terminal.console import Terminal
from harness.terminal.progress import Progress

GROUPS = {"algorithm": Algorithm, "hardware": Hardware, "problem": Problem, "data": DataPolicy, "tracking": Tracking}
SECTIONS = {"budget": Budget, "target": Target, "weights": Weights, "checkpoint": Checkpointing, "faults": Faults}
SECTIONS |= {"loader": Loader, "measured": Measurements}


def build_unscaled_setup(config: DictConfig, kept: Collection[str] = ()) -> Setup:
    """Return the setup as `build_setup` does, without the effect of `measured.*`. The settings in `kept` stay."""
    defaults = Defaults(config, Invocation.current(), kept)
    _mark_typed_project_(defaults)
    try:
        setup = build_components(config)
    except UnknownSetting as error:
        raise UnknownSetting(f"{error}{suggest_by_algorithm(Invocation.current(), error.field)}", error.field) from None
    setup = apply_rules_(defaults, setup, choose_kind(setup.problem, setup.timed_as).rules)
    check_job_folder(setup.invocation, defaults.notes)
    tracker_names_workers = _name_workers_(config, setup)
    if not (tracker_names_workers or any(defaults.notes.values()) or setup.invocation.sibling):
        return setup
    # Build again, since other settings may refer to the replaced defaults, as the name of a run on W&B does.
    is_problem_stale = re.search(r"\$\{(algorithm|hardware|budget)\.", str(OmegaConf.to_container(config.problem)))
    return rebuild_components(config, setup, None if is_problem_stale else setup.problem)


def rebuild_components(config: DictConfig, earlier: Setup, problem: Problem | None = None) -> Setup:
    """Build the components again, and copy from `earlier` the fields that the rules for defaults have set."""
    setup = build_components(config, problem)
    setup = replace(
        setup, suited=earlier.suited, inherited=earlier.inherited, has_default_workers=earlier.has_default_workers
    )
    setup = replace(setup, rate_source=earlier.rate_source, needs_rate_trials=earlier.needs_rate_trials)
    setup = replace(setup, rated_batch_size=earlier.rated_batch_size, open_settings=earlier.open_settings)
    return replace(setup, baseline_settings=earlier.baseline_settings, budget_recipe=earlier.budget_recipe)


def build_tracking(config: DictConfig) -> Tracking:
    """Build only the tracking, whose settings may refer to values that have changed."""
    return _build_component(config, "tracking", Tracking)


def _mark_typed_project_(defaults: Defaults) -> None:
    """Record that the user has named W&B's default project, which `wandb init` would otherwise replace."""
    is_wandb = written(defaults.config, "tracking._target_") == f"{WandB.__module__}.{WandB.__name__}"
    is_default = written(defaults.config, "tracking.project") == DEFAULT_PROJECT
    if is_wandb and is_default and defaults.is_chosen("tracking.project"):
        OmegaConf.update(defaults.config, "tracking.is_project_typed", True, force_add=True)


def _name_workers_(config: DictConfig, setup: Setup) -> bool:
    """Replace `${hardware.num_workers}` in `tracking.*` by the workers that will run. Return whether it occurred."""
    reference = f"${{{WORKERS}}}"
    keys = [f"tracking.{name!s}" for name in config.tracking]
    keys = [key for key in keys if isinstance(written(config, key), str) and reference in written(config, key)]
    for key in keys:
        OmegaConf.update(config, key, written(config, key).replace(reference, str(find_num_workers(setup))))
    return bool(keys)


def build_components(config: DictConfig, problem: Problem | None = None) -> Setup:
    """Return the setup with exactly the values of a configuration.

    Args:
        problem: the configuration's problem, if it is built already and may have loaded its data.
    """
    invocation = Invocation.current()
    sys.path += [folder for folder in invocation.config_dirs if folder not in sys.path]
    if is_calibrated(config.hardware):
        open_calibration(Progress(Terminal()))
    components: dict[str, Any] = {} if problem is None else {"problem": problem}
    for group, base in GROUPS.items():
        if group not in components:
            components[group] = _build_component(config, group, base)
    plain_keys = ("seed", "baseline", "replay", "runs_dir", "evaluate_on", "evaluate_replicas")
    run_settings = {key: config[key] for key in plain_keys}
    for key, section_class in SECTIONS.items():
        if key in config:  # the run that a measured step is compared with has no section `measured`
            run_settings[key] = instantiate(section_class, _resolve_group(config, key), key)
    if run_settings["faults"].availability is not None:
        availability = _build_availability(config.faults.availability)
        run_settings["faults"] = replace(run_settings["faults"], availability=availability)
    run_settings["target"] = _state_mode_(config, run_settings["target"], components["problem"])
    settings = instantiate(Settings, run_settings, "")
    if settings.weights.load is not None:
        path = Path(settings.weights.load).expanduser().absolute()
        copy = choose_kind(components["problem"]).copy_weights(path, components["problem"], Path(settings.runs_dir))
        if copy is not None:  # the path is a checkpoint, whose weights are now in a file of their own
            settings = replace(settings, weights=replace(settings.weights, load=str(copy)))
    components["problem"] = _adapt_problem(components["problem"], settings)
    choices = {group: option for group, option in invocation.choices.items() if group in GROUPS}
    if config.get("timed_as") is not None:
        choices["timed_as"] = invocation.choices.get("problem@timed_as") or "another model"
        components["timed_as"] = built_large_problem(config.timed_as)
    variables = with_types(settings_from_environment(config), run_settings | components | {"seed": settings.seed})
    setup = Setup(settings=settings, choices=choices, invocation=invocation, from_environment=variables, **components)
    setup = replace(setup, divided_totals=find_divided_totals(config))
    return _calibrate_hardware(setup, config) if is_calibrated(config.hardware) else setup


def _state_mode_(config: DictConfig, target: Target, problem: Problem) -> Target:
    """Give the target the direction that a user's metric states. `config` gets it too, for readers of the record."""
    mode = None if target.known_mode else find_mode(problem, target.metric)
    if mode is None:
        return target
    OmegaConf.update(config, "target.mode", mode)
    return replace(target, mode=mode)


def _adapt_problem(problem: Problem, settings: Settings) -> Problem:
    """Return the problem with the run's initial weights, its limit for large models, and its kind of target."""
    if settings.weights.file is not None:
        problem = problem.starting_from(settings.weights.file)
    if settings.weights.large_bytes is not None:
        problem = problem.large_from(settings.weights.large_bytes)
    return problem.copy_with_test_target() if settings.target.metric.startswith("eval/") else problem


def _calibrate_hardware(setup: Setup, config: DictConfig) -> Setup:
    """Return the setup with hardware whose calibration is checked, and has all that the run needs."""
    needed = find_needed_parts(setup.algorithm, setup.problem, setup.hardware, setup.num_workers + setup.num_servers)
    if setup.settings.baseline == "tuned":  # the baseline's tuning tries minibatches
        needed.add(STEPS)
    if prepare_calibration(needed, Progress(Terminal())):
        setup = replace(setup, hardware=_build_component(config, "hardware", Hardware))
    return replace(setup, calibration=describe_calibration(config.hardware))


def _build_component(config: DictConfig, group: str, base: type) -> Any:
    node = config[group]
    if not isinstance(node, DictConfig) or "_target_" not in node:
        other = ", or `defaults: [custom, _self_]` to name a model, a dataset and a loss" if group == "problem" else ""
        raise UserError(f"{group} names no class: its YAML file needs a line `_target_: module.Class`{other}")
    component = built_problem(node) if group == "problem" else build(node, group)
    if base is Tracking:
        return wrap_tracker(component)
    if not isinstance(component, base):
        path = f"{base.__module__}.{base.__name__}"
        raise UserError(f"{group}._target_={node['_target_']} is of another kind: derive it from {path}")
    return component


def _build_availability(node: Any) -> Availability:
    availability = build(node, "faults.availability") if isinstance(node, DictConfig) and "_target_" in node else None
    if not isinstance(availability, Availability):
        fix = "choose one with a slash, as faults/availability=periodic or faults/availability=trace"
        raise UserError(f"faults.availability={node} names no Availability: {fix}")
    return availability


def _resolve_group(config: DictConfig, key: str) -> dict[str, Any]:
    return {str(name): value for name, value in cast(dict, OmegaConf.to_container(config[key], resolve=True)).items()}
