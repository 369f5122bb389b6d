"""Finds symmetric ranks, which do the same work, so that one of them can be simulated for all.

Ranks lie on a mesh. A *translation* moves every rank by the same offset along the symmetric axes, wrapping around. If a
rank does something with a group, the translated rank does the same with the translated group. Ranks that can be moved
to each other form a *class*; the first of them is simulated. A group and its translations are *siblings*, and do the
same at the same time.

The last ranks of a class may have smaller shards than the first, which is not modelled.
"""

from collections.abc import Sequence
from dataclasses import replace
from math import prod

import numpy as np

from harness.core.declarations.preflight import Axis
from harness.errors import UserError

HINT = "set hardware.collapse=none"


class CannotCollapse(UserError):
    """A prediction would simulate ranks as one although they differ. `hardware.collapse=none` simulates all ranks."""


class Symmetry:
    """The translations of a mesh.

    Args:
        axes: the axes of the mesh, row-major.
        steps: the smallest move along each axis of symmetric ranks, a divisor of its size; None for 1.

    Attributes:
        num_ranks: the number of ranks of the mesh.
        size: the number of translations, which is also the number of ranks in each class.
        classes: for each rank the first rank of its class, shape (ranks,).
        elements: for each rank the number of the translation that moves its class's first rank there, shape (ranks,).
    """

    def __init__(self, axes: Sequence[Axis], steps: Sequence[int] | None = None) -> None:
        self.axes = tuple(axes)
        self._shape = tuple(axis.size for axis in axes)
        steps = steps or [1] * len(axes)
        self._steps = np.array([step if axis.alike else axis.size for axis, step in zip(axes, steps, strict=True)])
        self._moves = tuple(int(count) for count in np.array(self._shape) // self._steps)  # translations per axis
        self.num_ranks = prod(self._shape)
        self.size = prod(self._moves)
        places = np.stack(np.unravel_index(np.arange(self.num_ranks), self._shape), 1)  # coordinates, (ranks, axes)
        moved, first = np.divmod(places, self._steps)  # each rank lies `moved` steps from the first rank of its class
        self.elements = self._number_translations(moved)
        self.classes = self._find_ranks(first)
        self._places = places

    def translated(self, ranks: np.ndarray, elements: np.ndarray) -> np.ndarray:
        """Return ranks moved by the translations of these numbers; shapes are broadcast."""
        return self._find_ranks((self._places[ranks] + self._find_offsets(elements)) % self._shape)

    def moved_back(self, ranks: np.ndarray, elements: np.ndarray) -> np.ndarray:
        """Return ranks moved by the inverse translations."""
        return self._find_ranks((self._places[ranks] - self._find_offsets(elements)) % self._shape)

    def siblings(self, group: np.ndarray) -> np.ndarray:
        """Return a group, first, and its translations, each in ascending order, shape (groups, ranks).

        Raises:
            UserError: if the translations of the group differ among its ranks, or overlap.
        """
        if (cut := self.cut_for(group)) is not self:
            return cut.siblings(group)
        classes = self.classes[group]
        elements = self.elements[group]
        group_elements = np.sort(elements[classes == classes[0]])  # these must be the same for all its classes
        for first_rank in np.unique(classes):
            if not np.array_equal(np.sort(elements[classes == first_rank]), group_elements):
                problem = f"ranks {_abbreviate_ranks(group)} form a group that the mesh does not repeat"
                raise CannotCollapse(f"collapse: {problem}: {HINT}")
        if len(group_elements) == self.size:
            return np.sort(group)[None]
        all_elements = np.arange(self.size)  # translations that give the same sibling get the same `lowest`
        lowest = self._add_translations(all_elements[:, None], group_elements[None, :]).min(1)
        distinct, counts = np.unique(lowest, return_counts=True)
        if group_elements[0] != 0 or (counts != len(group_elements)).any():
            problem = f"ranks {_abbreviate_ranks(group)} form a group that overlaps with an equivalent one"
            raise CannotCollapse(f"collapse: {problem}: {HINT}")
        return np.sort(self.translated(group[None, :], distinct[:, None]), axis=1)

    def cut_for(self, group: np.ndarray) -> Symmetry:
        """Return a symmetry with the same classes, whose translations wrap around where the group ends.

        A group may be one of several blocks along an axis, as that of expert parallelism is along the data axis. Such
        an axis is cut into two: among the blocks, and within one.

        >>> Symmetry([Axis(6, alike=True)]).cut_for(np.array([0, 1, 2])).translated(np.array([0, 1, 2]), 1).tolist()
        [1, 2, 0]
        """
        axes = list[Axis]()
        steps = list[int]()
        for axis, step, places in zip(self.axes, self._steps.tolist(), self._places[group].T, strict=True):
            places = np.unique(places)  # the group's coordinates on this axis; `block` is the length that they span
            block = len(places) * int(places[1] - places[0]) if axis.alike and len(places) > 1 else axis.size
            if block < axis.size and axis.size % block == 0 and max(block, step) % min(block, step) == 0:
                axes += [replace(axis, size=axis.size // block), replace(axis, size=block)]
                steps += [max(1, step // block), min(step, block)]
            else:
                axes = [*axes, axis]
                steps = [*steps, step]
        return self if len(axes) == len(self.axes) else Symmetry(axes, steps)

    def rotating(self, hosts: np.ndarray, sites: np.ndarray) -> Symmetry:
        """Return this symmetry with further translations, which rotate the ranks within their hosts.

        An axis of 16 ranks on two hosts becomes an axis of the hosts and an axis of the 8 ranks of a host. That leaves
        one class instead of 8, but only for exchanges that treat all ranks of a host equally.

        >>> hosts = np.arange(16) // 8
        >>> across = keeping(Symmetry([Axis(16, alike=True)]), hosts)
        >>> across.size, across.rotating(hosts, 0 * hosts).size
        (2, 16)
        """
        axes = list[Axis]()
        for axis, step in zip(self.axes, self._steps.tolist(), strict=True):
            is_cut = 1 < step < axis.size
            axes += [replace(axis, size=axis.size // step), replace(axis, size=step)] if is_cut else [axis]
        return keeping(Symmetry(axes), hosts, sites)

    def _add_translations(self, first: np.ndarray, second: np.ndarray) -> np.ndarray:
        moves = np.array(self._moves)
        digits = [np.stack(np.unravel_index(elements, self._moves), -1) for elements in (first, second)]
        return self._number_translations((digits[0] + digits[1]) % moves)

    def _find_offsets(self, elements: np.ndarray) -> np.ndarray:
        return np.stack(np.unravel_index(elements, self._moves), -1) * self._steps

    def _number_translations(self, moved: np.ndarray) -> np.ndarray:
        return np.ravel_multi_index(tuple(np.moveaxis(moved, -1, 0)), self._moves)

    def _find_ranks(self, places: np.ndarray) -> np.ndarray:
        return np.ravel_multi_index(tuple(np.moveaxis(places, -1, 0)), self._shape)


def joined(axes: Sequence[Axis]) -> list[Axis]:
    """Merge each symmetric axis that continues another one into it, so that rings over both axes repeat.

    >>> [each.size for each in joined([Axis(2, alike=True), Axis(4, alike=True, continues=True), Axis(3)])]
    [8, 3]
    """
    merged = list[Axis]()
    for axis in axes:
        follows_symmetric_axis = bool(merged) and merged[-1].alike
        if follows_symmetric_axis and axis.continues and axis.alike:
            merged[-1] = replace(merged[-1], size=merged[-1].size * axis.size)
        else:
            merged.append(axis)
    return merged


def keeping(symmetry: Symmetry, hosts: np.ndarray, *sites: np.ndarray) -> Symmetry:
    """Return the symmetry of the translations that move whole hosts to hosts, and whole sites to sites."""
    ranks = np.arange(symmetry.num_ranks)
    steps = []
    for position, axis in enumerate(symmetry.axes):
        strides = prod(later.size for later in symmetry.axes[position + 1 :])
        place = ranks // strides % axis.size
        divisors = [step for step in range(1, axis.size + 1) if axis.size % step == 0]
        for step in divisors if axis.alike else [axis.size]:  # take the smallest move that keeps hosts and sites whole
            moved = ranks + ((place + step) % axis.size - place) * strides
            if all(_is_one_to_one(labels, labels[moved]) for labels in (hosts, *sites)):
                steps.append(step)
                break
    return Symmetry(symmetry.axes, steps)


def _is_one_to_one(before: np.ndarray, after: np.ndarray) -> bool:
    pairs = np.unique(np.stack([before, after], 1), axis=0)
    return len(pairs) == len(np.unique(before)) == len(np.unique(pairs[:, 1]))


def _abbreviate_ranks(group: np.ndarray) -> str:
    first_ranks = ", ".join(map(str, group[:4].tolist()))
    return f"[{first_ranks}{', ...' if len(group) > 4 else ''}]"
