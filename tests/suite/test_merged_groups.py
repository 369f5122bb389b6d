"""The suite merges each group's files once, with the result that Hydra has."""

from typing import Any

import pytest
from merged_groups import merge_as_hydra
from omegaconf import DictConfig, ListConfig, Node

from harness.settings import composing, hydra_cache
from harness.settings.folders import CONF

GROUPS = ("algorithm", "hardware", "problem", "experiment")
OPTIONS = [f"{group}={file.stem}" for group in GROUPS for file in sorted((CONF / group).glob("*.yaml"))]
QUICK = ["algorithm=sparseloco", "algorithm=megatron", "hardware=sim_dgx", "hardware=sim_here", "experiment=smallest"]


def describe_tree(node: Node) -> tuple[Any, ...]:
    """Return the unresolved values of a tree in their order, with their types and flags."""
    if isinstance(node, DictConfig) and isinstance(node._content, dict):
        content = [describe_tree(child) for child in node._content.values()]
    elif isinstance(node, ListConfig) and isinstance(node._content, list):
        content = [describe_tree(child) for child in node._content]
    else:
        content = node._value()
    return type(node), node._key(), node._metadata.object_type, node._metadata.ref_type, node._metadata.flags, content


@pytest.mark.slow(except_for=QUICK, all_cases=True)
@pytest.mark.parametrize("option", OPTIONS)
def test_an_option_is_merged_as_hydra_merges_it(option: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hydra_cache, "_compositions", {})
    by_groups = describe_tree(composing.composed([option], as_hydra=True))
    monkeypatch.setattr(hydra_cache, "_compositions", {})
    monkeypatch.setattr(hydra_cache, "_merge", merge_as_hydra)
    assert by_groups == describe_tree(composing.composed([option], as_hydra=True))
