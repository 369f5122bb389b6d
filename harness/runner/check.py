"""Refuses, before anything starts, runs that cannot work. Each error is one sentence that names a fix."""

import os
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from algorithms.base import Algorithm
from hardware.real.world.world import TORCHRUN, find_world
from harness.core.contract.interleaving import FILE, read
from harness.environment import torch_private, torch_versions
from harness.environment.limits import free_bytes
from harness.errors import Unfit, UserError, require
from harness.problems.base import Problem
from harness.records.canonical import first_difference, plain
from harness.records.record import Record
from harness.runner.budget_check import check_budget
from harness.runner.eager_figures import note_compiling
from harness.runner.embeddings import name_embeddings
from harness.runner.float8_check import check_float8
from harness.runner.identity import describe_run
from harness.runner.kernel_check import name_kernel_obstacle
from harness.runner.layers_check import fit_workers_to_layers
from harness.runner.loader_check import check_loader
from harness.runner.model_check import check_model
from harness.runner.resuming import check_checkpoint_settings
from harness.runner.room_check import check_room, warn_about_building
from harness.runner.schedule_check import try_scheduler
from harness.runner.setting_notes import (
    KERNELS,
    warn_about_kernels,
    warn_about_learning_rate,
    warn_about_memory,
    warn_about_network,
    warn_about_settings,
    warn_about_tasks,
    warn_about_workers,
)
from harness.runner.setup import Setup
from harness.runner.size_check import check_ranks, check_steps
from harness.runner.stream_check import check_stream
from harness.runner.stream_division import check_division, is_divided
from harness.runner.timed_as import check_large_model
from harness.sampling.local_policies import LocalData
from harness.settings.build import class_path
from harness.settings.options import names_of
from harness.terminal.commands import typed


def check_setup(setup: Setup) -> tuple[Setup, list[str]]:
    """Refuse a run that cannot work, and leave out workers that the algorithm cannot use.

    Returns:
        the setup that will run, and warnings of one line each.

    Raises:
        UserError: with a sentence that names what would work.
    """
    torch_private.require("training")
    check_ranks(setup)
    setup, large_model_notes = check_large_model(setup, check_setup)
    _check_options(setup)

    setup = replace(setup, problem=setup.problem.for_workers_on(setup.hardware.device_for_trials()))
    _ = setup.problem.num_samples  # loads the data, so that missing files are reported before anything starts
    _check_weights(setup)
    notes = [*filter(None, setup.suited.values()), *large_model_notes, *torch_versions.notes()]
    notes += warn_about_kernels(setup)
    notes += warn_about_workers(setup)
    notes += check_room(setup, free_bytes())
    notes += warn_about_building(setup)
    notes += check_stream(setup)

    setup = replace(setup, algorithm=name_embeddings(setup.algorithm, setup.problem))
    setup, worker_notes = fit_workers_to_layers(setup)
    _ask_algorithm(setup)
    check_budget(setup)
    check_steps(setup)
    setup, scheduler_notes = try_scheduler(setup)
    if _needs_autograd(setup):
        setup = replace(setup, problem=setup.problem.without_kernel())
        _ask_algorithm(setup)  # ask again, since some settings need the kernel
    return setup, [*notes, *worker_notes, *scheduler_notes, *_check_final_setup(setup)]


def _check_options(setup: Setup) -> None:
    """Refuse an algorithm, a problem, a data policy and hardware that do not work together."""
    _check_launcher(setup)
    _check_values(setup)
    _check_gpus(setup)
    _check_memory(setup)
    _check_kernel(setup)
    _check_rows(setup)
    _check_dealer(setup)
    _check_streams(setup)
    setup.hardware.check_there()


