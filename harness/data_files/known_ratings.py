"""Ratings: known entries of a matrix of users and items. `harness/data_files/ratings.py` reads them."""

from dataclasses import dataclass

import numpy as np


@dataclass(frozen=True)
class Ratings:
    """Known entries of a matrix of ratings.

    Args:
        users: the user of each rating, int64, shape (ratings,).
        items: the item of each rating, int64, shape (ratings,).
        values: the ratings, float64, shape (ratings,).
    """

    users: np.ndarray
    items: np.ndarray
    values: np.ndarray

    def __len__(self) -> int:
        return len(self.values)

    def __getitem__(self, which: np.ndarray) -> Ratings:
        return Ratings(self.users[which], self.items[which], self.values[which])


def numbered(ids: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Number ids from 0 without gaps.

    Returns:
        the distinct ids in ascending order, and the new index of each id, int64, shape (len(ids),).

    >>> numbered(np.array([7, 3, 7]))
    (array([3, 7]), array([1, 0, 1]))
    """
    return np.unique(ids, return_inverse=True)
