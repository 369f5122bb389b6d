"""Tests whether a copy of a model trains as the original does (harness/state/model_copies.py).

It does not if the user's code reaches the original through a global variable, as a loss may for a penalty on weights.
"""

import warnings
from typing import TYPE_CHECKING

import torch
from torch import nn

from harness.inspection.eager import eager
from harness.inspection.gradients import COMPARED, backward_without_memory
from harness.inspection.traits import DRY_RUN_SAMPLES
from harness.problems.dry_runs import isolate_dry_run
from harness.problems.on_meta import CPU, ModelFacts, examine
from harness.state.model_copies import lend_originals

if TYPE_CHECKING:
    from harness.problems.base import Problem

Gradients = dict[str, torch.Tensor]
_MOVE = 0.01  # the standard deviation of the change of each weight


def examine_copies(problem: "Problem") -> ModelFacts:
    """Return the facts of a problem's model. If its copies would train differently, no further ones are made."""
    facts = examine(problem)
    if problem._model_copies.shared and _do_copies_differ(problem):
        problem._model_copies.give_up()
        facts = examine(problem)
    return facts


def _do_copies_differ(problem: "Problem") -> bool:
    """Return whether a copy gets other gradients than the original, although those of the original repeat."""
    of_copy = _compute_gradients(problem)
    with lend_originals():
        of_original = _compute_gradients(problem)
    if not of_original or _are_equal(of_copy, of_original):
        return False
    with lend_originals():
        return of_copy.keys() != of_original.keys() or _are_equal(_compute_gradients(problem), of_original)


def _compute_gradients(problem: "Problem") -> Gradients:
    """Return some elements of each gradient of a new model. The result is empty if the pass fails."""
    try:
        with isolate_dry_run(problem, CPU, seed=0), warnings.catch_warnings(action="ignore"):
            model = problem.build_model(CPU, 0)
            _move_weights_(model)
            with eager():
                loss = problem.loss(model, torch.zeros(DRY_RUN_SAMPLES, dtype=torch.int32))
                return backward_without_memory(model, [loss], COMPARED)
    except Exception:  # the user's code may raise anything, which a later dry run reports
        return {}


@torch.no_grad()
def _move_weights_(model: nn.Module) -> None:
    """Move the weights, as training does. A penalty on their distance from the initial ones has no gradient before."""
    for parameter in model.parameters():
        if parameter.requires_grad:
            parameter.add_(torch.randn_like(parameter), alpha=_MOVE)


def _are_equal(first: Gradients, second: Gradients) -> bool:
    if first.keys() != second.keys():
        return False
    return all(torch.allclose(first[name], second[name], atol=1e-10, equal_nan=True) for name in first)
