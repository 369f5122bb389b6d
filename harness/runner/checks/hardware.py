"""Refuses hardware that is missing, or that cannot run the algorithm or the problem."""

import os
from dataclasses import replace

from algorithms.hogwild import Hogwild
from algorithms.parts.shared_memory.shared_optimizer import NOT_ON_GPUS
from hardware.real.machine import RealMachine
from hardware.real.transport.choice import find_default_transport
from hardware.real.world.world import TORCHRUN, find_world
from harness.calibration.parts import MESSAGES, find_needed_parts
from harness.errors import UserError
from harness.runner.setup import Setup
from harness.settings.folders import CONF
from harness.settings.options import names_of
from harness.terminal.commands import typed


def check_launcher(setup: Setup) -> list[str]:
    """Refuse hardware=cpu and the like under torchrun: rank 0 would start workers, and other ranks idle."""
    world = find_world(os.environ)
    if world is not None and world.launcher == TORCHRUN and not setup.hardware.joins_world:
        cause = f"hardware={setup.choices['hardware']} starts its workers itself, and torchrun has started {world.size}"
        fix = f"use hardware=torchrun, or start `{typed('run')} ...` without torchrun"
        raise UserError(f"{cause} (RANK and WORLD_SIZE are set): {fix}")
    return []


def check_shared_memory(setup: Setup) -> list[str]:
    """Refuse hardware without shared memory for an algorithm that needs it."""
    if setup.algorithm.needs_shared_memory and not setup.hardware.shares_memory:
        algorithm = setup.choices["algorithm"]
        hardware = setup.choices["hardware"]
        lacks = f"algorithm={algorithm} needs memory that all workers share, which hardware={hardware} does not have"
        if remedy := setup.hardware.how_to_share_memory:
            raise UserError(f"{lacks} across hosts: {remedy}, or use algorithm=parameter_server")
        other_hardware = names_of("hardware", lambda option: option.shares_memory)
        other_algorithms = names_of("algorithm", lambda option: not option.needs_shared_memory)
        raise UserError(f"{lacks}: use hardware={other_hardware} or algorithm={other_algorithms}")
    return []


def check_shared_optimizer(setup: Setup) -> list[str]:
    """Refuse GPUs for an optimizer whose state the workers would have to share."""
    algorithm = setup.algorithm
    if isinstance(algorithm, Hogwild) and setup.hardware.has_gpus and not algorithm.optimizer.is_plain:
        raise UserError(NOT_ON_GPUS)
    return []


def check_compute_model(setup: Setup) -> list[str]:
    """Refuse a per-sample compute model if workers share the work on a sample: each would pay for all of it."""
    compute = setup.hardware.known_settings.compute
    by_sample = compute is not None and compute.batch_s(2) > compute.batch_s(1)
    if by_sample and setup.preflight.batch_of(0, setup.num_workers)[1] < setup.num_workers:  # workers share a batch
        charges = f"hardware/compute={type(compute).__name__.lower()} charges a worker for whole samples"
        cause = f"{charges}, and workers of algorithm={setup.choices['algorithm']} each do a part of them"
        raise UserError(f"{cause}: use one that charges operators, such as hardware/compute=cascade_lake_core")
    return []


def warn_about_network(setup: Setup) -> list[str]:
    """Return a warning for each network setting with an unusual meaning, unless it comes from a preset in conf/."""
    meanings = getattr(setup.hardware.known_settings.network, "unusual_meanings", {})
    if not meanings:
        return _warn_about_transport(setup)
    is_preset = (CONF / "hardware" / f"{setup.choices['hardware']}.yaml").exists()
    typed_keys = {override.partition("=")[0].lstrip("+") for override in setup.invocation.overrides}
    by_setting = {f"hardware.network.{key}": meaning for key, meaning in meanings.items()}
    notes = [f"{key} {meaning}" for key, meaning in by_setting.items() if key in typed_keys or not is_preset]
    return notes + _warn_about_transport(setup)


def _warn_about_transport(setup: Setup) -> list[str]:
    """Return a warning if a simulation models gloo only because its calibration has no times of shared memory."""
    is_auto = setup.calibration and setup.hardware.known_settings.transport == "auto"
    if not is_auto or find_default_transport() == "gloo":
        return []
    if MESSAGES not in find_needed_parts(setup.algorithm, setup.problem, setup.hardware, setup.num_workers):
        return []
    cause = "this calibration has no times of shared memory, so the run models hardware.transport=gloo"
    return [f"{cause}: `{typed('calibrate')}` measures both"]


def warn_about_named_servers(setup: Setup) -> list[str]:
    """Return a warning for each slow or dying rank that is a server. With more workers it would be a worker."""
    notes = []
    last_worker = setup.num_workers - 1
    for name in ("stragglers", "slowdowns", "deaths"):
        for rank in getattr(setup.hardware.known_settings, name):
            if setup.num_workers <= rank < setup.num_workers + setup.num_servers:
                notes.append(f"hardware.{name} names rank {rank}, a server: the last worker is rank {last_worker}")
    return notes


def check_devices_exist(setup: Setup) -> list[str]:
    """Refuse real hardware that this machine does not have."""
    setup.hardware.check_there()
    return []


def ask_hardware(setup: Setup) -> list[str]:
    """Let the hardware refuse these workers and servers, and return its notes."""
    machine = setup.machine
    notes = machine.check(setup.num_servers)
    if isinstance(machine, RealMachine) and setup.data.per_node:
        notes += machine.check_placement(f"data={setup.choices['data']}")
    if isinstance(machine, RealMachine) and setup.algorithm.known_settings.sharing == "replica_per_node":
        notes += machine.check_placement("algorithm.sharing=replica_per_node")
    return notes


def note_unused_threads(setup: Setup) -> list[str]:
    """Return a note if a run has one worker by default, although the only core has hardware threads for more."""
    hardware = setup.hardware
    if not isinstance(hardware, RealMachine) or hardware.num_workers or hardware.topology.num_cores > 1:
        return []
    most = replace(setup, hardware=replace(hardware, pin_policy="siblings")).num_workers
    if most == setup.num_workers:
        return []
    has = f"this machine has 1 core with {hardware.topology.num_places('siblings')} hardware threads"
    return [f"{has}: the run has 1 worker (hardware.pin_policy=siblings starts {most}, which share the core)"]
