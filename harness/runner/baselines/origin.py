"""Computes a run's key in the index of runs. Runs with the same result have one key, so baselines can be reused."""

from dataclasses import asdict, fields, is_dataclass, replace
from functools import cache
from pathlib import Path
from typing import Any

from hardware.real.cores import cuda
from harness.environment.claims import is_done, mark_done
from harness.environment.working_directory import project_folder
from harness.records.dependencies import installed_packages
from harness.records.index import RunIndex, code_digest, key
from harness.records.manifest import host, versions
from harness.records.masking import mask_settings
from harness.records.mixed_loss import describe_mixed_loss
from harness.records.record import Record
from harness.records.stream_loss import describe_stream_loss
from harness.runner.input_files import collect_dependencies
from harness.runner.setup import Setup
from harness.settings.build import class_path
from harness.settings.invocation import BASELINE_PART

PACKAGES = ("algorithms", "harness", "hardware")
measured_here: set[str] = set()  # ids of this process's runs, so that a busy machine measures no baseline twice


class Origin:
    """Everything that decides the result of a run, captured before it starts: its `key` and its `dependencies`."""

    def __init__(self, setup: Setup) -> None:
        self.dependencies = collect_dependencies(setup)
        self.key = run_key(setup)
        if self.dependencies.has_user_code:  # relative paths in user code depend on the working directory
            self.key = f"{key({'folder': str(project_folder())})}-{self.key}"

    def add(self, index: RunIndex, record: Record) -> None:
        """Add the run to the index, once it has ended."""
        self.dependencies.write(record)
        # If a resume has changed the settings, a new run would give another result. So the run gets another key.
        is_changed = record.manifest().get("changes")
        index.add(key({"changed": self.key}) if is_changed else self.key, record)
        measured_here.add(record.manifest()["id"])
        mark_done(record.manifest()["id"])  # for `was_just_measured` in jobs that run at the same time


def was_just_measured(run_id: str) -> bool:
    """Return whether a run was made by this process, or by a job that runs at the same time."""
    return run_id in measured_here or is_done(run_id)


def run_key(setup: Setup) -> str:
    """Return a hash of all that decides the result of a run, except its `Dependencies`."""
    components = [setup.algorithm, setup.problem, setup.data, setup.timed_as]
    target = setup.settings.target
    inputs = {
        "components": mask_settings(_describe_with_classes(components)),
        "hardware": describe_hardware(setup),
        "host": _describe_host(setup) if setup.hardware.kind == "real" else None,
        "own_step": setup.own_step and asdict(setup.own_step),  # the timed step that gives a simulation its speed
        "data": [setup.problem.data_version(), *setup.settings.weights.version()],
        "settings": [setup.settings.seed, _describe_budget(setup), setup.settings.replay],
        **describe_mixed_loss(setup.problem),
        **describe_stream_loss(setup.problem),
        "stop_epochs": setup.stop_epochs,
        # The target decides where the run takes probes, the extra evaluations that locate the crossing.
        "target": [target.metric, target.level, target.rises, target.resolution],
        "lasting": _describe_with_classes([setup.settings.checkpoint, setup.settings.faults]),
        "loader": asdict(setup.settings.loader),
        "code": _hash_own_code(),
        "versions": [versions(), installed_packages()],
    }
    return key(inputs)


def describe_hardware(setup: Setup) -> dict[str, Any]:
    """Return the classes and the settings of a run's hardware. A run of one rank has no use for a network."""
    settings = _describe_with_classes(setup.hardware)
    if setup.num_workers + setup.num_servers == 1:
        settings.pop("network", None)
    return settings


def _describe_host(setup: Setup) -> dict[str, Any]:
    """Return this host with the models of the GPUs that a real run would take.

    A baseline that is a Slurm job serves any node with the same CPU and GPUs, so its sweep takes the host's place.
    """
    gpus = cuda.devices()[: setup.num_workers] if setup.hardware.has_gpus else []
    if setup.invocation.part == BASELINE_PART:
        return {"sweep": setup.invocation.sweep.directory, "cpu": host()["cpu"], "gpus": [gpu.name for gpu in gpus]}
    return host() | {"gpus": [asdict(gpu) for gpu in gpus]}


def _describe_with_classes(value: Any) -> Any:
    """Return what `dataclasses.asdict` would, with the class of every part. Two classes may have equal settings."""
    if is_dataclass(type(value)):
        settings = {field.name: getattr(value, field.name) for field in fields(value)}
        return _describe_with_classes(settings) | {"_target_": class_path(value)}
    if isinstance(value, dict):
        return {name: _describe_with_classes(part) for name, part in value.items()}
    if isinstance(value, list | tuple):
        return [_describe_with_classes(part) for part in value]
    return value


def _describe_budget(setup: Setup) -> dict[str, Any]:
    """Return the budget with its length in epochs, so that the key does not depend on the unit that was typed."""
    return asdict(replace(setup.settings.budget, epochs=setup.epochs, steps=None, tokens=None, rounds=None))


@cache
def _hash_own_code() -> str:
    """Return a hash of this project's code. It is cached, since a process keeps the code that it has loaded."""
    return code_digest(Path(__file__).parents[3] / package for package in PACKAGES)
