"""Users' code may import a name only for type checkers, or lazily."""

import sys
from importlib import import_module

import pytest
from omegaconf import OmegaConf

from hardware.launcher.common.spawning import may_read_node
from harness.api.algorithm_option import write_option
from harness.errors import UserError
from harness.inspection.own_generators import generators_in_use
from harness.settings.build import build
from harness.signatures import read_signature

TYPED = """
from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar
import twinclock
from twinclock import Count
if TYPE_CHECKING:
    from collections.abc import Sequence
    from twinclock import Optimizer, Positive

@dataclass(frozen=True)
class Settings:
    names: ClassVar[Sequence[str]] = ()
    period: Count
    scale: Positive | None
    weights: Sequence[float]
    by_name: dict[str, Positive]

@dataclass(frozen=True)
class Outer(twinclock.Algorithm):
    synchronous = True
    outer: Optimizer
    def train(self, worker, problem): ...
"""
DRAWS = {
    "lazy from noise import rng": "rng.random()",
    "lazy from noise import rng as source": "[(lambda: source.random())() for _ in 'ab']",
    "lazy import noise": "noise.rng.random()",
    "import noise": "noise.rng.random()",
    "import relay": "relay.rng.random()",
}


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Return a function that imports a text as a module, beside the modules `noise`, `relay` and `plots`."""
    monkeypatch.syspath_prepend(tmp_path)
    noise = "import os, random\nrng = random.Random(0)\ndef read_node(): return os.environ['NODE_RANK']"
    texts = {"noise": noise, "relay": "lazy from noise import rng, read_node", "plots": ""}

    def import_text(text):
        for name, source in (texts | {"users_code": text}).items():
            (tmp_path / f"{name}.py").write_text(source)
        return import_module("users_code")

    yield import_text
    for name in (*texts, "users_code"):
        sys.modules.pop(name, None)


@pytest.mark.parametrize("first_line", ["", "from __future__ import annotations"])
def test_settings_of_undefined_types_keep_their_values_and_the_others_their_rules(load, tmp_path, first_line):
    module = load(first_line + TYPED)
    values = {"period": 2, "scale": 0.5, "weights": [1.0, 2.0], "by_name": {"a": 3.0}}
    node = OmegaConf.create({"_target_": "users_code.Settings", **values})
    assert build(node, "algorithm") == module.Settings(**values)
    with pytest.raises(UserError, match="period must be >= 1"):
        build(OmegaConf.merge(node, {"period": 0}), "algorithm")
    assert "optimizer@outer: sgd" in (write_option(module.Outer, tmp_path, None) / "algorithm/Outer.yaml").read_text()


@pytest.mark.parametrize("hint", ["Table | None", "csv.reader[str]"])
def test_a_setting_whose_type_cannot_be_evaluated_keeps_its_value(load, hint):
    module = load(f"""
import csv, dataclasses
lazy from not_installed import Table

@dataclasses.dataclass(frozen=True)
class Settings:
    source: {hint}
""")
    node = OmegaConf.create({"_target_": "users_code.Settings", "source": None})
    assert build(node, "algorithm") == module.Settings(None)


def test_a_users_type_that_is_named_like_a_part_stays_a_plain_setting(load, tmp_path):
    module = load("""
import dataclasses, enum, typing, twinclock
Schedule = enum.Enum("Schedule", "COSINE LINEAR")
type Mixing = typing.Literal["ring", "star"]

@dataclasses.dataclass(frozen=True)
class Mine(twinclock.Algorithm):
    synchronous = True
    decay: Schedule = Schedule.COSINE
    graph: Mixing = "star"
    def train(self, worker, problem): ...
""")
    option = OmegaConf.load(write_option(module.Mine, tmp_path, None) / "algorithm/Mine.yaml")
    assert (option.defaults, option.decay, option.graph) == (["_self_"], "COSINE", "star")


def test_a_signature_is_read_although_an_annotation_has_no_value(load):
    module = load("class Net:\n    def __init__(self, inner: 'Net' | None, width: int = 3): ...")
    assert str(read_signature(module.Net)) == "(inner, width=3)"
    assert read_signature(read_signature).return_annotation.__name__ == "Signature"  # other functions keep theirs


@pytest.mark.parametrize("statement", DRAWS)
def test_a_generator_of_another_module_is_found(load, statement):
    module = load(f"""{statement}
lazy import plots, not_installed
class Noisy:
    figure: plots.Figure
    def draw(self): return {DRAWS[statement]}
    def rarely(self): return not_installed.draw(self.plots)
""")
    dataset = module.Noisy()
    assert generators_in_use(dataset, dataset.draw) == [sys.modules["noise"].rng]
    assert "plots" not in sys.modules


@pytest.mark.parametrize(
    "text", ["lazy from noise import read_node as read", "lazy import relay\nread = lambda: relay.read_node()"]
)
def test_the_launcher_follows_lazy_imports(load, text):
    assert may_read_node(load(f"{text}\ndef train(rank): read()").train, ())


def test_a_lazy_module_that_exits_does_not_end_a_run_that_never_needs_it(load, tmp_path):
    (tmp_path / "viewer.py").write_text("raise SystemExit('install a viewer')")
    module = load("lazy import viewer\nclass Rows:\n    def show(self): viewer.show(self)")
    assert generators_in_use(module.Rows(), list) == []
