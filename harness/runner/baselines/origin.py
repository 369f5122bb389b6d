"""Says when two runs have the same result, so that one can be found in the index of runs as a baseline."""

from dataclasses import asdict, replace
from functools import cache
from pathlib import Path
from typing import Any

from harness.environment.working_directory import project_folder
from harness.records.dependencies import installed_packages
from harness.records.index import RunIndex, code_digest, key
from harness.records.manifest import host, versions
from harness.records.mixed_loss import describe_mixed_loss
from harness.records.record import Record
from harness.runner.baselines.setups import CONSTANT as CONSTANT
from harness.runner.input_files import collect_dependencies
from harness.runner.setup import Setup
from harness.settings.build import class_path

PACKAGES = ("algorithms", "harness", "hardware")
measured_here: set[str] = set()  # ids of this process's runs, so that a busy machine measures no baseline twice


class Origin:
    """Everything that decides the result of a run, captured before the run starts."""

    def __init__(self, setup: Setup) -> None:
        self.dependencies = collect_dependencies(setup)
        self.key = run_key(setup)
        if self.dependencies.has_user_code:  # relative paths in user code depend on the working directory
            self.key = f"{key({'folder': str(project_folder())})}-{self.key}"

    def get_curve_prefix(self, clock_kind: str = "") -> str:
        """Return how the keys of all sequential runs with this curve begin, or of those on one kind of clock."""
        return f"{self.key.rsplit('-', 2)[0]}-{clock_kind}"

    def add(self, index: RunIndex, record: Record) -> None:
        """Add the run to the index, once it has ended."""
        self.dependencies.write(record)
        # A resume changed the settings, so a new run would give another result.
        is_changed = record.manifest().get("changes")
        index.add(key({"changed": self.key}) if is_changed else self.key, record)
        measured_here.add(record.manifest()["id"])


def run_key(setup: Setup) -> str:
    """Return what decides the result of a run, except its `Dependencies`, as "<curve>-<kind of clock>-<times>".

    The first part is a hash of what decides the values of a sequential run. The last is a hash of its machine.
    """
    times = {
        "hardware": describe_hardware(setup),
        "timed_as": setup.timed_as and [class_path(setup.timed_as), asdict(setup.timed_as)],
        "own_step": setup.own_step and asdict(setup.own_step),
        "host": host() if setup.hardware.kind == "real" else None,
    }
    return f"{_hash_curve(setup)}-{setup.hardware.clock_kind}-{key(times)}"


def describe_hardware(setup: Setup) -> list[Any]:
    """Return the class and the settings of a run's hardware. A run of one rank has no use for a network."""
    settings = asdict(setup.hardware)
    if setup.num_workers + setup.num_servers == 1:
        settings.pop("network", None)
    return [class_path(setup.hardware), settings]


def _hash_curve(setup: Setup) -> str:
    components: list[Any] = [setup.algorithm, setup.problem, setup.data]
    target = setup.settings.target
    return key(
        {
            "components": [[class_path(component), asdict(component)] for component in components],
            "device": [setup.hardware.has_gpus, setup.hardware.known_settings.simd],
            "data": [setup.problem.data_version(), *setup.settings.weights.version()],
            "settings": [setup.settings.seed, _describe_budget(setup), setup.settings.replay],
            **describe_mixed_loss(setup.problem),
            "stop_epochs": setup.stop_epochs,
            # the target decides where the run takes its probes
            "target": [target.metric, target.level, target.rises, target.resolution],
            "lasting": [asdict(setup.settings.checkpoint), asdict(setup.settings.faults)],
            "loader": asdict(setup.settings.loader),
            "code": _hash_own_code(),
            "versions": [versions(), installed_packages()],
        }
    )


def _describe_budget(setup: Setup) -> dict[str, Any]:
    return asdict(replace(setup.settings.budget, epochs=setup.epochs, steps=None, tokens=None, rounds=None))


@cache
def _hash_own_code() -> str:
    """Return a hash of this project's code. It is cached, since a process keeps the code that it has loaded."""
    return code_digest(Path(__file__).parents[3] / package for package in PACKAGES)
