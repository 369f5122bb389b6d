"""Brings the manifest of a run of an earlier version, or of a run with copied YAML files, into today's form.

Comparisons need no entry here for a new setting, since runs record their defaults (harness/records/class_defaults.py).
Add an algorithm's new setting to `ADDED_TO_ALGORITHM` only so that a user's copy of its class accepts our YAML file.
"""

from collections.abc import Mapping
from copy import deepcopy
from typing import Any

from harness.records.migrations.names import current_name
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
        "rounds": None,
    },
    "target": {"metric": LOSS, "value": None, "mode": "auto", "resolution": 0.1},
}
_INNER = {"inner": {"_target_": "algorithms.parts.replica.inner.SingleWorker"}}
_CONSTANT = {"_target_": "algorithms.parts.optimizers.schedules.Constant", "warmup_epochs": 0.0, "warmup_start": 0.1}
_PLAIN_SGD = {"_target_": "algorithms.parts.optimizers.built_in.PlainSGD", "weight_decay": 0.0, "groups": []}
_COMBINING = {"combining": {"_target_": "algorithms.parts.combining.rules.Mean"}}
_FLOAT8: dict[str, Any] = {"float8": False, "float8_skip": []}
_EXPERTS = {"expert_dispatch": "per_token", "expert_skew": 1.0}
_IN_A_MESH = {"context_attention": "ring", "float8_cache": False, "shard_size": 0, "prefetch": 0} | _EXPERTS | _FLOAT8
_EXCHANGES = {"servers_on": "devices", "push_buckets": 1, "pull_every": 1}
_IN_A_MESH |= {"all_reduce_gradients": False, "overlap_gradients": False}
_CHECKPOINTING = {"checkpointing": False, "checkpoint_early_stop": True}
ADDED_TO_ALGORITHM: dict[str, dict[str, Any]] = {
    "algorithms.all_reduce.AllReduce": _COMBINING,
    "algorithms.ddp.DDP": _FLOAT8,
    "algorithms.federated.Federated": _COMBINING,
    "algorithms.fsdp.FSDP": _FLOAT8 | {"min_block_parameters": 0},
    "algorithms.hogwild.Hogwild": {"optimizer": _PLAIN_SGD},
    "algorithms.inner.InnerFSDP": _FLOAT8,
    "algorithms.inner.InnerParallel3D": _IN_A_MESH,
    "algorithms.ad_psgd.ADPSGD": _INNER | {"schedule": _CONSTANT},
    "algorithms.elastic_averaging.ElasticAveraging": _INNER,
    "algorithms.gossip.Gossip": _INNER,
    "algorithms.gossip.StochasticGradientPush": _INNER,
    "algorithms.choco.ChocoSGD": _INNER,
    "algorithms.local_sgd.LocalSGD": _INNER | _COMBINING | {"evaluate": "mean"},
    "algorithms.parallel_3d.Parallel3D": {"attention_kernel": None} | _IN_A_MESH,
    "algorithms.pipeline.Pipeline": _CHECKPOINTING | _FLOAT8,
    "algorithms.tensor_parallel.TensorParallel": _CHECKPOINTING | _FLOAT8,
    "algorithms.parameter_server.ParameterServer": _INNER | _EXCHANGES | _COMBINING | {"schedule": _CONSTANT},
    "algorithms.parts.optimizers.torch_optimizers.TorchOptimizer": {"per_tensor": False},
    "algorithms.parts.optimizers.torch_schedulers.TorchSchedule": {"metric": None},
    "algorithms.parts.split_models.mesh.Mesh": {"context": 1, "expert": 1},
}
ADDED_TO_HARDWARE: dict[str, Any] = {"hardware.tf32": None, "loader.seed_by": "position"}
ADDED_TO_REAL: dict[str, Any] = {
    "hardware.cudnn_benchmark": False,
    "loader.num_workers": 0,
    "loader.prefetch_factor": 2,
}
ADDED_TO_REAL |= {"loader.pin_memory": True, "hardware.transport": "gloo", "hardware.stragglers": {}}
_GAINED_BY_PRESETS = ("all_reduce_gradients", "overlap_gradients")
# These settings may be off in a resumed run although its command turns them on.
ONCE_OFF = tuple(
    f"algorithm.{key}" for key in (*_GAINED_BY_PRESETS, "fused", "inner.fused", "availability.names_users")
)
# Releases 0.1 to 0.6 recorded no defaults. This closed table has those of the settings that they added, by place.
_UNRECORDED: dict[str, dict[str, Any]] = {
    "algorithm": {
        **(_INNER | _IN_A_MESH | _EXCHANGES | _CHECKPOINTING),
        **dict.fromkeys(("attention_kernel", "autocast", "max_grad_norm", "metric"), None),
        **dict.fromkeys(("distributed_optimizer", "float32_gradients", "fused", "master_weights"), False),
        **dict.fromkeys(("per_tensor", "queue_clients", "shard_frozen"), False),
        **dict.fromkeys(("accumulate", "context", "expert"), 1),
        "evaluate": "mean",
        "groups": [],
        "min_block_parameters": 0,
        "optimizer": _PLAIN_SGD,
        "schedule": _CONSTANT,
        "tensor_overlap": "none",
    },
    "problem": {
        **dict.fromkeys(("dataset_revision", "epoch_samples", "header", "loss_chunk_tokens"), None),
        **dict.fromkeys(("recipe", "token_bits", "user"), None),
        **dict.fromkeys(("download", "fake", "own_loss", "streaming"), False),
        "counting": "auto",
        "float32_logits": True,
        "metrics": {},
    },
    "hardware": {
        **dict.fromkeys(("meeting_s", "start_s"), 0.0),
        "compute_from_rank": {},
        "cores": None,
        "replay_equal_work": True,
        "transport": "gloo",
        "values_on": 1,
    },
    "hardware.compute": {
        **dict.fromkeys(("gpu", "host_bytes_per_s", "kernels", "link_bytes_per_s", "matmul_precision"), None),
        **dict.fromkeys(("backward_start_s", "batch_overhead_s", "link_ramp_s", "phase_s"), 0.0),
        **dict.fromkeys(("switch_efficiency", "view_s", "warm_up_s"), 0.0),
        **{name: {} for name in ("operator_byte_s", "operator_efficiency", "operator_launch_s", "operator_row_s")},
        "cached_bytes_per_s": {},
        "fused": False,
        "own_phase_s": {},
    },
    "hardware.compute.kernels": {"unaligned_flops_per_s": None},
    "hardware.memory": {
        **dict.fromkeys(("cores_per_complex", "same_complex_s"), None),
        "oversubscribe": False,
        "shared_cache_bytes": 0,
        "siblings_throughput": 1.0,
        "threads_per_core": 1,
    },
    "hardware.network": {"inside_per_device": False},
    "hardware.protocol": {
        **dict.fromkeys(("first_window_bytes", "inside_bytes_per_s", "message_share"), None),
        **dict.fromkeys(("after_computing_s", "buffer_bytes", "call_s", "core_share", "device_share", "gap_s"), 0.0),
        **dict.fromkeys(("network_ramp_s", "ramp_s", "skew", "slice_s", "switch_efficiency"), 0.0),
        **dict.fromkeys(("link_efficiency", "pair_efficiency"), 1.0),
        "host_bytes_per_s": 2.5e9,
        "host_latency_s": 1e-5,
        "network_ramp_bytes": 1.6e7,
        "own_byte_s": {},
        "own_setup_s": {},
        "rendezvous": True,
        "switch_s": 2.5e-5,
        "threads": 2,
        "transport": "gloo",
        "window_bytes": "inf",
    },
    "checkpoint": {"keep": 0, "resume_from": None},
}
_UNRECORDED["timed_as"] = _UNRECORDED["problem"]
_UNRECORDED_OF_CLASS = {"hardware.simulated.network.protocol.Nccl": {"buffer_bytes": 524288}}
# These releases all called themselves 0.1.0. Each was the first to record this setting, or this limit of the budget.
_FIRST_SETTINGS = {"0.6": "patience", "0.5": "measured", "0.4": "loader", "0.3": "checkpoint", "0.2": "objective"}
_WITH_A_SERVER = tuple(
    f"algorithms.{module}."
    for module in ("async_diloco", "elastic_averaging", "fedbuff", "federated", "hyperparameter_search")
)
_WITH_DENSER_PROBES = ("0.1.0", "0.7.0")  # as their manifests name them


