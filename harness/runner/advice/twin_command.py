"""The command for a real run's twin: the run that simulates it on a model of the machine that it ran on."""

import math
import os
import re
import shlex
from collections.abc import Iterator
from dataclasses import asdict, fields
from pathlib import Path

from hydra.types import RunMode

from hardware.base import Hardware
from hardware.real.cores.topology import read_topology
from hardware.real.linked_hosts import LinkedHosts
from hardware.real.machine import RealMachine
from hardware.real.torchrun import Torchrun
from hardware.real.world.world import find_world
from harness.calibration.cluster_files import list_clusters
from harness.records.accuracy import TWIN
from harness.records.metrics import Summary
from harness.runner.advice.remedies import EARLIER_RUN
from harness.runner.baselines.setups import FOUND
from harness.runner.setup import Setup
from harness.settings.arguments import is_override
from harness.settings.folders import shown
from harness.settings.outside_hydra import composed_as_typed
from harness.terminal.commands import typed
lazy from hardware.simulated.machine import Simulated  # most real runs need no simulator

# The twin repeats all overrides of the real run except these.
LEFT_OUT = re.compile(rf"[+~]*({'|'.join([*EARLIER_RUN, 'hardware', 'tracking[.]id'])})\b")
UNMODELLED = {"pinning": True, "intra_op_threads": 1, "simd": None}  # the values that the simulator assumes
FOR_NCCL = "to simulate these GPUs, give the results of nccl-tests to measured.collectives (docs/guides/clusters.md)"


def summarize_twin(setup: Setup) -> Summary:
    """Return `run/twin_command` for a real run on CPUs, and which of its settings the twin lacks.

    A run on several hosts gets `run/twin_advice` if there is no model of its cluster, or more than one.
    """
    hardware = setup.hardware
    machine = _list_machine_settings(hardware)
    if machine:
        return _summarize_command(setup, machine)
    if not isinstance(hardware, Torchrun) or _is_on_one_host(hardware):
        return {}
    if hardware.device_per_rank:
        return {"run/twin_advice": FOR_NCCL}
    clusters = list_clusters(setup.invocation.config_dirs)
    if not clusters:
        return {"run/twin_advice": _advise_on_calibration(setup)}
    machine = [f"hardware={clusters[0]}", f"hardware.network.devices_per_host={hardware.ranks_on_this_host}"]
    summary = _summarize_command(setup, machine)
    if len(clusters) > 1:
        summary["run/twin_advice"] = f"if this run was on {clusters[0]}, and not on {' or '.join(clusters[1:])}"
    return summary


def _summarize_command(setup: Setup, machine: list[str]) -> Summary:
    """Return the twin's command. `machine` has its option `hardware=...` first, and then that hardware's settings."""
    hardware_option, *hardware_settings = machine
    worker_settings = [f"hardware.num_workers={setup.num_workers}"]
    if stragglers := setup.hardware.known_settings.stragglers:
        worker_settings.append(f"+hardware.stragglers={str(stragglers).replace(' ', '')}")
    arguments = [*_list_repeated_arguments(setup), hardware_option, *worker_settings, *hardware_settings]
    arguments += _undo_files(setup, arguments)
    # `TWIN` is the hardware sim_here, which models the host that it runs on. So after a run on Slurm, the twin must go
    # to Slurm too, which takes Hydra's multirun mode (-m). Otherwise it would model the login host.
    if setup.invocation.slurm_overrides and hardware_option == f"hardware={TWIN}":
        arguments = ["-m", *(word for word in arguments if word != "hydra.mode=RUN"), *setup.invocation.slurm_overrides]
    summary: Summary = {"run/twin_command": f"{typed('run')} {shlex.join(arguments)}"}
    lacking = [name for name, assumed in UNMODELLED.items() if getattr(setup.hardware, name, assumed) != assumed]
    if lacking:
        summary["run/twin_ignores"] = ", ".join(f"hardware.{name}" for name in lacking)
    return summary


