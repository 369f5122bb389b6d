"""The defaults of classes for manifests that record none: those of releases 0.1 to 0.6, and of scripts up to 0.20.

The table is closed. It has the settings that releases 0.2 to 0.6 have added, so that a run which has one of them can
supply its default to an earlier run (`harness/records/class_defaults.py`).
"""

from copy import deepcopy
from typing import Any

_BY_PLACE: dict[str, dict[str, Any]] = {
    "algorithm": {  # these serve the algorithm's parts too, such as `inner`, `outer` and `server`
        **dict.fromkeys(("attention_kernel", "autocast", "max_grad_norm", "metric"), None),
        **dict.fromkeys(("all_reduce_gradients", "overlap_gradients", "distributed_optimizer", "fused"), False),
        **dict.fromkeys(("float8", "float8_cache", "float32_gradients", "master_weights"), False),
        **dict.fromkeys(("checkpointing", "per_tensor", "queue_clients", "shard_frozen"), False),
        **dict.fromkeys(("min_block_parameters", "prefetch", "shard_size"), 0),
        **dict.fromkeys(("accumulate", "context", "expert", "pull_every", "push_buckets"), 1),
        "checkpoint_early_stop": True,
        "context_attention": "ring",
        "evaluate": "mean",
        "expert_dispatch": "per_token",
        "expert_skew": 1.0,
        "float8_skip": [],
        "groups": [],
        "inner": {"_target_": "algorithms.parts.replica.inner.SingleWorker"},
        "optimizer": {"_target_": "algorithms.parts.optimizers.built_in.PlainSGD", "weight_decay": 0.0, "groups": []},
        "schedule": {
            "_target_": "algorithms.parts.optimizers.schedules.Constant",
            "warmup_epochs": 0.0,
            "warmup_start": 0.1,
        },
        "servers_on": "devices",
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
        "cudnn_benchmark": False,
        "replay_equal_work": True,
        "stragglers": {},
        "tf32": None,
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
_BY_PLACE["timed_as"] = _BY_PLACE["problem"]
_BY_CLASS = {"hardware.simulated.network.nccl.Nccl": {"buffer_bytes": 524288}}


def list_defaults(node: dict[str, Any], prefix: str = "") -> dict[str, dict[str, Any]]:
    """Return the defaults of the settings that a configuration has, by their places, such as "algorithm.optimizer"."""
    by_place = {}
    for name, settings in node.items():
        if not isinstance(settings, dict):
            continue
        place = f"{prefix}{name}"
        known = _BY_PLACE.get("algorithm" if place.startswith("algorithm.") else place, {})
        known = known | _BY_CLASS.get(str(settings.get("_target_")), {})
        if defaults := {key: deepcopy(known[key]) for key in settings if key in known}:
            by_place[place] = defaults
        by_place |= list_defaults(settings, f"{place}.")
    return by_place