def find_class_defaults(manifest: Mapping[str, Any], place: str, settings: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the defaults that a run knows for its `settings` at a place, such as "algorithm.optimizer"."""
    if isinstance(manifest.get("defaults"), dict):
        recorded = manifest["defaults"].get(place)
        return _rename_classes(recorded) if isinstance(recorded, dict) else {}
    # An algorithm's components have many places, such as `inner`, `outer` and `server`.
    defaults = _UNRECORDED.get("algorithm" if place.startswith("algorithm.") else place, {})
    defaults = defaults | _UNRECORDED_OF_CLASS.get(str(settings.get("_target_")), {})
    return {name: _rename_classes(defaults[name]) for name in settings if name in defaults}


def find_versions(manifest: Mapping[str, Any]) -> dict[str, str]:
    """Return the `versions` of a manifest as it is stored, with Twinclock's true release if the settings show it.

    Those of a baseline or a launched script do not.
    """
    versions = dict(manifest.get("versions", {}))
    config = manifest["config"]
    if versions.get("twinclock") == "0.1.0" and "settings" not in config and "script" not in config:
        for release, name in _FIRST_SETTINGS.items():
            if name in config or name in config.get("budget", {}):
                return versions | {"twinclock": f"{release}.0"}
    return versions


def upgrade(manifest: Mapping[str, Any]) -> dict[str, Any]:
    """Return a manifest with today's names of classes, and the settings that readers expect. Its ids stay."""
    config = completed(_rename_classes(manifest["config"]))
    # Earlier releases had denser probes by default. One rule judges all curves, so that must not separate equal runs.
    is_earlier = manifest.get("versions", {}).get("twinclock") in _WITH_DENSER_PROBES
    if is_earlier and config["target"]["resolution"] == 0.02:
        config["target"]["resolution"] = ADDED["target"]["resolution"]
    if is_earlier:
        _state_servers_place_(config, manifest["num_workers"])
        _keep_own_negatives_(config.get("problem") or {}, manifest.get("num_samples", 0))
    defaults = ADDED_TO_HARDWARE | (ADDED_TO_REAL if manifest["kind"] == "real" else {})
    if "sim_here" in manifest.get("tags", ()):
        defaults["hardware.transport"] = "gloo"
    for name, default in defaults.items():
        group, _, key = name.partition(".")
        config[group] = dict(config.get(group) or {})
        config[group].setdefault(key, default)
    return {**manifest, "config": config}


def _state_servers_place_(config: dict[str, Any], num_workers: int) -> None:
    """Give a run up to release 0.7 the site or leaf that its first server had, as the rank after the workers."""
    algorithm = config.get("algorithm") or {}
    network = (config.get("hardware") or {}).get("network")
    has_servers = "num_servers" in algorithm or str(algorithm.get("_target_")).startswith(_WITH_A_SERVER)
    if not (has_servers and isinstance(network, dict)):
        return
    kind = str(network.get("_target_")).removeprefix("hardware.simulated.network.topologies.")
    if kind == "Star" and (site := num_workers % len(network["up_bytes_per_s"])):
        network.setdefault("server_site", site)
    elif kind == "FatTree" and num_workers % network["hosts_per_leaf"]:
        network.setdefault("server_leaf", num_workers // network["hosts_per_leaf"])
    elif kind == "Sites":
        site, rest = divmod(num_workers, network["devices_per_host"] * network["hosts_per_site"])
        if rest:
            network.setdefault("server_site", site)


def _keep_own_negatives_(problem: dict[str, Any], num_samples: int) -> None:
    """State that a run of word2vec up to release 0.7 had no pool of negatives, if its text would have one today."""
    is_word2vec = problem.get("_target_") == "harness.problems.built_in.word2vec.Word2Vec"
    if is_word2vec and num_samples > (1 - problem["test_fraction"]) * 2**24:
        problem.setdefault("pool_negatives", False)


def _rename_classes(value: Any) -> Any:
    """Return a copy of some settings in which each `_target_` has today's name."""
    if isinstance(value, list):
        return [_rename_classes(item) for item in value]
    if not isinstance(value, dict):
        return value
    renamed = {name: _rename_classes(item) for name, item in value.items()}
    if isinstance(value.get("_target_"), str):
        renamed["_target_"] = current_name(value["_target_"])
    return renamed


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
    for key in _GAINED_BY_PRESETS:
        if "mesh" in algorithm and now["algorithm"].get(key):
            algorithm.setdefault(key, False)
    if _has_trace_of_users(now.get("algorithm", {})) and isinstance(algorithm.get("availability"), dict):
        algorithm["availability"].setdefault("names_users", False)
    if manifest.get("kind") == "real" and _predates_compiling(config):
        for settings in (algorithm, algorithm.get("inner")):
            if isinstance(settings, dict) and "mesh" in settings and settings.get("fused"):
                settings["fused"] = False
    return config


def _has_trace_of_users(algorithm: Mapping[str, Any]) -> bool:
    availability = algorithm.get("availability")
    return isinstance(availability, Mapping) and bool(availability.get("names_users"))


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