def _advise_on_calibration(setup: Setup) -> str:
    folders = setup.invocation.config_dirs
    folder = shlex.quote(shown(Path(folders[0])) if folders else "my_study")
    command = f"srun -N 2 -n 2 {typed('calibrate')} cluster --name lab --output {folder}"
    next_step = "" if folders else ", and then run with --config-dir my_study"
    return f"needs a model of this cluster, so calibrate it once under srun or torchrun{next_step}: {command}"


def _list_repeated_arguments(setup: Setup) -> list[str]:
    """Return the real run's arguments without its hardware, its place in a sweep, and the ids or folders of runs."""
    baseline_is_run_id = setup.settings.baseline not in (*FOUND, "tuned", "none")
    shown_folders = {folder: shown(Path(folder)) for folder in setup.invocation.config_dirs}
    arguments = []
    for word in setup.invocation.arguments:
        is_left_out = LEFT_OUT.match(word) or (baseline_is_run_id and word.startswith("baseline="))
        if not (is_override(word) and is_left_out):
            arguments.append(shown_folders.get(word, word))
    return arguments


def _list_machine_settings(hardware: Hardware) -> list[str]:
    """Return the twin's option `hardware=...`, and then its settings; [] if the workers are not on local cores."""
    if isinstance(hardware, RealMachine):
        transport = [] if hardware.transport == "auto" else [f"hardware.transport={hardware.transport}"]
        return [f"hardware={TWIN}", *transport, *_list_seat_settings(hardware)]
    if isinstance(hardware, LinkedHosts):
        links = (f"hardware.network.{name}={value}" for name, value in asdict(hardware.network).items())
        return ["hardware=sim_netns4", *links]
    if isinstance(hardware, Torchrun) and not hardware.device_per_rank and _is_on_one_host(hardware):
        return [f"hardware={TWIN}", "hardware.transport=gloo", *_list_pin_settings(hardware.pin_policy)]
    return []


def _is_on_one_host(hardware: Torchrun) -> bool:
    world = find_world(os.environ)
    return world is not None and hardware.ranks_on_this_host >= world.size


def _list_seat_settings(machine: RealMachine) -> Iterator[str]:
    """Yield the overrides by which `sim_here`, the twin of `hardware=cpu`, gets a machine's sockets and policies."""
    topology = machine.topology
    # State the sockets if they differ from this host's, or if workers fill one socket before the next. Under a CPU
    # quota, `sim_here` would have just one core per worker, and so use all sockets whatever the pinning policy.
    fills_sockets = topology.num_sockets > 1 and machine.pin_policy != "spread"
    if fills_sockets or topology != read_topology().group_nodes():
        yield f"hardware.memory.sockets={topology.num_sockets}"
        yield f"hardware.memory.cores_per_socket={math.ceil(topology.num_cores / topology.num_sockets)}"
        if topology.num_cores < topology.num_sockets:
            yield f"hardware.cores={topology.num_cores}"
    yield from _list_pin_settings(machine.pin_policy)
    policy, _, node = machine.memory_policy.partition(":")
    if node:  # real memory is bound to a NUMA node, simulated memory to a socket
        policy += f":{min(core.socket for core in topology.cores if core.node == int(node))}"
    if policy != "first_touch":
        yield f"hardware.memory.memory_policy={policy}"


def _list_pin_settings(policy: str) -> list[str]:
    return [] if policy == "spread" else [f"hardware.memory.pin_policy={policy}"]


def _undo_files(setup: Setup, arguments: list[str]) -> list[str]:
    """Return overrides that cancel two things in a user's YAML files: a sweep, and settings of real hardware only."""
    choices = setup.invocation.choices
    has_files = choices.get("experiment") or any(word.startswith("-") for word in arguments)  # such as --config-dir
    config = composed_as_typed(arguments) if has_files else None
    if config is None:
        return []
    simulated_keys = {"_target_", *(field.name for field in fields(Simulated))}
    deleted = [f"~hardware.{name}" for name in config.hardware if name not in simulated_keys]
    return [*deleted, "hydra.mode=RUN"] if config.hydra.mode == RunMode.MULTIRUN else deleted
