"""Repeats the dry runs after a run, for a model that has counted its passes or changed further buffers.

A counter is a number that a module keeps in an attribute or a buffer. The model and the loss are in eval mode, since in
train mode they may overwrite the user's logs. So this misses code that stops fitting a `tensor_plan` only in train
mode, only for some inputs or weights, or only in a phase that is over at the end.
"""

import copy
from collections.abc import Callable, Sequence
from typing import Any

from torch import nn

from algorithms.parts.split_models.trace import trace_of
from harness.errors import UserError, guard_optional_check
from harness.problems.base import Problem
from harness.problems.outline import shapes_of
from harness.state.attributes import Counters, set_counters_


def check_after_run(
    preflight: Callable[[Problem], object], problem: Problem, buffers: Sequence[str], counters: Counters
) -> None:
    """Refuse a model that passes `preflight` in its initial state, but not in the final state of the run."""
    refusal = None
    # The guard ignores other errors. For example, a counter may say that a cache is filled, which a new model lacks.
    with guard_optional_check(), problem._use_eval_mode():
        try:
            final_problem = as_after_run(problem, buffers, counters)
            if final_problem is not None:
                preflight(final_problem)
        except UserError as error:
            # If the initial state fails in eval mode too, the run is not to blame. The guard then ignores that error.
            preflight(_copy_in_eval_mode(problem, counters={}))
            refusal = error
    if refusal is not None:
        raise UserError(f"the model has changed since its dry run, and now {refusal}") from refusal


def as_after_run(problem: Problem, buffers: Sequence[str], counters: Counters) -> Problem | None:
    """Return a copy of the problem whose dry runs start from a run's final state; None if nothing would differ.

    `buffers` and `counters` are those that the run has changed.
    """
    if not counters and set(buffers) <= set(trace_of(problem).changed_buffers):
        return None
    final_problem = _copy_in_eval_mode(problem, counters)
    model_buffers = dict(shapes_of(problem).named_buffers(remove_duplicate=False))
    # The copy caches its trace. So extending this list in place makes later checks see the run's buffers as changed.
    changed = trace_of(final_problem).changed_buffers
    changed += [name for name in buffers if name in model_buffers and name not in changed]
    return final_problem


def _copy_in_eval_mode(problem: Problem, counters: Counters) -> Problem:
    """Return a copy of the problem without cached dry runs, whose models are in eval mode and have these counters."""

    def build_model(*arguments: Any) -> nn.Module:
        model = problem.build_model(*arguments)
        set_counters_(model, counters)
        model.eval()
        return model

    copied = copy.copy(problem)
    facts = problem.model_facts._replace(key="")  # with a key, the copy would get the model that a host builds once
    vars(copied).update(_dry_runs={}, build_model=build_model, model_facts=facts)
    return copied
