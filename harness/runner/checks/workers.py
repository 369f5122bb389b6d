"""Checks the number of workers, and leaves out those among which a model cannot be split."""

import os
from dataclasses import replace

from algorithms.parts.pipeline.nesting import has_needed_nested_layers
from hardware.real.world.world import find_world
from harness.errors import UserError
from harness.runner.checks import Findings
from harness.runner.settings import WORKERS
from harness.runner.setup import Setup
from harness.settings.defaults import REPLACES


def fit_workers_to_layers(setup: Setup) -> Findings:
    """Return the setup with the most workers that can split the model, and a note if the hardware offers more."""
    offered = setup.num_workers
    with_all_workers = setup.with_workers(offered)
    if not setup.has_default_workers:  # only a default number of workers that split a model may be lowered
        return [with_all_workers]
    is_refused = _refuses_workers(with_all_workers)  # this also records whether a pipeline had to cut nested layers
    if not is_refused and not has_needed_nested_layers(setup.problem):
        return [with_all_workers]
    # Prefer fewer stages to cuts inside of nested layers. Allow such cuts only if not even two workers fit without.
    with_outer_cuts_only = setup.problem.with_findings({"may_open_layers": False})
    for problem in (with_outer_cuts_only, setup.problem):
        for num_workers in reversed(range(2, offered + 1)):
            if _refuses_workers(replace(setup, problem=problem).with_workers(num_workers)):
                continue
            if num_workers == offered:
                return [with_all_workers]
            reason = "cannot split this model" if is_refused else "would cut inside of its nested nn.Sequentials"
            fewer = setup.with_workers(num_workers)
            return [fewer, f"{WORKERS}={num_workers}{REPLACES}{offered} {reason}"]
    return [with_all_workers]


def _refuses_workers(setup: Setup) -> bool:
    try:
        _ = setup.preflight  # this runs the algorithm's own checks
    except UserError as error:
        return error.field == WORKERS
    return False


def warn_about_workers(setup: Setup) -> list[str]:
    """Return a warning if some of the workers that the user asks for are not used."""
    offered = setup.hardware.workers_offered
    used = setup.num_workers
    if used == offered:
        return []
    if setup.hardware.num_workers is None:
        return _warn_about_servers(setup, offered, used)
    return [f"algorithm={setup.choices['algorithm']} uses {used} of the {offered} workers offered"]


def _warn_about_servers(setup: Setup, offered: int, used: int) -> list[str]:
    """Return a warning if servers take the place of workers, in a run whose number of workers the user has not set."""
    if not setup.num_servers:
        return []
    try:
        replace(setup.hardware, num_workers=offered + setup.num_servers).check_size()
        remedy = f"set hardware.num_workers={offered}"
    except UserError:  # the hardware has no room for that many workers plus the servers
        remedy = f"give those hardware.num_workers={used}"
    shortfall = f"beside its servers this run has {used} of the {offered} workers that runs without servers have"
    return [f"hardware.num_workers=null: {shortfall}: {remedy} to compare them"]


def warn_about_tasks(setup: Setup) -> list[str]:
    """Return a warning if each task of a Slurm job would do the whole run."""
    world = find_world(os.environ)
    if world is None or setup.hardware.joins_world or world.size == 1:
        return []
    return [f"each of Slurm's {world.size} tasks is a run of its own: hardware=torchrun makes them ranks of one"]
