"""Composes and runs setups in the process of a test, as the command does (tests/suite/test_composed.py).

Overrides without a problem get a quick one (`quick_problem.py`), unless `as_typed` is true.
"""

import functools

from caches import cache_default_data
from omegaconf import DictConfig, OmegaConf, open_dict
from quick_problem import name_problem
from rich.console import Console

from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.execute import execute_setup
from harness.runner.identity import describe_run
from harness.runner.program.making import make_program
from harness.runner.setup import Setup
from harness.settings.composing import composed
from harness.settings.folders import CONF
from harness.settings.invocation import restored
from harness.terminal.progress import Progress

cache_default_data()


def config(*overrides: str, as_typed: bool = False) -> DictConfig:
    """Return the configuration of `python run.py *overrides`, and make it that of the current run."""
    words = overrides if as_typed else name_problem(overrides or ["problem=logistic_regression"])
    settings = composed(words, as_hydra=True).copy()  # Hydra also gives a run a copy without its own section
    with open_dict(settings):
        del settings["hydra"]
    return settings


def unchecked(*overrides: str, as_typed: bool = False) -> Setup:
    """Return the setup of `python run.py *overrides`, whether or not it can be run here."""
    return build_setup(config(*overrides, as_typed=as_typed))


def checked(*overrides: str, as_typed: bool = False) -> tuple[Setup, list[str]]:
    """Return the checked setup of `python run.py *overrides`, and its notes."""
    return check_setup(unchecked(*overrides, as_typed=as_typed))


def setup(*overrides: str, as_typed: bool = False) -> Setup:
    """Return the checked setup of `python run.py *overrides`."""
    return checked(*overrides, as_typed=as_typed)[0]


def execution(*overrides: str):
    """Return what the hardware returns for `python run.py *overrides`."""
    run = setup(*overrides)
    return run.machine.execute(make_program(run), lambda samples: None)


def summarize(*overrides: str) -> dict:
    """Return the summary of `python run.py *overrides`, without a baseline or a record."""
    run = setup(*overrides, "tracking=none", "baseline=none")
    return execute_setup(run, describe_run(run, {}, None), "", Progress(Console(quiet=True))).summary


def node(component: str) -> DictConfig:
    """Return the composed YAML of an option, such as "hardware/cpu". The current run stays as it is."""
    return _compose_node(component).copy()


@functools.cache
def _compose_node(component: str) -> DictConfig:
    group, _, option = component.rpartition("/")
    with restored():
        return OmegaConf.select(config(f"{group}={option}"), group.replace("/", "."))


def options(group: str) -> list[str]:
    """Return the names of a group's options, without the presets, which have tests of their own."""
    presets = {"megatron", "torchtitan", "nanotron", "muloco", "sparseloco", "demo"}
    return sorted({path.stem for path in (CONF / group).glob("*.yaml")} - presets)