def _check_final_setup(setup: Setup) -> list[str]:
    """Run the checks that need the workers and the problem as they will run, and return their warnings."""
    _check_compute(setup)
    setup.evaluates_on_workers  # noqa: B018 - this refuses `evaluate_on=workers` where it cannot be
    notes = [*check_checkpoint_settings(setup)]
    _check_replay(setup)
    if not is_divided(setup):
        setup.data.parts(setup.problem, setup.num_workers, setup.settings.seed)
    notes += check_division(setup)
    notes += setup.problem.notices()
    notes += check_model(setup)
    notes += check_float8(setup)
    notes += note_compiling(setup)
    if setup.problem.is_fake:
        # With replicas or servers, ranks need not be symmetric: those that differ are all simulated.
        if not (setup.program().has_replicas or setup.num_servers):
            setup.machine.check_alike(setup.preflight.axes)
        notes += warn_about_memory(setup)
    notes += warn_about_settings(setup)
    notes += warn_about_learning_rate(setup)
    notes += check_loader(setup)
    notes += setup.preflight.notes
    notes += warn_about_tasks(setup)
    notes += warn_about_network(setup)
    notes += setup.machine.check(setup.num_servers)
    return notes


def _ask_algorithm(setup: Setup) -> None:
    """Let the algorithm refuse the run. If it cannot train the problem, name the problems that it can train."""
    try:
        setup.machine.check_size()
        _ = setup.preflight
    except Unfit as reason:
        pair = f"algorithm={setup.choices['algorithm']} cannot do problem={setup.choices['problem']}"
        able = names_of("problem", lambda problem: _can_train(setup, problem))
        raise UserError(f"{pair}: {reason}: use problem={able}") from reason
    except UserError as error:
        raise UserError(setup.hardware.in_its_words(str(error))) from error


def _can_train(setup: Setup, problem: Problem) -> bool:
    """Return whether the algorithm can train a problem here, perhaps with other settings."""
    for num_workers in (setup.num_workers, 1):
        try:
            setup.algorithm.preflight(problem, num_workers, setup.settings.budget.epochs or 1.0)
            break
        except UserError as error:
            if error.field.startswith(("algorithm.", "hardware.")) and not isinstance(error, Unfit):
                break
            if num_workers == 1 or isinstance(error, Unfit):
                return False
    if problem.runs_user_code:
        _ = problem.traits  # this raises if the model or its data cannot be made
    return not problem.is_fake or not setup.hardware.why_no_fake_tensors


def _check_launcher(setup: Setup) -> None:
    """Refuse hardware=cpu and the like under torchrun: rank 0 would start workers, and other ranks idle."""
    world = find_world(os.environ)
    if world is not None and world.launcher == TORCHRUN and not setup.hardware.joins_world:
        raise UserError(
            f"hardware={setup.choices['hardware']} starts its workers itself, and torchrun has started "
            f"{world.size} (RANK and WORLD_SIZE are set): use hardware=torchrun, or start `{typed('run')} ...` without "
            "torchrun"
        )


def _check_weights(setup: Setup) -> None:
    """Refuse initial weights that do not fit the model, or that would be ignored."""
    path = setup.settings.weights.load
    if path is None:
        return
    rule = f"must be null with problem={setup.choices['problem']}, which has fake tensors"
    require(not setup.problem.is_fake, "weights.load", rule, path)
    rule = f"must be null with algorithm={setup.choices['algorithm']}, which starts from zeros"
    require(not setup.algorithm.starts_from_zeros, "weights.load", rule, path)
    _ = setup.problem.model_facts  # this loads the weights


def _check_values(setup: Setup) -> None:
    if not setup.problem.is_fake:
        return
    algorithm, hardware, problem = (f"{group}={setup.choices[group]}" for group in ("algorithm", "hardware", "problem"))
    reason = setup.hardware.why_no_fake_tensors
    if reason:
        raise UserError(f"{problem} has fake tensors, and {hardware} {reason}: use hardware=sim_dgx")
    if not setup.algorithm.supports_fake_tensors:
        able = names_of("algorithm", lambda each: each.supports_fake_tensors)
        rule = f"and {algorithm} is not predicted, as {_why_not_predicted(setup.algorithm)}"
        raise UserError(f"{problem} has fake tensors, {rule}: use algorithm={able}")


