"""Copies and merges have the results of OmegaConf's own."""

import copy
from dataclasses import dataclass, field

import pytest
from omegaconf import OmegaConf, ReadonlyConfigError, ValidationError

from harness.settings import composing  # noqa: F401 - it applies the changes


@dataclass
class Typed:
    count: int = 1
    either: int | str = "${count}"
    counts: list[int] = field(default_factory=lambda: [2])


def test_a_copy_has_its_own_flags_and_resolved_values():
    config = OmegaConf.create({"part": {"value": 1}})
    OmegaConf.get_cache(config)["now"]["a"] = 1
    copied = copy.deepcopy(config)
    OmegaConf.set_readonly(copied.part, True)
    OmegaConf.get_cache(copied)["now"]["b"] = 2
    assert not OmegaConf.is_readonly(config.part)
    assert (OmegaConf.get_cache(config), OmegaConf.get_cache(copied)) == ({"now": {"a": 1}}, {"now": {"a": 1, "b": 2}})


def test_the_references_and_types_of_a_copy_are_its_own():
    config = OmegaConf.create({"a": 1, "rows": [{"b": "${a}"}], "typed": Typed(either=3), "absent": "???"})
    copied = copy.deepcopy(config)
    copied.a = 2
    copied.typed.counts.append("4")
    assert (config.rows[0].b, config.typed.counts) == (1, [2])
    assert (copied.rows[0].b, copied.typed.counts, copied.typed.either) == (2, [2, 4], 3)
    assert OmegaConf.is_missing(copied, "absent")
    assert copy.deepcopy(config.rows)[0].b == 1  # a copy of a part keeps its parent
    with pytest.raises(ValidationError):
        copied.typed.count = "many"


def test_merged_values_take_their_references_and_flags_from_the_new_tree():
    part = OmegaConf.create({"count": 1, "rows": [{"b": "${count}"}], "typed": Typed()})
    merged = OmegaConf.merge({"other": None}, part, {"count": 5})
    assert (merged.rows[0].b, merged.typed.either, part.rows[0].b) == (5, 5, 1)
    OmegaConf.set_readonly(merged, True)
    with pytest.raises(ReadonlyConfigError):
        merged.rows[0].b = 0
