"""Refuses a run whose ranks would share a global variable that changes their steps.

A real worker imports the user's code anew. Simulated ranks share one import with the checks and the evaluations, and a
rank of torchrun shares its own with the checks. A variable that only logs or caches does no harm there. So the passes
of one batch are repeated with other values in the variables that change, and their results are compared.
"""

import warnings
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Any

import torch

from hardware.simulated.machine import Simulated
from harness.errors import guard_optional_check
from harness.inspection.gradients import COMPARED, backward_without_memory
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem, dry_run_model, first_samples
from harness.runner.checks import refuse_new_run
from harness.runner.setup import Setup
from harness.state.global_variables import GlobalVariables, find_namespaces

COUNTS = (1, 1_000_003)  # an early and a late step, neither of which is a multiple of a period for logging or saving

type PassResult = dict[str, torch.Tensor]  # some elements of each gradient, and the loss under the key ""


def check_global_variables(setup: Setup) -> list[str]:
    """Refuse a problem whose loss or gradients depend on a global variable that others in the process change too."""
    is_simulated = isinstance(setup.hardware, Simulated)
    if not (is_simulated or setup.hardware.joins_world) or not setup.problem.runs_user_code:
        return []
    algorithm = setup.algorithm
    turns_end_in_pass = (
        is_simulated and setup.num_workers > 1 and (algorithm.splits_model or algorithm.needs_shared_memory)
    )
    names = _find_shared_variables(setup.problem, turns_end_in_pass)
    if not names:
        return []
    shown = ", ".join(names[:3]) + (" and others" if len(names) > 3 else "")
    sharers = "simulated ranks and checks" if is_simulated else "a rank and its checks"
    cause = f"the steps depend on global state that each pass changes ({shown}), and {sharers} would share it"
    fix = "keep it in an attribute of your model or of your loss's class, or use hardware=cpu or gpus"
    return refuse_new_run(setup, f"{cause}: {fix}", since=(0, 27))


@cached_on_problem
def _find_shared_variables(problem: Problem, turns_end_in_pass: bool) -> list[str]:
    """Return the global variables that a pass changes, if other values in them give another result; else []."""
    with guard_optional_check(), warnings.catch_warnings(action="ignore"):
        with dry_run_model(problem) as model:
            namespaces = find_namespaces(lambda: problem.loss(model, first_samples(problem)))
            if not namespaces:
                return []
            variables = GlobalVariables(namespaces)
            problem.loss(model, first_samples(problem))
        names = variables.list_changed()
        if names and _do_values_matter(problem, namespaces, turns_end_in_pass):
            return names
    return []


def _do_values_matter(problem: Problem, namespaces: list[dict[str, Any]], turns_end_in_pass: bool) -> bool:
    """Return whether a pass gives another result if other passes have come before it, or in the middle of it."""
    _run_pass(problem, is_other_batch=True)  # from here on no sample is new, so no cache is filled and emptied again
    after_other_batch = GlobalVariables(namespaces)
    expected = _run_pass(problem)
    latest = GlobalVariables(namespaces)
    try:
        results = [_run_pass(problem)]
        for count in COUNTS:
            latest.restore_with_numbers_(count)  # a counter has changed since then, but the key of a cache has not
            results.append(_run_pass(problem))
        if turns_end_in_pass:
            after_other_batch.restore_()
            results.append(_run_pass(problem, after_each_module=after_other_batch.restore_))
        after_other_batch.restore_()
        is_repeatable = bool(expected) and _are_equal(_run_pass(problem), expected)  # else the model has its own noise
    finally:
        latest.restore_()
    return is_repeatable and any(result and not _are_equal(result, expected) for result in results)


def _run_pass(
    problem: Problem, is_other_batch: bool = False, after_each_module: Callable[[], None] | None = None
) -> PassResult:
    """Return the result of a new model on the first two samples, or on the next two. It is empty if the pass fails."""
    with guard_optional_check(), dry_run_model(problem, needs_values=True) as model, ExitStack() as hooks:
        if after_each_module is not None:
            for module in model.modules():
                hooks.enter_context(module.register_forward_hook(partial(_call_alone, after_each_module)))
        samples = first_samples(problem, 4)[2:] if is_other_batch else first_samples(problem)
        loss = problem.loss(model, samples)
        return {"": loss.detach(), **backward_without_memory(model, [loss], COMPARED)}
    return {}


def _call_alone(function: Callable[[], None], *_: object) -> None:
    function()


def _are_equal(first: PassResult, second: PassResult) -> bool:
    if first.keys() != second.keys():
        return False
    return all(torch.allclose(first[name], second[name], atol=1e-10, equal_nan=True) for name in first)
