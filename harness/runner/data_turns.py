"""Lets jobs that run side by side take turns at preparing a user's data, so that none reads a half-written file.

Problems with different settings may prepare the same file, so all of them share one turn. Once a job has loaded a
problem's data without changing a file that it reads, the others with these settings load them at the same time.
Built-in problems need no turns, since they give a file its name only when it is complete.
"""

import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext

from omegaconf import DictConfig, OmegaConf

from harness.data_files import reads
from harness.environment.claims import are_claims_shared, claim, forbid_preemption, is_done, mark_done
from harness.problems.base import Problem
from harness.records.canonical import digest
from harness.runner.setup import describe_component

BUILT_IN = "harness.problems.built_in."
TIME_STAMP_S = 1.0  # a file system may round its time stamps down by this much


def take_turn_to_load(config: DictConfig) -> AbstractContextManager[None]:
    """Return the context in which a run is built and checked, which imports the user's code and loads the data."""
    if not are_claims_shared() or str(config.problem.get("_target_")).startswith(BUILT_IN):
        return nullcontext()
    return _take_turn(digest(["load", repr(OmegaConf.to_container(config.problem, resolve=True))]))


def take_turn_to_evaluate(problem: Problem) -> AbstractContextManager[None]:
    """Return the context in which a model is evaluated, which may be the first use of the test set."""
    if not are_claims_shared() or not problem.runs_user_code:
        return nullcontext()
    return _take_turn(digest(["evaluate", describe_component(problem)]))


@contextmanager
def _take_turn(key: str) -> Iterator[None]:
    if not is_done(key):
        with claim("the user's data"):
            if not is_done(key):
                began_s = time.time()
                with forbid_preemption():
                    yield
                if not reads.has_changed_since(began_s - TIME_STAMP_S):
                    mark_done(key)
                return
    yield
