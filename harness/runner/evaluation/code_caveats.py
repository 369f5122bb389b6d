"""Lists the caveats about a user's code that breaks an assumption (harness/runner/checks/assumptions.py)."""

from collections.abc import Sequence

from harness.problems.base import Problem
from harness.problems.users.custom.random_test_set import find_random_setting
from harness.problems.users.custom.supervised import Supervised
from harness.state.model_copies import NEW_MODEL
from harness.terminal.caveats import Caveat

SAVE_STATE = "keep that state in numbers or tensors, or give its module the methods get_extra_state and set_extra_state"


def list_code_caveats(problem: Problem) -> list[Caveat]:
    """Return the reasons why the run's metrics may differ from those of the user's own training loop."""
    caveats = []
    sharing = describe_sharing(problem)
    if sharing:
        caveats.append(Caveat("evaluation", f"{sharing}, so the initial loss may be wrong", NEW_MODEL))
    setting = find_random_setting(problem) if isinstance(problem, Supervised) else ""
    if setting:
        sentence = f"problem.{setting} is random, so eval/* are measured on augmented test samples"
        fix = "set problem.test_collate_fn" if setting == "collate_fn" else "give the test set no random transform"
        caveats.append(Caveat("evaluation", sentence, fix))
    return caveats


def join_names(names: Sequence[str]) -> str:
    """Return the first two names, and the number of further ones, for a message."""
    return " and ".join(names) if len(names) < 3 else f"{names[0]}, {names[1]} and {len(names) - 2} more"


def describe_sharing(problem: Problem) -> str:
    """Return a sentence if every build of the model has one and the same trainable parameter; else ""."""
    copies = problem._model_copies
    # A model whose builds share tensors is copied for each use. That is given up if the copies would train differently.
    shared_names = copies.shared if copies.has_given_up else ()
    for name in shared_names:
        if name in problem.traits.shapes:  # `shapes` lists the trainable parameters
            return f"every build of the model has the same parameter {name}, and your code does not work with a copy"
    return ""
