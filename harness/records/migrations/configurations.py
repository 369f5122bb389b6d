"""Brings users' YAML files into today's form: the device files of earlier releases, and those that a resume reads."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from omegaconf import DictConfig, ListConfig, OmegaConf, flag_override

from harness.records.migrations.names import find_current_name


def rename_targets_(node: Any, folders: Sequence[str] = ()) -> None:
    """Give each `_target_` in a configuration today's name.

    Args:
        folders: the folders with the user's modules that are not yet on `sys.path`.
    """
    content = node._content if isinstance(node, DictConfig | ListConfig) else None  # indexing would take milliseconds
    if isinstance(content, list):
        for child in content:
            rename_targets_(child, folders)
    elif isinstance(content, dict):
        path = content["_target_"]._value() if "_target_" in content else None
        if isinstance(path, str) and (current := find_current_name(path, folders)) != path:
            with flag_override(node, "readonly", False):
                node["_target_"] = current
        for child in content.values():
            rename_targets_(child, folders)


def add_sections_(config: DictConfig, our_file: Path) -> None:
    """Give a resumed run the top-level settings of our config.yaml that its own, earlier copy of that file lacks."""
    ours = OmegaConf.load(our_file)
    assert isinstance(ours, DictConfig)
    with flag_override(config, "struct", False):
        for key in ours.keys() - config.keys() - {"defaults"}:
            config[key] = ours[key]
