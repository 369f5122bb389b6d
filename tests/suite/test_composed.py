"""A test that composes a run in its own process gets the run that the command trains."""

import json
from pathlib import Path

import pytest
from commands import command
from composed import config, setup
from omegaconf import OmegaConf

from harness.runner.build import build_setup

BRIEF = "hardware=sim_numa2 hardware.num_workers=2 budget.steps=2 budget.observations=1 baseline=none tracking=files"
SIGNALS = "algorithm=hogwild problem=mnist1d problem.samples=200 problem.test_samples=10 problem.channels=4"
COMMANDS = {
    "defaults give way": SIGNALS,
    "a typed default stays": f"{SIGNALS} algorithm.batch_size=1",
    "the problem follows the algorithm": "algorithm=pipeline algorithm/optimizer=adam hardware.stragglers={1:2.0}",
}


@pytest.mark.parametrize("name", COMMANDS)
def test_the_settings_are_those_that_the_command_records(name: str, tmp_path: Path) -> None:
    words = [*COMMANDS[name].split(), *BRIEF.split(), f"runs_dir={tmp_path}"]
    done = command(*words, as_typed=True)
    assert done.returncode == 0, done.stderr
    (manifest,) = tmp_path.glob("*/*/manifest.json")
    settings = config(*words, as_typed=True)
    assert OmegaConf.to_yaml(settings) == manifest.with_name(".hydra").joinpath("config.yaml").read_text()

    build_setup(settings)  # here defaults give way
    trained = json.loads(manifest.read_text())["config"]
    for group in ("algorithm", "hardware", "budget", "target"):
        assert json.loads(json.dumps(OmegaConf.to_container(settings[group], resolve=True))) == trained[group]


def test_a_default_gives_way_unless_it_is_typed() -> None:
    words = [*SIGNALS.split(), *BRIEF.split()]
    assert setup(*words).algorithm.batch_size > 1
    assert setup(*words, "algorithm.batch_size=1").algorithm.batch_size == 1
