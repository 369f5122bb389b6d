"""Brings the `arguments.json` and the journal of a tuning into today's form."""

import re
from collections.abc import Sequence
from typing import Any

from harness.records import mixed_loss, stream_loss

TUNES_BATCH = "tunes_batch"  # whether the rows tune the batch sizes that are not typed
WEIGHS_REPLICAS = "weighs_replicas"  # whether gossip and local steps weight unequal shards by default
_WITH_LAYERS = ("model_parallel", "pipedream", "pipeline", "tensor_parallel")


def migrate_tuning_(content: dict[str, Any], built_in: Sequence[str]) -> None:
    """State how a tuning up to release 0.12 has evaluated a mixed loss, and the default problems up to release 0.20.

    Up to release 0.21, a tuning tuned only the batch size of its baseline by default. Up to release 0.26, it measured
    the loss of a stream on the first samples, and weighted shards only if gradients were averaged in every step.

    Args:
        built_in: the names of the algorithms in conf/.
    """
    content.setdefault(mixed_loss.KEY, mixed_loss.POOLED)
    content.setdefault(stream_loss.KEY, stream_loss.FIRST)
    content.setdefault(TUNES_BATCH, False)
    content.setdefault(WEIGHS_REPLICAS, False)
    if "default_problems" not in content:
        problems = {name: "digits_mlp" if name in _WITH_LAYERS else "logistic_regression" for name in built_in}
        has_preset = any(re.match(r"experiment=|\+\w+=", argument) for argument in content["arguments"])
        content["default_problems"] = {} if has_preset else problems


def migrate_trial(entry: dict[str, Any]) -> dict[str, Any]:
    """Return a line of a journal in today's form. Up to release 0.26, a trial had no kind, and kept no curve."""
    if "kind" in entry:
        return entry
    result = entry["result"]
    if result.get("halfway") is not None:
        curve = [[0.0, result["initial"]], [entry["stop_epochs"] / 2, result["halfway"]]]
        return entry | {"kind": "curve", "result": result | {"curve": curve}}
    is_timing = isinstance(entry["case"], dict) and entry["case"].get("steps")
    return entry | {"kind": "timing" if is_timing else "race"}
