"""Brings a `manifest.json` into today's form, in which it states what the run did.

A new setting needs no step. A run that lacks it gets the default of its class (`harness/records/class_defaults.py`).
"""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

from harness.problems.old_ways import OldWays
from harness.records import mixed_loss, stream_loss
from harness.records.migrations import formats, unrecorded_defaults
from harness.records.migrations.formats import MANIFEST_FORMAT, Release, check_format, make_read_error, read_release
from harness.records.migrations.names import rename_classes_
from harness.records.secret_values import hide_arguments, hide_value, write_placeholder
from harness.target import LOSS, get_built_in_mode

type Manifest = dict[str, Any]

REQUIRED = {  # the keys that every run has, with their types
    **dict.fromkeys(("id", "name", "kind", "clock", "pair_id", "problem_id"), str),
    **dict.fromkeys(("num_workers", "seed"), int),
    "tags": list,
    "config": dict,
}
# A run with checkpoints states these ways, so that a resume keeps them. `read_old_ways` has their earlier values.
TODAYS_WAYS = {"curve_samples": "fair", "model_names": "plain", "loss_choice": "total"}
_SECTIONS: dict[str, dict[str, Any]] = {  # settings that the first releases lacked, with the values that they ran with
    "budget": {
        **dict.fromkeys(("seconds", "steps", "tokens", "patience", "rounds"), None),
        "until_target": False,
        "min_delta": 0.0,
    },
    "target": {"metric": LOSS, "value": None, "mode": "auto", "resolution": 0.1},
    "loader": {"seed_by": "position"},
}
_REAL_LOADER = {"num_workers": 0, "prefetch_factor": 2, "pin_memory": True}
# Releases 0.1 to 0.6 all called themselves 0.1.0. Each was the first to record this setting or limit of the budget.
_FIRST_SETTINGS = {"0.6": "patience", "0.5": "measured", "0.4": "loader", "0.3": "checkpoint", "0.2": "objective"}
_WITH_A_SERVER = tuple(
    f"algorithms.{module}."
    for module in ("async_diloco", "elastic_averaging", "fedbuff", "federated", "hyperparameter_search")
)
_RISING = re.compile(  # up to release 0.26, a metric with such a name was to rise, and any other was to fall
    r"(?!.*(loss|error)).*(^|[/_])"
    r"((acc|accuracy|auc|auroc|bleu|f1|m?iou|mcc|precision|recall|r2|reward)(_|$)|(?<!err_)top_?\d+$)"
)


def migrate_manifest_(manifest: Manifest, path: Path) -> None:
    """Bring the content of the file `path` into today's form. A run that was refused has no id, and stays as it is.

    Raises:
        UserError: if the manifest is damaged, or has a newer format.
    """
    check_format(manifest, MANIFEST_FORMAT, path)
    if "id" not in manifest:
        return
    for key, kind in REQUIRED.items():
        if not isinstance(manifest.get(key), kind):
            raise make_read_error(path, f"it has no {key}")
    rename_classes_(manifest)
    try:
        for last_release, step in STEPS:
            if read_release(manifest) <= last_release:
                step(manifest)
    except (ArithmeticError, AttributeError, LookupError, TypeError, ValueError) as error:
        raise make_read_error(path, "its settings are damaged") from error
    manifest[formats.KEY] = MANIFEST_FORMAT


def read_old_ways(manifest: Manifest, checkpoint_format: int | None) -> OldWays:
    """Return the earlier behaviour that a resumed run keeps, from its manifest and its last checkpoint's format."""
    return OldWays(
        has_old_shards=checkpoint_format == 1,
        pools_mixed_loss=manifest.get(mixed_loss.KEY) == mixed_loss.POOLED,
        has_old_test_samples=manifest.get("curve_samples") == "first",
        has_first_training_samples=manifest.get(stream_loss.KEY) == stream_loss.FIRST,
        only_warns_about_data=read_release(manifest) < (0, 23),
        skips_test_of_shares=read_release(manifest) < (0, 27),
        keeps_wrappers=manifest.get("model_names") == "wrapped",
        takes_first_scalar=manifest.get("loss_choice") == "first",
    )


