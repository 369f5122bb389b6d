"""Finds the patterns of parameters' names that match nothing, and so have no effect."""

from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.parameter_groups import list_patterns, matches
from algorithms.parts.optimizers.torch_optimizers import Muon
from harness.problems.base import Problem
from harness.problems.outline import shapes_of

USUAL_ADAMW_NAMES = ("*embed*", "*wte*", "*wpe*", "*head.weight")  # as in conf/; no model has all of these


def describe_idle_patterns(field: str, optimizer: Optimizer, problem: Problem) -> list[str]:
    """Return a sentence for each pattern of the optimizer `field` that a user has written, and that matches nothing."""
    sentences = []
    for key, pattern in _list_written_patterns(optimizer):
        if any(name == pattern or matches(name, pattern) for name in problem.traits.shapes):
            continue
        # A frozen parameter counts too, and so does the second name of a tied one.
        names = [name for name, _ in shapes_of(problem).named_parameters(remove_duplicate=False)]
        if not any(matches(name, pattern) for name in names):
            fix = f"remove it, or use names of `named_parameters()`, such as {names[0]} or {names[-1]}"
            sentences.append(f"{field}.{key} has {pattern!r}, which matches no parameter: {fix}")
    return sentences


def _list_written_patterns(optimizer: Optimizer) -> list[tuple[str, str]]:
    """Return each pattern with the name of its setting. Muon's defaults are left out, also if others were added."""
    patterns = []
    for number, group in enumerate(optimizer.groups):
        patterns += [(f"groups[{number}].names", pattern) for pattern in list_patterns(group.get("names", []))]
    if isinstance(optimizer, Muon):
        defaults = USUAL_ADAMW_NAMES if set(USUAL_ADAMW_NAMES) <= set(optimizer.adamw_names) else ()
        patterns += [("adamw_names", pattern) for pattern in optimizer.adamw_names if pattern not in defaults]
    return patterns
