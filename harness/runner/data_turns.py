"""Lets jobs that run side by side take turns at preparing a user's data, so that none reads a half-written file.

A turn is a lock among the jobs. Data with different settings may come from the same file, so all data share one turn.
Once a job has loaded some data without changing a file that it reads, other jobs with these settings need no turn.
Built-in problems need no turns, since they give a file its name only when it is complete.
"""

import re
import time
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any

from omegaconf import DictConfig, OmegaConf
from omegaconf.errors import OmegaConfBaseException

from harness.data_files import reads
from harness.environment.claims import are_claims_shared, claim, forbid_preemption, is_done, mark_done
from harness.problems.base import Problem
from harness.records.canonical import digest
from harness.rules import given_settings

BUILT_IN = "harness.problems.built_in."  # the prefix of the `_target_` of a built-in problem
# The settings of a problem that do not change its data.
NOT_OF_DATA = ("model", "learning_rate", "minibatch_size", "minibatch_learning_rate", "target_loss", "recipe")
TIME_STAMP_S = 0.02  # the clock of files' time stamps may lag by this much

# When this process began its first turn for each work. Later turns look for changes since then too, because a module
# that writes a file when it is imported does so only once in a process.
_first_turns_s: dict[str, float] = {}


def take_turn_to_load(config: DictConfig) -> AbstractContextManager[None]:
    """Return the context in which a run is built and checked, which imports the user's code and loads the data."""
    if not are_claims_shared():  # no other job runs beside this one
        return nullcontext()
    modules = _list_users_modules(config)
    if not modules and str(config.problem.get("_target_")).startswith(BUILT_IN):
        return nullcontext()
    try:
        settings: Any = OmegaConf.to_container(config.problem, resolve=True)
    except OmegaConfBaseException:  # a module that is yet to be imported may register a resolver
        settings = {"run": OmegaConf.to_container(config)}
    return _take_turns(f"load {modules}", settings)


def take_turn_to_use(problem: Problem) -> AbstractContextManager[None]:
    """Return the context for a step that may use data for the first time, as an evaluation does with the test set."""
    if not are_claims_shared() or not problem.runs_user_code:
        return nullcontext()
    return _take_turns(f"use {type(problem).__qualname__}", given_settings(problem))


@contextmanager
def take_turn(work: str, turn: str = "the user's files") -> Iterator[None]:
    """Run a block under the lock `turn`. No lock is needed once a job has done this `work` without changing a file."""
    key = digest(work)
    if not is_done(key):
        with claim(turn):
            if not is_done(key):  # another job may have done it during the wait
                began_s = _first_turns_s.setdefault(key, time.time())
                with forbid_preemption():
                    yield
                if not reads.has_changed_since(began_s - TIME_STAMP_S):  # the block has only read its files
                    mark_done(key)
                return
    yield  # the work is done, so the block runs without the lock


def _list_users_modules(config: DictConfig) -> list[str]:
    """Return the user's modules that a `_target_: MODULE.NAME` names, at any depth of the configuration."""
    modules = set()
    for module in re.findall(r"'_target_': '([\w.]+)\.\w+'", repr(OmegaConf.to_container(config))):
        if reads.is_users(module) and not module.startswith(("hydra.", "hydra_plugins.")):
            modules.add(module)
    return sorted(modules)


@contextmanager
def _take_turns(step: str, settings: Mapping[str, Any]) -> Iterator[None]:
    """Take a lock for this problem alone, since its model may write files too, and then the lock of all data."""
    problem = f"{step} with the problem {settings}"
    data_settings = {name: value for name, value in settings.items() if name not in NOT_OF_DATA}
    with take_turn(problem, turn=problem), take_turn(f"{step} with the data {data_settings}"):
        yield
