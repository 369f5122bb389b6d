"""Finds the users of a problem's data by their ids, and the users that the parts of a partition have."""

from collections.abc import Mapping, Sequence

import numpy as np

from harness.data_files.known_columns import parse_whole_number
from harness.data_files.user_names import name_user
from harness.problems.base import Problem


def list_users_of_parts(problem: Problem, parts: Sequence[np.ndarray]) -> list[list[str]]:
    """Return the ids of the users whose samples each part has."""
    assert problem.user_of_sample is not None
    ids = problem.list_training_users()
    _, users = np.unique(problem.user_of_sample, return_inverse=True)
    users_of_parts = []
    for part in parts:
        users_of_parts.append([ids[user] for user in sorted(set(users[part].tolist()))])
    return users_of_parts


def find_part_of_user(cell: str, part_of_user: Mapping[str, int]) -> int | None:
    """Return the part of the user that a cell names; None if there is no such user. Floats may stand for whole ids.

    >>> [find_part_of_user(cell, {"7": 0, "007": 1}) for cell in ("7", "7.0", "7.000e+00", "007", "07")]
    [0, 0, 0, 1, None]
    """
    spellings = [cell, name_user(cell)]
    if "e+" in cell and parse_whole_number(cell) is not None:
        spellings.append(str(parse_whole_number(cell)))
    return next((part_of_user[spelling] for spelling in spellings if spelling in part_of_user), None)