def _why_not_predicted(algorithm: Algorithm) -> str:
    if algorithm.needs_shared_memory:
        return "its workers share memory, whose cost depends on values"
    if algorithm.compared_with == "nothing":
        return "it trains no model"
    return algorithm.why_no_fake_tensors


def _check_gpus(setup: Setup) -> None:
    instead = setup.algorithm.instead_on_gpus
    if instead and setup.hardware.has_gpus and not setup.hardware.runs_kernels:
        raise UserError(
            f"algorithm={setup.choices['algorithm']} exists only for CPUs, as a native kernel, which "
            f"hardware={setup.choices['hardware']} does not run: use algorithm={instead}, the nearest one on GPUs, or "
            f"hardware={'cpu' if setup.hardware.kind == 'real' else 'sim_cpu'}"
        )


def _needs_autograd(setup: Setup) -> bool:
    """Return whether these GPUs must use autograd in place of the native kernel that the algorithm would run."""
    on_gpus = setup.hardware.has_gpus and not setup.hardware.runs_kernels
    is_native = setup.algorithm.releases_gil
    return on_gpus and is_native(setup.problem) and not is_native(setup.problem.without_kernel())


def _check_memory(setup: Setup) -> None:
    if setup.algorithm.needs_shared_memory and not setup.hardware.shares_memory:
        algorithm = setup.choices["algorithm"]
        hardware = setup.choices["hardware"]
        lacks = f"algorithm={algorithm} needs memory that all workers share, which hardware={hardware} does not have"
        if remedy := setup.hardware.how_to_share_memory:
            raise UserError(f"{lacks} across hosts: {remedy}, or use algorithm=parameter_server")
        raise UserError(
            f"{lacks}: use hardware={names_of('hardware', lambda h: h.shares_memory)} or "
            f"algorithm={names_of('algorithm', lambda a: not a.needs_shared_memory)}"
        )


def _check_replay(setup: Setup) -> None:
    """Refuse to replay a run that differs in anything but hardware and the number of observations."""
    # The number of observations may differ, since decisions are recorded for every update, observed or not.
    if setup.settings.replay is None:
        return
    field = f"replay={setup.settings.replay}"
    directory = Path(setup.settings.replay)
    read(directory / FILE)
    other = Record(directory).manifest()
    own = describe_run(setup, {}, None)
    workers = {"num_workers": other.get("num_workers")}
    config = other.get("config", {})
    config = {**config.get("settings", {}), **config}  # a baseline's manifest has these keys under `settings`
    budgets = config.get("budget", {}), asdict(setup.settings.budget)
    ended, epochs = ({key: each.get(key) for key in ("epochs", "steps", "tokens")} for each in budgets)
    if other.get("pair_id") == own.pair_id and ended == epochs:
        return
    parts = {group: getattr(setup, group) for group in ("algorithm", "problem", "data")}
    now: dict[str, Any] = {group: {"_target_": class_path(part), **asdict(part)} for group, part in parts.items()}
    now |= {"hardware": {"num_workers": own.num_workers}, "seed": own.seed, "budget": epochs}
    then = {key: config.get(key) for key in now} | {"hardware": workers, "budget": ended}
    differs = first_difference(then, plain(now)) or f"got {other.get('name')!r}"
    same = "algorithm, problem, data, workers, seed and budget"
    raise UserError(f"{field} must name a run of the same {same}: {differs}")


def _check_kernel(setup: Setup) -> None:
    if setup.algorithm.releases_gil(setup.problem) and not (setup.hardware.runs_kernels or _needs_autograd(setup)):
        algorithm = setup.choices["algorithm"]
        hardware = setup.choices["hardware"]
        raise UserError(
            f"algorithm={algorithm} with algorithm.batch_size=1 runs the problem's native kernel, which "
            f"hardware={hardware}{_describe_simd(setup)} does not run: set algorithm.batch_size above 1, or use "
            f"{_suggest_kernel_hardware(setup)}"
        )


def _describe_simd(setup: Setup) -> str:
    level = setup.hardware.known_settings.simd
    return "" if level is None else f" with hardware.simd={level}"


