"""Repeats the dry runs after a run, for a model that has counted its passes or changed further buffers.

A counter is a number that a module keeps in an attribute or a buffer. One case is not found: code that stops fitting a
`tensor_plan` only for some inputs or weights, or only in a phase that is over at the end.
"""

import copy
from collections.abc import Sequence
from typing import Any

from torch import nn

from algorithms.parts.split_models.trace import trace_of
from harness.problems.base import Problem
from harness.problems.outline import shapes_of
from harness.state.attributes import Counters, set_counters_


def as_after_run(problem: Problem, buffers: Sequence[str], counters: Counters) -> Problem | None:
    """Return a copy of the problem whose dry runs start from a run's final state; None if nothing would differ.

    Args:
        buffers: the buffers that the run has changed.
        counters: the counters that the run has changed.
    """
    if not counters and set(buffers) <= set(trace_of(problem).changed_buffers):
        return None

    def build_model(*arguments: Any) -> nn.Module:
        model = problem.build_model(*arguments)
        set_counters_(model, counters)
        return model

    later = copy.copy(problem)
    vars(later).update(_dry_runs={}, build_model=build_model, model_facts=problem.model_facts._replace(key=""))
    known = dict(shapes_of(problem).named_buffers(remove_duplicate=False))
    changed = trace_of(later).changed_buffers
    changed += [name for name in buffers if name in known and name not in changed]
    return later
