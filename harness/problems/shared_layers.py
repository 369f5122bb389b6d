"""Tests whether a copy of a model trains as the original does (harness/state/model_copies.py).

It does not if the user's code reaches the original through a global variable, as a loss may for a penalty on weights.
"""

import warnings
from contextlib import suppress
from typing import Any

import torch

from harness.environment.dispatch_mode import DispatchMode
from harness.environment.torch_private import tree_leaves
from harness.inspection.eager import eager
from harness.inspection.gradients import COMPARED, backward_without_memory
from harness.inspection.traits import DRY_RUN_SAMPLES
from harness.problems.dry_runs import isolate_dry_run
from harness.problems.on_meta import CPU, ModelFacts, examine
from harness.state.lazy_copies import is_ordinary
from harness.state.model_copies import lend_originals, watch_originals
lazy from harness.problems.base import Problem

Gradients = dict[str, torch.Tensor]


def examine_copies(problem: Problem) -> ModelFacts:
    """Return the facts of a problem's model. If its copies would train differently, no further ones are made."""
    facts = examine(problem)
    if problem._model_copies.shared and (_uses_original(problem) or _do_copies_differ(problem)):
        problem._model_copies.give_up()
        facts = examine(problem)
    return facts


def _do_copies_differ(problem: Problem) -> bool:
    """Return whether a copy gets other gradients than the original, and the original's own noise is not the cause."""
    copy_gradients = _compute_gradients(problem)
    with lend_originals():  # in this block `build_model` returns the original, and not a copy
        original_gradients = _compute_gradients(problem)
    if not original_gradients or _are_equal(copy_gradients, original_gradients):
        return False
    if copy_gradients.keys() != original_gradients.keys():
        return True
    with lend_originals():  # the difference counts only if a second pass of the original repeats the first
        return _are_equal(_compute_gradients(problem), original_gradients)


def _compute_gradients(problem: Problem) -> Gradients:
    """Return some elements of each gradient of a new model. The result is empty if the pass fails."""
    try:
        with isolate_dry_run(problem, CPU, seed=0), warnings.catch_warnings(action="ignore"):
            model = problem.build_model(CPU, 0)
            with eager():
                loss = problem.loss(model, problem._pick_first(DRY_RUN_SAMPLES))
                return backward_without_memory(model, [loss], COMPARED)
    except Exception:  # the user's code may raise anything, which a later dry run reports
        return {}


def _uses_original(problem: Problem) -> bool:
    """Return whether the loss of a copy computes with a trainable parameter of the original, or writes to one.

    Gradients need not show that: a penalty or a limit on the weights may have no effect on the initial ones.
    """
    watcher = _UseWatcher()
    # The user's code may raise anything, which a later dry run reports.
    with suppress(Exception), isolate_dry_run(problem, CPU, seed=0), watch_originals() as originals:
        model = problem.build_model(CPU, 0)
        watcher.addresses = {_identify_storage(parameter) for parameter in originals if parameter.requires_grad} - {0}
        with eager(), warnings.catch_warnings(action="ignore"), watcher:
            problem.loss(model, problem._pick_first(DRY_RUN_SAMPLES))
    return watcher.has_seen_use


class _UseWatcher(DispatchMode):
    """Notices if an operator gets a tensor whose memory is at one of some addresses."""

    supports_higher_order_operators = True

    def __init__(self) -> None:
        super().__init__()
        self.addresses: set[int] = set()
        self.has_seen_use = False

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        self.has_seen_use |= any(_identify_storage(value) in self.addresses for value in tree_leaves((args, kwargs)))
        return func(*args, **(kwargs or {}))


def _identify_storage(value: Any) -> int:
    """Return a number that a dense tensor shares with its views; 0 for any other value."""
    return value.untyped_storage()._cdata if is_ordinary(value) else 0


def _are_equal(first: Gradients, second: Gradients) -> bool:
    if first.keys() != second.keys():
        return False
    return all(torch.allclose(first[name], second[name], atol=1e-10, equal_nan=True) for name in first)
