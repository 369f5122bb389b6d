"""Warns about users' parts of an algorithm that cannot be copied for each run and each rank."""

import copy

from harness.runner.setup import Setup
from harness.state.parts import find_users_parts


def note_shared_parts(setup: Setup) -> list[str]:
    """Return a note for each part that cannot be copied."""
    notes = []
    for path, part in find_users_parts(setup.algorithm).items():
        try:
            copy.deepcopy(part)
        except Exception as error:
            reason = f"{type(part).__name__} of {path} cannot be copied ({type(error).__name__}: {error})"
            fix = "keep no state in it, or give it a method __deepcopy__"
            notes.append(f"{reason}, so the baselines and all simulated ranks share it: {fix}")
    return notes
