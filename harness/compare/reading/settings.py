"""The settings of a run by their dotted names, in the form in which runs are compared."""

from collections.abc import Iterator, Mapping
from typing import Any

from harness.records.canonical import update_class_name
from harness.target import LOSS, Target

COLUMNS = {  # maps a table column to the config groups whose settings it shows
    "problem": ("problem", "timed_as", "target"),
    "algorithm": ("algorithm", "data", "budget"),
    "hardware": ("hardware",),
}
SCHEDULE = ("checkpoint.every_epochs", "checkpoint.every_s", "faults.times_s", "faults.mtbf_s")
MEASURED = ("step_s", "settings", "run", "collectives")
SCALED = ("hardware.compute_factor", "hardware.protocol.timings")  # a baseline records these results of `measured`
HOST = ("cpu", "cores_usable")  # keys of the manifest that distinguish real machines
UNSET = ""  # the value of a setting that labels do not show


def settings(manifest: Mapping[str, Any], column: str) -> dict[str, Any]:
    """Return the settings that a column shows, by dotted name. The number of workers has a column of its own.

    >>> manifest = {"kind": "simulated", "config": {"hardware": {"num_workers": 2, "network": {"ports": 4}}}}
    >>> {name: value for name, value in settings(manifest, "hardware").items() if value != UNSET}
    {'hardware.network.ports': 4}
    """
    config = manifest["config"]
    groups = (group for group in COLUMNS[column] if group not in ("budget", "target"))
    found = {name: value for group in groups for name, value in _dotted(group, config.get(group))}
    if column == "problem":
        found.pop("problem.target_loss", None)  # this setting is only the default of the target
        found |= goal(config) | {"weights.load": config.get("weights", {}).get("load")}
    if column == "algorithm":
        found |= extent(config) | schedule(config)
        # A default that follows the number of workers must not split an algorithm's line.
        found |= {name: UNSET for name in manifest.get("suited", ()) if name in found}
        if any(found[name] for name in SCHEDULE):  # the costs of checkpoints and restarts matter only if a run has any
            costs = (pair for group in ("checkpoint", "faults") for pair in _dotted(group, config.get(group)))
            found |= {name: value for name, value in costs if name not in SCHEDULE}
    if column == "hardware":
        loader = config.get("loader") or {}
        used = [key for key in loader if manifest["kind"] == "real" or key == "seed_by"]  # a simulation has no loaders
        found |= {f"loader.{key}": loader[key] for key in used}
        found |= {f"measured.{key}": (config.get("measured") or {}).get(key) or UNSET for key in MEASURED}
        found = {name: value for name, value in found.items() if name not in SCALED}
    if column == "hardware" and "calibration" in manifest:  # its id stands for the dozens of settings that it gives
        measured = manifest["calibration"]["settings"]
        found = {name: value for name, value in found.items() if name.rpartition(".")[0] not in measured}
        found |= dict.fromkeys(measured, UNSET) | {"hardware.calibration": manifest["calibration"]["id"]}
    if column == "hardware" and manifest["kind"] == "real":
        found |= {f"host.{key}": manifest.get("host", {}).get(key) for key in HOST}
        devices = {device["name"] for device in manifest.get("facts", {}).get("devices", [])}
        found["host.gpu"] = " and ".join(sorted(devices))
        if manifest.get("facts", {}).get("workers") == "threads":  # only processes use a transport
            found.pop("hardware.transport", None)
    return found


def list_settings(manifest: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of all columns, by dotted name."""
    return {name: value for column in COLUMNS for name, value in settings(manifest, column).items()}


def goal(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a run's target in a canonical form, independent of which settings specified it.

    >>> goal({"target": {"loss": 0.4}}) == goal({"target": {"loss": 0.1, "value": 0.4, "mode": "min"}})
    True
    >>> goal({"target": {"loss": 0.4, "metric": "eval/accuracy", "value": 0.9}})
    {'target.loss': '', 'target': 'eval/accuracy>=0.9'}
    """
    given = config.get("target", {})
    target = Target(given.get("loss"), given.get("metric", LOSS), given.get("value"), given.get("mode", "auto"))
    if target.level is None or (target.metric == LOSS and not target.rises):
        return {"target.loss": target.level, "target": UNSET}
    return {"target.loss": UNSET, "target": f"{target.metric}{'>=' if target.rises else '<='}{target.level}"}


def extent(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return how long a run trains and how often it is evaluated. Limits that are off, and defaults, are `UNSET`."""
    budget = config.get("budget", {})
    found = {f"budget.{key}": UNSET if value is None or value is False else value for key, value in budget.items()}
    resolution = config.get("target", {}).get("resolution", Target.resolution)
    return found | {"target.resolution": UNSET if resolution == Target.resolution else resolution}


def depends_on_length(config: Mapping[str, Any]) -> bool:
    """Return whether a run's learning rate may depend on its budget, as with a cosine schedule."""
    own = config.get("algorithm", {}).get("schedule")
    return isinstance(own, Mapping) and not own.keys() <= {
        "_target_",
        "warmup_epochs",
        "warmup_start",
        "decay",
        "every",
    }


def training(manifest: Mapping[str, Any]) -> frozenset:
    """Return the settings of a run's algorithm and hardware, without how long it trains and how it is evaluated."""
    own = settings(manifest, "algorithm") | settings(manifest, "hardware")
    budget = extent(manifest["config"])
    return frozenset(each for each in own.items() if each[0] not in budget)


def schedule(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return when a run saves checkpoints and has faults. Settings that are off, or that the run lacks, are None."""
    names = (name.partition(".") for name in SCHEDULE)
    return {f"{group}.{key}": _hashable(config.get(group, {}).get(key) or None) for group, _, key in names}


def _dotted(path: str, value: Any) -> Iterator[tuple[str, Any]]:
    """Yield every setting by dotted name. A mapping with numeric keys, such as the stragglers, is one setting."""
    if isinstance(value, dict) and value and not all(str(key).isdigit() for key in value):
        for key, item in value.items():
            yield from _dotted(f"{path}.{key}", item)
    elif path.endswith("._target_"):
        owner = path.removesuffix("._target_")
        if owner not in COLUMNS:  # two options, such as two graphs for gossip, may differ in nothing but their class
            yield owner, update_class_name(str(value)).rpartition(".")[2]
    elif path != "hardware.num_workers":
        yield path, _hashable(value)


def _hashable(value: Any) -> Any:
    if isinstance(value, dict):
        return str(value)
    return tuple(map(_hashable, value)) if isinstance(value, list) else value
