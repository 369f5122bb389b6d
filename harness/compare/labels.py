"""The settings of runs, and labels that show where runs differ."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from harness.target import LOSS, Target

COLUMNS = {  # maps a table column to the config groups whose settings it shows
    "problem": ("problem", "timed_as", "target"),
    "algorithm": ("algorithm", "data", "budget"),
    "hardware": ("hardware",),
}
SCHEDULE = ("checkpoint.every_epochs", "checkpoint.every_s", "faults.times_s", "faults.mtbf_s")
SHORT = 24  # the most characters of a label that a figure shows in full
HOST = ("cpu", "cores_usable")  # keys of the manifest that distinguish real machines
# Settings that runs of earlier versions lack, with their defaults: by section of conf/config.yaml, and by class.
ADDED: dict[str, dict[str, Any]] = {
    "budget": {"seconds": None, "steps": None, "tokens": None, "until_target": False},
    "target": {"metric": LOSS, "value": None, "mode": "auto", "resolution": 0.02},
}
_INNER = {"inner": {"_target_": "algorithms.parts.replica.inner.SingleWorker"}}
_CONSTANT = {"_target_": "algorithms.parts.optimizers.schedules.Constant", "warmup_epochs": 0.0, "warmup_start": 0.1}
_FLOAT8: dict[str, Any] = {"float8": False, "float8_skip": []}
_EXPERTS = {"expert_dispatch": "per_token", "expert_skew": 1.0}
_IN_A_MESH = {"context_attention": "ring", "float8_cache": False} | _EXPERTS | _FLOAT8
ADDED_TO_ALGORITHM: dict[str, dict[str, Any]] = {
    "algorithms.ddp.DDP": _FLOAT8,
    "algorithms.fsdp.FSDP": _FLOAT8,
    "algorithms.inner.InnerFSDP": _FLOAT8,
    "algorithms.inner.InnerParallel3D": _IN_A_MESH,
    "algorithms.ad_psgd.ADPSGD": {"schedule": _CONSTANT},
    "algorithms.elastic_averaging.ElasticAveraging": _INNER,
    "algorithms.gossip.Gossip": _INNER,
    "algorithms.local_sgd.LocalSGD": _INNER | {"evaluate": "mean"},
    "algorithms.parallel_3d.Parallel3D": {"attention_kernel": None} | _IN_A_MESH,
    "algorithms.parameter_server.ParameterServer": _INNER | {"schedule": _CONSTANT},
    "algorithms.parts.optimizers.torch_optimizers.TorchOptimizer": {"per_tensor": False},
    "algorithms.parts.split_models.mesh.Mesh": {"context": 1, "expert": 1},
}
ADDED_TO_HARDWARE: dict[str, Any] = {"hardware.tf32": None, "loader.seed_by": "position"}
ADDED_TO_REAL = {"hardware.cudnn_benchmark": False, "loader.num_workers": 0, "loader.prefetch_factor": 2}
ADDED_TO_REAL |= {"loader.pin_memory": True}
UNSET = ""  # the value of a setting that labels do not show


def settings(manifest: Mapping[str, Any], column: str) -> dict[str, Any]:
    """Return the settings that a column shows, by dotted name. The number of workers has a column of its own.

    >>> settings({"kind": "simulated", "config": {"hardware": {"num_workers": 2, "network": {"ports": 4}}}}, "hardware")
    {'hardware.network.ports': 4, 'hardware.tf32': None, 'loader.seed_by': 'position'}
    """
    config = manifest["config"]
    groups = (group for group in COLUMNS[column] if group not in ADDED)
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
        given = found | dict(_dotted("loader", config.get("loader")))
        usual = ADDED_TO_HARDWARE | (ADDED_TO_REAL if manifest["kind"] == "real" else {})
        found |= {name: given.get(name, default) for name, default in usual.items()}
    if column == "hardware" and "calibration" in manifest:  # its id stands for the dozens of settings that it gives
        measured = manifest["calibration"]["settings"]
        found = {name: value for name, value in found.items() if name.rpartition(".")[0] not in measured}
        found |= dict.fromkeys(measured, UNSET) | {"hardware.calibration": manifest["calibration"]["id"]}
    if column == "hardware" and manifest["kind"] == "real":
        found |= {f"host.{key}": manifest.get("host", {}).get(key) for key in HOST}
        devices = {device["name"] for device in manifest.get("facts", {}).get("devices", [])}
        found["host.gpu"] = " and ".join(sorted(devices))
    return found


def completed(config: Mapping[str, Any]) -> dict[str, Any]:
    """Add defaults to a configuration for the settings that its version of Twinclock did not have."""
    return {**config, **{group: usual | config.get(group, {}) for group, usual in ADDED.items()}}


def with_added_settings(config: Mapping[str, Any]) -> dict[str, Any]:
    """Add to a configuration the algorithm settings that its version, or its copied YAML file, lacked.

    >>> with_added_settings({"algorithm": {"_target_": "algorithms.local_sgd.LocalSGD"}})["algorithm"]["evaluate"]
    'mean'
    """
    return {**config, "algorithm": _with_added(config["algorithm"])} if "algorithm" in config else {**config}


def _with_added(node: Any) -> Any:
    if not isinstance(node, Mapping):
        return node
    return ADDED_TO_ALGORITHM.get(str(node.get("_target_")), {}) | {key: _with_added(node[key]) for key in node}


def goal(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a run's target in a canonical form, independent of which settings specified it.

    >>> goal({"target": {"loss": 0.4}}) == goal({"target": {"loss": 0.1, "value": 0.4, "mode": "min"}})
    True
    >>> goal({"target": {"loss": 0.4, "metric": "eval/accuracy", "value": 0.9}})
    {'target.loss': '', 'target': 'eval/accuracy>=0.9'}
    """
    given = completed(config)["target"]
    target = Target(given.get("loss"), given["metric"], given["value"], given["mode"])
    if target.level is None or (target.metric == LOSS and not target.rises):
        return {"target.loss": target.level, "target": UNSET}
    return {"target.loss": UNSET, "target": f"{target.metric}{'>=' if target.rises else '<='}{target.level}"}


