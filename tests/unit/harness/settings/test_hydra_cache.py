"""Cached compositions equal Hydra's own, and follow every change of what they come from."""

import os
import sys
from datetime import datetime

import pytest
from hydra._internal import config_loader_impl, config_repository, defaults_list
from hydra.core import utils
from hydra.core.config_store import ConfigStore
from hydra.errors import MissingConfigException
from merged_groups import merge_as_hydra
from omegaconf import OmegaConf

from harness.settings import composing, hydra_cache
from harness.settings.folders import CONF

CHOICES = ["algorithm=all_reduce", "problem=digits_mlp", "hardware=sim_ethernet"]


@pytest.fixture
def own(tmp_path, monkeypatch):
    """Return a function that writes a file of a user's folder, with a time stamp that never changes."""
    monkeypatch.setattr(sys, "path", [*sys.path])

    def write(name, text):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
        os.utime(tmp_path / name, (0, 0))

    return write


def whole(*overrides):
    with composing.initialize_config_dir(str(CONF), version_base="1.3"):
        return composing.compose("config", list(overrides), return_hydra_config=True)


@pytest.mark.parametrize(
    "more",
    [
        ["algorithm/optimizer=adam", "+algorithm.optimizer.x=0.5", "~target.resolution", "++hardware={x:1}"],
        ["experiment=smallest", "hydra/launcher=joblib", "hydra.launcher.n_jobs=3", "+a=${seed}"],
    ],
)
def test_a_cached_composition_equals_that_of_hydra(more, monkeypatch):
    whole(*CHOICES, *more, "algorithm.learning_rate=0.125").budget.epochs = 77
    cached = whole(*CHOICES, "seed=3", *more)
    monkeypatch.setattr(config_loader_impl, "CachingConfigRepository", config_repository.CachingConfigRepository)
    monkeypatch.setattr(config_loader_impl, "create_defaults_list", defaults_list.create_defaults_list)
    monkeypatch.setattr(config_loader_impl.ConfigLoaderImpl, "_compose_config_from_defaults_list", merge_as_hydra)
    monkeypatch.setattr(hydra_cache.OverridesParser, "parse_rule", hydra_cache._parse_rule)
    monkeypatch.setattr(defaults_list, "_create_interpolation_map", hydra_cache._create_interpolation_map)
    uncached = whole(*CHOICES, "seed=3", *more)
    assert OmegaConf.to_yaml(cached) == OmegaConf.to_yaml(uncached)
    assert OmegaConf.get_type(cached.hydra.launcher) is OmegaConf.get_type(uncached.hydra.launcher)


def test_jobs_that_differ_in_values_parse_and_merge_no_file(monkeypatch):
    composing.composed(CHOICES)
    monkeypatch.delattr(config_repository.ConfigRepository, "load_config")
    monkeypatch.delattr(hydra_cache, "_merge")
    assert composing.composed([*CHOICES, "algorithm.learning_rate=0.375"]).algorithm.learning_rate == 0.375


def test_files_that_are_added_edited_or_deleted_are_noticed(own, tmp_path):
    def optimizer():
        return composing.composed([*CHOICES, "algorithm/optimizer=momentum"], tmp_path).algorithm.optimizer

    ours = optimizer()
    for momentum in (0.1, 0.2):
        own("algorithm/optimizer/momentum.yaml", f"momentum: {momentum}")
        assert optimizer() == {"momentum": momentum}
    (tmp_path / "algorithm/optimizer/momentum.yaml").unlink()
    assert optimizer() == ours


def test_an_optional_file_that_appears_is_noticed(own, tmp_path):
    own("experiment/mine.yaml", "# @package _global_\nseed: 5")
    assert "note" not in composing.composed([*CHOICES, "experiment=mine"], tmp_path).algorithm
    own("experiment/by_algorithm/mine_all_reduce.yaml", "note: 1")
    assert composing.composed([*CHOICES, "experiment=mine"], tmp_path).algorithm.note == 1
    (tmp_path / "experiment/mine.yaml").unlink()
    with pytest.raises(MissingConfigException):
        composing.composed([*CHOICES, "experiment=mine"], tmp_path)


def test_a_cached_composition_follows_an_option_that_the_environment_chooses(own, tmp_path, monkeypatch):
    own("algorithm/mine.yaml", "defaults:\n  - optimizer: ${oc.env:OPTIMIZER}")
    for name in ("adam", "sgd"):
        monkeypatch.setenv("OPTIMIZER", name)
        optimizer = composing.composed(["algorithm=mine"], tmp_path).algorithm.optimizer
        assert optimizer._target_.lower().endswith(name)


def test_a_structured_config_that_is_stored_again_is_noticed(monkeypatch):
    monkeypatch.setitem(ConfigStore.instance().repo, "stored", {})
    for value in (1, 2):
        ConfigStore.instance().store("one", {"value": value}, group="stored")
        assert composing.composed(["+stored=one"]).stored.value == value


def test_each_composition_has_its_own_date(monkeypatch):
    class Later(datetime):
        @classmethod
        def now(cls):
            return cls(2999, 1, 2)

    whole(*CHOICES)
    monkeypatch.setattr(utils, "datetime", Later)
    assert whole(*CHOICES, "+day=${now:%Y-%m-%d}").day == "2999-01-02"


def test_each_parsed_override_has_its_own_value():
    parser = hydra_cache.OverridesParser.create()
    parser.parse_override("sizes=[1,2]")._value.append(3)
    assert parser.parse_override("sizes=[1,2]").value() == [1, 2]
