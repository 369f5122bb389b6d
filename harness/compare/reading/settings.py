"""The settings of a run by their dotted names, in the form in which runs are compared."""

from collections.abc import Iterator, Mapping
from typing import Any

from harness.target import LOSS, Target

COLUMNS = {  # maps each label of a run to the config groups whose settings it shows
    "problem": ("problem", "timed_as", "target"),
    "algorithm": ("algorithm", "data", "budget"),
    "hardware": ("hardware",),
}
WORKERS = "hardware.num_workers"
HOSTS = "host.hosts"  # the number of hosts of a real run, which is 1 without a launcher
SCHEDULE = ("checkpoint.every_epochs", "checkpoint.every_s", "faults.times_s", "faults.mtbf_s")
MEASURED = ("step_s", "settings", "run", "collectives")  # the compared keys of the config group `measured`
# These settings follow from `measured`. A baseline records them, so they are dropped before runs are compared.
SCALED = ("hardware.compute_factor", "hardware.protocol.timings")
HOST = ("cpu", "cores_usable")  # keys of the manifest that distinguish real machines
UNSET = ""  # the value of a setting that labels do not show
VERSIONS = "users_versions"  # the key under which `versions.py` adds its settings to a manifest in memory
TRACE_VERSION = "faults.trace_version"
MEASURED_VERSION = "hardware.measured_version"
_STEADY_SCHEDULE = {"_target_", "warmup_epochs", "warmup_start", "decay", "every"}  # none depends on the budget


class ClassName(str):
    """The value of a setting that chooses a component, such as "TopK" for `algorithm.compression`."""

    __slots__ = ()


def settings(manifest: Mapping[str, Any], column: str) -> dict[str, Any]:
    """Return the settings that one of `COLUMNS` shows, by dotted name. The number of workers is in none of them.

    >>> manifest = {"kind": "simulated", "config": {"hardware": {"num_workers": 2, "network": {"ports": 4}}}}
    >>> {name: value for name, value in settings(manifest, "hardware").items() if value != UNSET}
    {'hardware.network.ports': 4}
    """
    readers = {"problem": _read_problem, "algorithm": _read_algorithm, "hardware": _read_hardware}
    values = readers[column](manifest)
    for name, version in manifest.get(VERSIONS, {}).items():
        is_of_faults = name == TRACE_VERSION and column == "algorithm"  # the algorithm's label shows the faults too
        if name.startswith(column) or is_of_faults:
            values[name] = version
    return values