def extent(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return how long a run trains and how often it is evaluated. Limits that are off, and defaults, are `UNSET`."""
    whole = completed(config)
    found = {("budget", key): value for key, value in whole["budget"].items()}
    found["target", "resolution"] = whole["target"]["resolution"]
    return {
        f"{group}.{key}": UNSET if (key, value) in [*ADDED[group].items(), ("epochs", None)] else value
        for (group, key), value in found.items()
    }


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


def differing(found: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return for each run the settings in which the runs differ, as text; "" if they do not.

    >>> differing([{"budget.epochs": 5, "algorithm.period": 2}, {"budget.epochs": 9, "algorithm.period": 2}])
    ['epochs=5', 'epochs=9']
    """
    first: dict[str, Any] = {}
    for each in found:
        first = {**each, **first}
    names = [name for name in first if any(each.get(name, first[name]) != first[name] for each in found)]
    shown = ([name for name in names if each.get(name, UNSET) != UNSET] for each in found)
    return [",".join(f"{_short(name)}={each[name]}" for name in own) for each, own in zip(found, shown, strict=True)]


def _short(name: str) -> str:
    return name if name == "loader.num_workers" else name.rpartition(".")[2]


def in_brackets(name: str, option: str) -> str:
    """Return the settings in brackets after the algorithm in the name of a run.

    >>> in_brackets("sim-ddp(compression=top_k(0.1),period=2)-numa2-w4-s0", "ddp")
    'compression=top_k(0.1),period=2'
    """
    _, found, rest = name.partition(f"-{option}(")
    depth = 1
    for place, letter in enumerate(rest if found else ""):
        depth += (letter == "(") - (letter == ")")
        if depth == 0:
            return rest[:place]
    return ""


def labelled(option: str, *settings: str) -> str:
    """Return an option with its settings in brackets, if there are any."""
    found = ",".join(each for each in settings if each)
    return f"{option}({found})" if found else option


def shortened(label: str, labels: Iterable[str]) -> str:
    """Drop the settings that all labels of the same option share, if one of these labels is long.

    >>> labels = ["ddp(optimizer=adam,batch_size=8)", "ddp(optimizer=adam,batch_size=4)", "fsdp(checkpointing=True)"]
    >>> [shortened(label, labels) for label in labels]
    ['ddp(batch_size=8)', 'ddp(batch_size=4)', 'fsdp(checkpointing=True)']
    """
    option, own = _parsed(label)
    kin = [each for each in labels if _parsed(each)[0] == option]
    needed = [setting for setting in own if not all(setting in _parsed(each)[1] for each in kin)]
    return labelled(option, *needed) if any(len(each) > SHORT for each in (label, *kin)) else label


def _parsed(label: str) -> tuple[str, list[str]]:
    option, _, rest = label.partition("(")
    return option, re.split(r",(?=[\w./]+=)", rest[:-1]) if rest else []


def _dotted(path: str, value: Any) -> Iterator[tuple[str, Any]]:
    """Yield every setting by dotted name. A mapping with numeric keys, such as the stragglers, is one setting."""
    if isinstance(value, Mapping) and value and not all(str(key).isdigit() for key in value):
        for key, item in value.items():
            yield from _dotted(f"{path}.{key}", item)
    elif not path.endswith("._target_") and path != "hardware.num_workers":
        yield path, _hashable(value)


def _hashable(value: Any) -> Any:
    if isinstance(value, Mapping):
        return str(dict(value))
    return tuple(map(_hashable, value)) if isinstance(value, list) else value