def _get_sections(manifest: Manifest) -> dict[str, Any]:
    """Return the part of the configuration that has the budget, the target and so on. A baseline nests them."""
    config: dict[str, Any] = manifest["config"]
    return config.get("settings", config)


def _state_release_(manifest: Manifest) -> None:
    """Replace the number 0.1.0 by the true release. The settings of a baseline or a launched script do not show it."""
    config = manifest["config"]
    if read_release(manifest) != (0, 1) or "settings" in config or "script" in config:
        return
    for release, name in _FIRST_SETTINGS.items():
        if name in config or name in config.get("budget", {}):
            manifest["versions"]["twinclock"] = f"{release}.0"
            return


def _state_problems_behaviour_(manifest: Manifest) -> None:
    """State what two problems did before they had these settings, whose defaults do something else."""
    if "loader" in _get_sections(manifest):  # a baseline of release 0.4 to 0.6
        return
    for group in ("problem", "timed_as"):
        problem = manifest["config"].get(group) or {}
        if problem.get("_target_") == "harness.problems.users.huggingface.causal_lm.CausalLM":
            problem.setdefault("add_bos", False)
        elif problem.get("_target_") == "harness.problems.built_in.llama.Llama":
            problem.setdefault("evaluated_samples", None)


def _state_nothing_was_fused_(manifest: Manifest) -> None:
    """Turn off `fused` for a real run. The first release that compiled anything also added the section `measured`."""
    if manifest["kind"] != "real" or "measured" in _get_sections(manifest):
        return
    algorithm = manifest["config"].get("algorithm", {})
    for settings in (algorithm, algorithm.get("inner")):
        if isinstance(settings, dict) and "mesh" in settings and settings.get("fused"):
            settings["fused"] = False


def _add_sections_(manifest: Manifest) -> None:
    """Add the settings of the budget, the target and the loaders that the run's release lacked."""
    sections = _get_sections(manifest)
    if "script" in sections:
        return
    for name, settings in _SECTIONS.items():
        sections[name] = settings | (sections.get(name) or {})
    if manifest["kind"] == "real":
        sections["loader"] = _REAL_LOADER | sections["loader"]


def _state_gloo_(manifest: Manifest) -> None:
    """State that processes have exchanged their tensors over gloo, for real or in the model of this machine."""
    if manifest["kind"] == "real" or "sim_here" in manifest["tags"]:
        manifest["config"].get("hardware", {}).setdefault("transport", "gloo")


def _ignore_denser_probes_(manifest: Manifest) -> None:
    """Replace the earlier default of `target.resolution`. One rule judges all curves, so it must separate no runs."""
    target = _get_sections(manifest).get("target", {})
    if target.get("resolution") == 0.02:
        target["resolution"] = _SECTIONS["target"]["resolution"]


