"""Brings the manifest of a run of an earlier version, or of a run with copied YAML files, into today's form.

When you add a setting, add its default here. Otherwise comparisons tell runs without it from equal runs with it.
"""

from collections.abc import Mapping
from copy import deepcopy
from typing import Any

from harness.deprecated.old_names import current_name
from harness.target import LOSS

# Settings that runs of earlier versions lack, with their defaults: by section of conf/config.yaml, and by class.
ADDED: dict[str, dict[str, Any]] = {
    "budget": {
        "seconds": None,
        "steps": None,
        "tokens": None,
        "until_target": False,
        "patience": None,
        "min_delta": 0.0,
    },
    "target": {"metric": LOSS, "value": None, "mode": "auto", "resolution": 0.02},
}
_INNER = {"inner": {"_target_": "algorithms.parts.replica.inner.SingleWorker"}}
_CONSTANT = {"_target_": "algorithms.parts.optimizers.schedules.Constant", "warmup_epochs": 0.0, "warmup_start": 0.1}
_PLAIN_SGD = {"_target_": "algorithms.parts.optimizers.built_in.PlainSGD", "weight_decay": 0.0, "groups": []}
_FLOAT8: dict[str, Any] = {"float8": False, "float8_skip": []}
_EXPERTS = {"expert_dispatch": "per_token", "expert_skew": 1.0}
_IN_A_MESH = {"context_attention": "ring", "float8_cache": False, "shard_size": 0, "prefetch": 0} | _EXPERTS | _FLOAT8
_EXCHANGES = {"servers_on": "devices", "push_buckets": 1, "pull_every": 1}
_IN_A_MESH |= {"all_reduce_gradients": False, "overlap_gradients": False}
_CHECKPOINTING = {"checkpointing": False, "checkpoint_early_stop": True}
ADDED_TO_ALGORITHM: dict[str, dict[str, Any]] = {
    "algorithms.ddp.DDP": _FLOAT8,
    "algorithms.fsdp.FSDP": _FLOAT8 | {"min_block_parameters": 0},
    "algorithms.hogwild.Hogwild": {"optimizer": _PLAIN_SGD},
    "algorithms.inner.InnerFSDP": _FLOAT8,
    "algorithms.inner.InnerParallel3D": _IN_A_MESH,
    "algorithms.ad_psgd.ADPSGD": _INNER | {"schedule": _CONSTANT},
    "algorithms.elastic_averaging.ElasticAveraging": _INNER,
    "algorithms.gossip.Gossip": _INNER,
    "algorithms.gossip.StochasticGradientPush": _INNER,
    "algorithms.choco.ChocoSGD": _INNER,
    "algorithms.local_sgd.LocalSGD": _INNER | {"evaluate": "mean"},
    "algorithms.parallel_3d.Parallel3D": {"attention_kernel": None} | _IN_A_MESH,
    "algorithms.pipeline.Pipeline": _CHECKPOINTING | _FLOAT8,
    "algorithms.tensor_parallel.TensorParallel": _CHECKPOINTING | _FLOAT8,
    "algorithms.parameter_server.ParameterServer": _INNER | _EXCHANGES | {"schedule": _CONSTANT},
    "algorithms.parts.optimizers.torch_optimizers.TorchOptimizer": {"per_tensor": False},
    "algorithms.parts.optimizers.torch_schedulers.TorchSchedule": {"metric": None},
    "algorithms.parts.split_models.mesh.Mesh": {"context": 1, "expert": 1},
}
_ADDED_TO_MEMORY = {"cores_per_complex": None, "same_complex_s": None}
ADDED_TO_HARDWARE: dict[str, Any] = {"hardware.tf32": None, "loader.seed_by": "position"}
ADDED_TO_REAL: dict[str, Any] = {
    "hardware.cudnn_benchmark": False,
    "loader.num_workers": 0,
    "loader.prefetch_factor": 2,
}
ADDED_TO_REAL |= {"loader.pin_memory": True, "hardware.transport": "gloo"}
_GAINED_BY_RECIPES = ("all_reduce_gradients", "overlap_gradients")
# These settings may be off in a resumed run although its command turns them on.
ONCE_OFF = tuple(f"algorithm.{key}" for key in (*_GAINED_BY_RECIPES, "fused", "inner.fused"))


def upgrade(manifest: Mapping[str, Any]) -> dict[str, Any]:
    """Return a manifest with the default of each setting that its version lacked. Its ids stay as they are."""
    config = completed(with_added_settings(manifest["config"]))
    defaults = ADDED_TO_HARDWARE | (ADDED_TO_REAL if manifest["kind"] == "real" else {})
    if "sim_here" in manifest.get("tags", ()):
        defaults["hardware.transport"] = "gloo"
    for name, default in defaults.items():
        group, _, key = name.partition(".")
        config[group] = dict(config.get(group) or {})
        config[group].setdefault(key, default)
    if config["hardware"].get("memory"):
        config["hardware"]["memory"] = _ADDED_TO_MEMORY | dict(config["hardware"]["memory"])
    return {**manifest, "config": config}


def completed(config: Mapping[str, Any]) -> dict[str, Any]:
    """Add defaults to a configuration for the settings of the budget and the target that it lacks."""
    return {**config, **{group: usual | config.get(group, {}) for group, usual in ADDED.items()}}


def with_added_settings(config: Mapping[str, Any]) -> dict[str, Any]:
    """Add to a configuration the algorithm settings that its version, or its copied YAML file, lacked.

    >>> with_added_settings({"algorithm": {"_target_": "algorithms.local_sgd.LocalSGD"}})["algorithm"]["evaluate"]
    'mean'
    """
    return {**config, "algorithm": _add_defaults(config["algorithm"])} if "algorithm" in config else {**config}


def describe_as_it_ran(manifest: Mapping[str, Any], now: Mapping[str, Any]) -> dict[str, Any]:
    """Return a stored run's configuration, with those of `ONCE_OFF` turned off that its version did not apply.

    Args:
        now: the configuration that today's files give.
    """
    config = deepcopy(manifest.get("config", {}))
    algorithm = config.get("algorithm", {})
    for key in _GAINED_BY_RECIPES:
        if "mesh" in algorithm and now["algorithm"].get(key):
            algorithm.setdefault(key, False)
    if manifest.get("kind") == "real" and _predates_compiling(config):
        for settings in (algorithm, algorithm.get("inner")):
            if isinstance(settings, dict) and "mesh" in settings and settings.get("fused"):
                settings["fused"] = False
    return config


def _predates_compiling(config: Mapping[str, Any]) -> bool:
    """Return whether a run's version compiled nothing. The first one that did also added the section `measured`."""
    return "measured" not in config


def is_added_default(key: str, value: Any) -> bool:
    """Return whether an algorithm's setting was added to our YAML files later, and has its default."""
    tables = [*ADDED_TO_ALGORITHM.values(), {"queue_clients": False}]  # stored runs without it did queue
    return any(key in added and value == added[key] for added in tables)


def _add_defaults(node: Any) -> Any:
    if not isinstance(node, Mapping):
        return node
    defaults = ADDED_TO_ALGORITHM.get(current_name(str(node.get("_target_"))), {})
    return defaults | {key: _add_defaults(value) for key, value in node.items()}
