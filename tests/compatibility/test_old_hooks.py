"""Old hooks take effect wherever a class gets them from, and old manifests compare like today's."""

import json
from dataclasses import dataclass, fields, replace
from pathlib import Path

import composed
import pytest

from algorithms.all_reduce import AllReduce
from algorithms.ddp import DDP
from harness.compare.reading.settings import settings
from harness.core.declarations.memory_use import MemoryUse, Saving
from harness.records.canonical import normalize_manifest
from harness.runner.program.making import make_program
from twinclock import DataParallel

pytestmark = pytest.mark.filterwarnings("ignore:.* is deprecated, use :DeprecationWarning")
SMALL = ["problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=2", "budget.steps=2"]
USE = MemoryUse(peak_bytes=100, kept_bytes=20, limit_bytes=60)


class Noting:
    def notices(self, problem, num_workers, epochs):
        return [*super().notices(problem, num_workers, epochs), "mixin"]


class Parent(Noting, AllReduce):
    def preflight(self, problem, num_workers, epochs):
        return replace(super().preflight(problem, num_workers, epochs), notes=["preflight"])


class Child(Parent):
    def notices(self, problem, num_workers, epochs):
        return [*super().notices(problem, num_workers, epochs), "child"]


@dataclass(frozen=True, slots=True)
class WithSetting(Child):
    share: float = 0.5


@pytest.mark.parametrize("cls", [Child, WithSetting])
def test_hooks_of_mixins_and_parents_run_once(cls):
    setup = composed.unchecked("algorithm=all_reduce", *SMALL)
    algorithm = cls(**vars(setup.algorithm))
    for _ in range(2):
        assert algorithm.preflight(setup.problem, 2, epochs=1.0).notes == ["preflight", "mixin", "child"]


@pytest.mark.parametrize("option", ["all_reduce", "fsdp"])
def test_old_advice_extends_that_of_the_parent(option):
    setup = composed.unchecked(f"algorithm={option}", *SMALL)
    usual = setup.algorithm
    own = Saving("patience", 1, 1)

    class Advising(type(usual)):
        def steadies(self):
            return ["patience", *super().steadies()]

        def frees_memory(self, problem, num_workers, use):
            return [own, *super().frees_memory(problem, num_workers, use)]

    algorithm = Advising(**vars(usual))
    arguments = (setup.problem, 2, USE)
    assert algorithm.suggest_savings(*arguments) == [own, *usual.suggest_savings(*arguments)]
    expected = ["patience", *usual.suggest_steadier_settings()]
    assert algorithm.suggest_steadier_settings() == algorithm.steadies() == expected


@pytest.mark.parametrize(("base", "option"), [(DataParallel, "all_reduce"), (AllReduce, "all_reduce"), (DDP, "ddp")])
def test_the_average_of_a_mixin_is_used_by_the_inherited_loop(base, option):
    calls = []

    class Counting:
        def averaged(self, model, gradient, worker, problem):
            average = super().averaged(model, gradient, worker, problem)
            return lambda batch: calls.append("average") or average(batch)

    class OwnTrain(Counting, base):
        def train(self, worker, problem):
            calls.append("train")
            super().train(worker, problem)

    setup = composed.setup(f"algorithm={option}", *SMALL)
    own_settings = {field.name: getattr(setup.algorithm, field.name) for field in fields(base)}
    setup = replace(setup, algorithm=OwnTrain(**own_settings))
    setup.machine.execute(make_program(setup), lambda samples: None)
    assert sorted(calls) == ["average"] * 4 + ["train"] * 2


def test_an_upgraded_manifest_has_the_added_settings_and_its_old_ids():
    text = (Path(__file__).with_name("old_versions") / "interrupted_run/manifest.json").read_text()
    stored = json.loads(text)
    upgraded = normalize_manifest(stored)
    assert stored == json.loads(text) == upgraded | {"config": stored["config"]}
    assert normalize_manifest(upgraded) == upgraded
    assert "loader" not in stored["config"] and settings(upgraded, "hardware")["loader.seed_by"] == "position"


@pytest.mark.slow
def test_an_old_average_refuses_a_rule_that_it_would_bypass():
    class Averaging(AllReduce):
        def averaged(self, *arguments):
            return super().averaged(*arguments)

    setup = composed.setup("algorithm=all_reduce", "algorithm/combining=median", *SMALL)
    setup = replace(setup, algorithm=Averaging(**vars(setup.algorithm)))
    failure = setup.machine.execute(make_program(setup), lambda samples: None).failure
    assert "algorithm/combining must be mean with Averaging" in str(failure)