def _state_servers_place_(manifest: Manifest) -> None:
    """State the site or the leaf switch that the run's first server had, as the rank after the workers."""
    algorithm = manifest["config"].get("algorithm") or {}
    network = manifest["config"].get("hardware", {}).get("network")
    has_servers = "num_servers" in algorithm or str(algorithm.get("_target_")).startswith(_WITH_A_SERVER)
    if not (has_servers and isinstance(network, dict)):
        return
    num_workers = manifest["num_workers"]
    kind = str(network.get("_target_")).removeprefix("hardware.simulated.network.topologies.")
    if kind == "Star" and (site := num_workers % len(network["up_bytes_per_s"])):
        network.setdefault("server_site", site)
    elif kind == "FatTree" and num_workers % network["hosts_per_leaf"]:
        network.setdefault("server_leaf", num_workers // network["hosts_per_leaf"])
    elif kind == "Sites":
        site, rest = divmod(num_workers, network["devices_per_host"] * network["hosts_per_site"])
        if rest:
            network.setdefault("server_site", site)


def _state_own_negatives_(manifest: Manifest) -> None:
    """State that a run of word2vec had no pool of negatives, if its text would have one today."""
    problem = manifest["config"].get("problem") or {}
    is_word2vec = problem.get("_target_") == "harness.problems.built_in.word2vec.Word2Vec"
    if is_word2vec and manifest.get("num_samples", 0) > (1 - problem["test_fraction"]) * 2**24:
        problem.setdefault("pool_negatives", False)


def _state_pooled_loss_(manifest: Manifest) -> None:
    """State that the run has pooled all evaluated samples into one batch, in case its loss mixes means and sums."""
    if "loss" in (manifest["config"].get("problem") or {}):
        manifest.setdefault(mixed_loss.KEY, mixed_loss.POOLED)


def _state_first_test_samples_(manifest: Manifest) -> None:
    """State that the curves of a run with checkpoints have a test stream's first samples, and any `collate_fn`."""
    problem = manifest["config"].get("problem") or {}
    if "num_samples" in manifest and (problem.get("test_dataset") or problem.get("test_split")):
        manifest.setdefault("curve_samples", "first")


def _state_first_training_samples_(manifest: Manifest) -> None:
    """State that the run has measured `train/loss` on the first samples, in case its training set is a stream."""
    if (manifest["config"].get("problem") or {}).get("dataset"):
        manifest.setdefault(stream_loss.KEY, stream_loss.FIRST)


def _state_wrappers_and_first_scalar_(manifest: Manifest) -> None:
    """State that a run with checkpoints has kept any wrappers of `torch.compile`, and minimised the first scalar."""
    if "num_samples" in manifest:
        manifest.setdefault("model_names", "wrapped")
        manifest.setdefault("loss_choice", "first")


def _state_target_mode_(manifest: Manifest) -> None:
    """State the direction that the run has taken from the name of a user's metric."""
    target = _get_sections(manifest).get("target", {})
    if target.get("mode") == "auto" and get_built_in_mode(target["metric"]) is None:
        target["mode"] = "max" if _RISING.match(target["metric"]) else "min"


def _count_hosts_(manifest: Manifest) -> None:
    """State the number of hosts, which the run has only listed at its end."""
    if hosts := manifest.get("facts", {}).get("hosts"):
        manifest.setdefault("num_hosts", len(hosts))


def _add_class_defaults_(manifest: Manifest) -> None:
    if "defaults" not in manifest:
        manifest["defaults"] = unrecorded_defaults.list_defaults(_get_sections(manifest) | manifest["config"])


def _hide_secrets_(manifest: Manifest) -> None:
    """Hide the secrets that the run has recorded, so that it keeps the row of its command and no report shows them."""

    def hide(key: str, node: Any) -> Any:
        if isinstance(node, dict):
            return {name: hide(f"{key}.{name}", child) for name, child in node.items()}
        if isinstance(node, list):
            return [hide(key, child) for child in node]
        hidden = hide_value(key, node)
        return node if hidden is node or hidden == node else write_placeholder(hidden, node)

    manifest["config"] = hide("", manifest["config"])
    if "arguments" in manifest:
        manifest["arguments"] = hide_arguments(manifest["arguments"])


# The steps in their order, each after the last release that needs it.
STEPS: tuple[tuple[Release, Callable[[Manifest], None]], ...] = (
    ((0, 1), _state_release_),
    ((0, 3), _state_problems_behaviour_),
    ((0, 4), _state_nothing_was_fused_),
    ((0, 4), _state_gloo_),
    ((0, 7), _add_sections_),
    ((0, 7), _ignore_denser_probes_),
    ((0, 7), _state_servers_place_),
    ((0, 7), _state_own_negatives_),
    ((0, 13), _state_pooled_loss_),
    ((0, 14), _count_hosts_),
    ((0, 20), _add_class_defaults_),
    ((0, 22), _state_first_test_samples_),
    ((0, 23), _state_wrappers_and_first_scalar_),
    ((0, 26), _state_first_training_samples_),
    ((0, 26), _state_target_mode_),
    ((0, 26), _hide_secrets_),
)
