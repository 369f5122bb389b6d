"""Runs programs for calibration, on this machine's cores or on a simulated copy of it, which is called its twin."""

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import replace
from functools import cache
from typing import Any

import torch
from omegaconf import DictConfig, OmegaConf

from algorithms.base import Algorithm
from hardware.base import Execution, Hardware
from hardware.real.machine import RealMachine
from hardware.real.transport.choice import Transport, TransportSetting
from hardware.simulated.costs.compute import Compute, Fixed
from hardware.simulated.machine import Simulated
from hardware.simulated.network.protocol import Protocol
from hardware.simulated.network.topologies import Switch
from harness.calibration.files import full_name
from harness.core.program.program import Program
from harness.problems.base import Problem
from harness.sampling.policies import Partitioned
from harness.settings.build import build
from harness.settings.folders import CONF

LOOPBACK = Switch(background={}, changes={}, latency_s=1e-5, bandwidth_bytes_per_s=1e9)  # a guess of the local network
FREE = Fixed(jitter="none", streams=False, seconds_per_sample=1e-12)  # a core on which computing takes almost no time


def option(name: str, **changes: Any) -> Any:
    """Build the component of a YAML file in conf/, such as "problem/digits_mlp", with some fields overridden."""
    group = name.rpartition("/")[0]
    node = OmegaConf.merge(OmegaConf.load(CONF / f"{name}.yaml"), changes)
    assert isinstance(node, DictConfig)
    for default in node.pop("defaults", ()):
        if default != "_self_":  # any other entry of Hydra's defaults list chooses the file of a field
            for field, choice in default.items():
                node[field] = OmegaConf.load(CONF / group / field / f"{choice}.yaml")
    return build(node, group.partition("/")[0])


def real(num_workers: int | None, transport: TransportSetting = "gloo") -> RealMachine:
    """Return `hardware=cpu` with this many workers, or its default for None, on the sockets that `sim_here` models."""
    machine = option("hardware/cpu", num_workers=num_workers, transport=transport)
    sockets = machine.topology.count_real_sockets()
    return machine if sockets == machine.topology.num_sockets else replace(machine, num_nodes=sockets)


def simulated(num_workers: int, compute: Compute, transport: Transport = "gloo") -> Simulated:
    """Return a simulated machine, with a guess of its connections."""
    protocol = _build_protocol(transport)
    return Simulated(num_workers, compute, LOOPBACK, protocol, memory=None, stragglers={}, slowdowns={}, deaths={})


@cache  # a fit makes hundreds of machines
def _build_protocol(transport: Transport) -> Protocol:
    return option("hardware/protocol/gloo_loopback", transport=transport)


def changed(machine: Simulated, constants: Mapping[str, float]) -> Simulated:
    """Return a copy of a machine with some constants replaced, by their dotted names."""
    changes: dict[str, dict[str, Any]] = defaultdict(dict)  # the new fields of each part of the machine
    for name, value in constants.items():
        part, field, *keys = full_name(name).split(".")  # in compute.flops_per_s.float32, the last word is a dict's key
        before = changes[part].get(field, getattr(getattr(machine, part), field))
        changes[part][field] = {**before, keys[0]: value} if keys else value  # a dict keeps its other entries
    new_parts = {part: replace(getattr(machine, part), **fields) for part, fields in changes.items()}
    return replace(machine, **new_parts)


def measured(machine: Hardware, algorithm: Algorithm, problem: Problem, samples: int = 1) -> dict[str, Any]:
    """Run an algorithm, and return the metrics that it has recorded."""
    return executed(machine, algorithm, problem, samples).metrics


def executed(machine: Hardware, algorithm: Algorithm, problem: Problem, samples: int) -> Execution:
    """Run an algorithm on this many samples.

    Raises:
        TwinclockError: if the run failed.
    """
    program = Program(algorithm, problem, Partitioned("index"), seed=0, budget_samples=samples, milestones=[samples])
    execution = machine.execute(program, lambda samples: None)
    if execution.failure is not None:
        raise execution.failure
    return execution


@cache
def small_network(hidden_layers: int, units: int) -> Problem:
    """Return the problem digits_mlp with hidden layers of `units` each, and with its data already loaded."""
    problem = option("problem/digits_mlp", hidden_sizes=[units] * hidden_layers)
    problem.gather(torch.arange(1))  # otherwise every worker would load the data
    problem.traits, problem.loss_terms  # noqa: B018 - reading them caches their dry runs, so no worker repeats those
    return problem