def list_settings(manifest: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of all columns, by dotted name."""
    values: dict[str, Any] = {}
    for column in COLUMNS:
        values |= settings(manifest, column)
    return values


def belongs_to_problem(setting: str) -> bool:
    """Return whether a setting is one of those that the label of the problem shows."""
    return setting.partition(".")[0] in (*COLUMNS["problem"], "weights")


def list_shared_versions(manifest: Mapping[str, Any]) -> dict[str, int]:
    """Return the versions of code and files that twins share. Only a simulation reads the user's measurements."""
    return {name: number for name, number in manifest.get(VERSIONS, {}).items() if name != MEASURED_VERSION}


def list_swept_settings(manifest: Mapping[str, Any]) -> dict[str, Any]:
    """Return a job's values of the settings that its sweep varies, as they were typed, by dotted name.

    >>> list_swept_settings({"varied": {"algorithm/compression": "sign", "algorithm/optimizer@algorithm.outer": "sgd"}})
    {'algorithm.compression': 'sign', 'algorithm.outer': 'sgd'}
    """
    values = {}
    for key, value in manifest.get("varied", {}).items():
        group, _, package = key.partition("@")  # in Hydra, "group@package" puts a group's option at another place
        values[package or group.replace("/", ".")] = value
    return values


def read_target(config: Mapping[str, Any]) -> Target:
    """Return the target that a run was given. Its `level` is None if the run was given at most a metric."""
    group = config.get("target", {})
    return Target(group.get("loss"), group.get("metric", LOSS), group.get("value"), group.get("mode", "auto"))


def goal(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a run's target in a canonical form, independent of which settings specified it.

    >>> goal({"target": {"loss": 0.4}}) == goal({"target": {"loss": 0.1, "value": 0.4, "mode": "min"}})
    True
    >>> goal({"target": {"loss": 0.4, "metric": "eval/accuracy", "value": 0.9}})
    {'target.loss': '', 'target': 'eval/accuracy>=0.9'}
    """
    target = read_target(config)
    if target.is_on_training_loss:
        return {"target.loss": target.level, "target": UNSET}
    if target.level is None:
        return {"target.loss": UNSET, "target": f"{'max' if target.rises else 'min'}:{target.metric}"}
    relation = ">=" if target.rises else "<="
    return {"target.loss": UNSET, "target": f"{target.metric}{relation}{target.level}"}


def extent(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return how long a run trains and how often it is evaluated. Limits that are off, and defaults, are `UNSET`."""
    values = {}
    for key, value in config.get("budget", {}).items():
        is_off = value is None or value is False
        values[f"budget.{key}"] = UNSET if is_off else value
    resolution = config.get("target", {}).get("resolution", Target.resolution)
    values["target.resolution"] = UNSET if resolution == Target.resolution else resolution
    return values


def depends_on_length(config: Mapping[str, Any]) -> bool:
    """Return whether a run's learning rate may depend on its budget, as with a cosine schedule."""
    rate_schedule = config.get("algorithm", {}).get("schedule")
    return isinstance(rate_schedule, Mapping) and not rate_schedule.keys() <= _STEADY_SCHEDULE


def training(manifest: Mapping[str, Any]) -> frozenset:
    """Return the settings of a run's algorithm and hardware, without how long it trains and how it is evaluated."""
    values = settings(manifest, "algorithm") | settings(manifest, "hardware")
    for name in extent(manifest["config"]):
        del values[name]
    return frozenset(values.items())


def schedule(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return when a run saves checkpoints and has faults or absences. Settings that are off or lacking are None."""
    values = dict(_flatten("faults.availability", config.get("faults", {}).get("availability")))
    for name in SCHEDULE:
        group, _, key = name.partition(".")
        values[name] = _make_hashable(config.get(group, {}).get(key) or None)
    return values


def _read_problem(manifest: Mapping[str, Any]) -> dict[str, Any]:
    config = manifest["config"]
    values = _read_groups(config, "problem", "timed_as")
    values.pop("problem.target_loss", None)  # this setting is only the default of the target
    return values | goal(config) | {"weights.load": config.get("weights", {}).get("load")}


def _read_algorithm(manifest: Mapping[str, Any]) -> dict[str, Any]:
    config = manifest["config"]
    values = _read_groups(config, "algorithm", "data") | extent(config) | schedule(config)
    for name in manifest.get("suited", ()):  # the settings whose defaults were replaced to suit the run
        if name in values:  # a default that follows the number of workers must not change an algorithm's label
            values[name] = UNSET
    if any(values[name] for name in SCHEDULE):  # the costs of checkpoints and restarts matter only if a run has any
        for name, value in _read_groups(config, "checkpoint", "faults").items():
            values.setdefault(name, value)
    return values


def _read_hardware(manifest: Mapping[str, Any]) -> dict[str, Any]:
    config = manifest["config"]
    is_real = manifest["kind"] == "real"
    values = _read_groups(config, "hardware")
    for key, value in (config.get("loader") or {}).items():
        if is_real or key == "seed_by":  # a simulation has no loaders
            values[f"loader.{key}"] = value
    for key in MEASURED:
        values[f"measured.{key}"] = _make_hashable((config.get("measured") or {}).get(key) or UNSET)
    for name in SCALED:
        values.pop(name, None)
    # The local memory that one worker has by default must not take it off its machine's curve.
    values |= {name: "interleave" for name in manifest.get("suited", ()) if name.endswith(".memory_policy")}
    if "calibration" in manifest:  # a label shows the calibration's id, and not the dozens of settings that it gives
        calibrated = manifest["calibration"]["settings"]
        values = {name: value for name, value in values.items() if name.rpartition(".")[0] not in calibrated}
        values |= dict.fromkeys(calibrated, UNSET)
        values["hardware.calibration"] = manifest["calibration"]["id"]
    if is_real:
        facts = manifest.get("facts", {})
        for key in HOST:
            values[f"host.{key}"] = manifest.get("host", {}).get(key)
        values["host.gpu"] = " and ".join(sorted({device["name"] for device in facts.get("devices", [])}))
        values[HOSTS] = manifest.get("num_hosts") or 1
        if facts.get("workers") == "threads":  # only processes use a transport
            values.pop("hardware.transport", None)
    return values


def _read_groups(config: Mapping[str, Any], *groups: str) -> dict[str, Any]:
    values: dict[str, Any] = {}
    for group in groups:
        values.update(_flatten(group, config.get(group)))
    return values


def _flatten(path: str, value: Any) -> Iterator[tuple[str, Any]]:
    """Yield every setting by dotted name. A mapping with numeric keys, such as the stragglers, is one setting."""
    if isinstance(value, dict) and not all(str(key).isdigit() for key in value):
        for key, child in value.items():
            yield from _flatten(f"{path}.{key}", child)
    elif path.endswith("._target_"):
        owner = path.removesuffix("._target_")
        if owner not in COLUMNS:  # a part's class is a setting, since two graphs for gossip may differ in nothing else
            yield owner, ClassName(str(value).rpartition(".")[2])
    elif path != WORKERS and not (value is None and path in COLUMNS):  # a missing config group is no setting
        yield path, _make_hashable(value)


def _make_hashable(value: Any) -> Any:
    if isinstance(value, dict):
        return str(value)
    if isinstance(value, list):
        return tuple(map(_make_hashable, value))
    return value