def _suggest_kernel_hardware(setup: Setup) -> str:
    return (
        "hardware.simd=null" if _describe_simd(setup) else f"hardware={names_of('hardware', lambda h: h.runs_kernels)}"
    )


def _check_rows(setup: Setup) -> None:
    data = setup.data
    policy = setup.choices["data"]
    if not data.moves_rows:
        return
    asked = f"data={policy}" if data.per_node else "data.order=permuted"
    instead = "data=partitioned" if data.per_node else "data.order=index"
    if reason := _why_rows_stay(setup):
        raise UserError(f"{asked} moves the rows of a native kernel, and {reason}: use {instead}")
    if not setup.hardware.shares_memory:
        hardware = setup.choices["hardware"]
        raise UserError(
            f"{asked} needs memory that all workers share, which hardware={hardware} does not have: use {instead}, or "
            f"hardware={names_of('hardware', lambda h: h.shares_memory and h.runs_kernels)}"
        )


def _check_dealer(setup: Setup) -> None:
    """Refuse a data policy that assigns samples to workers, if the algorithm picks its samples itself."""
    local = isinstance(setup.data, LocalData) or setup.data.servers() > 0
    if setup.algorithm.takes == "own" and local:
        algorithm = setup.choices["algorithm"]
        data = setup.choices["data"]
        instead = "data=partitioned"
        if isinstance(setup.data, LocalData) and setup.algorithm.known_settings.partition is not None:
            instead += f" algorithm/partition={setup.data.rule.option}"
        raise UserError(
            f"algorithm={algorithm} gives samples to its workers itself, so that data={data} cannot: use {instead}"
        )


def _check_streams(setup: Setup) -> None:
    if not setup.data.servers():
        return
    algorithm, problem = (f"{group}={setup.choices[group]}" for group in ("algorithm", "problem"))
    reason = ""
    if setup.algorithm.needs_shared_memory:
        reason = f"workers of {algorithm} read the rows from shared memory"
    elif setup.algorithm.releases_gil(setup.problem):
        reason = f"{algorithm} with algorithm.batch_size=1 runs a native kernel on local rows"
    elif setup.hardware.device_per_rank:
        reason = f"hardware={setup.choices['hardware']} would give a device to each data server"
    elif not setup.problem.has_rows:
        reason = f"{problem} has no method `gather` that returns its rows"
    if reason:
        raise UserError(f"data={setup.choices['data']} sends rows by message, and {reason}: use data=partitioned")


def _check_compute(setup: Setup) -> None:
    """Refuse a per-sample compute model if workers share the work on a sample: each would pay for all of it."""
    compute = setup.hardware.known_settings.compute
    by_sample = compute is not None and compute.batch_s(2) > compute.batch_s(1)
    if by_sample and setup.preflight.batch_of(0, setup.num_workers)[1] < setup.num_workers:
        raise UserError(
            f"hardware/compute={type(compute).__name__.lower()} charges a worker for whole samples, and workers of "
            f"algorithm={setup.choices['algorithm']} each do a part of them: use one that charges operators, such as "
            "hardware/compute=cascade_lake_core"
        )


def _why_rows_stay(setup: Setup) -> str:
    """Return why the rows of a kernel cannot be moved, or "" if they can."""
    algorithm = setup.algorithm
    problem = setup.problem
    name = f"algorithm={setup.choices['algorithm']}"
    on = f"problem={setup.choices['problem']}"
    if _needs_autograd(setup):
        return "GPUs run none"
    if not algorithm.releases_gil(problem):
        if algorithm.takes in KERNELS and algorithm.batch_size != 1:
            return f"{name} runs one only with algorithm.batch_size=1, got {algorithm.batch_size}"
        return f"{name} has none" + (f" {name_kernel_obstacle(setup)}" if algorithm.takes in KERNELS else "")
    if algorithm.takes != "rows":
        return f"{name} keeps a value for each sample, which cannot be moved with its row"
    kernel = problem.kernel
    return f"the kernel of {on} reads no rows that could be moved" if kernel is None or kernel.row_data is None else ""
