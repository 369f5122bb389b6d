"""Reads many samples before a run, to find those with missing labels and to choose a batch for the dry runs."""

from collections.abc import Callable, Iterator
from typing import Any

import torch
from torch import Tensor

from harness.inspection.losses.counts import TASKS, Rows
from harness.inspection.losses.dry_runs import Inspected
from harness.state.random_streams import GeneratorStates

INSPECTED_BYTES = 2**25  # the most bytes of rows to read
_AT_ONCE = 32  # samples per read


class InspectedSamples:
    """The rows of some samples of a problem; none if it has no `gather`.

    Args:
        device: the device of the problem's data. The rows are kept on the CPU.

    Attributes:
        indices: the samples, in the order of `Problem.samples_to_inspect`.
        are_all: whether these are all the samples that a run can see.
    """

    def __init__(self, problem: Inspected, device: torch.device | str = "cpu") -> None:
        order = problem.samples_to_inspect().int()
        if len(order) % 2 and len(order) > _AT_ONCE:  # a `collate_fn` may need pairs
            order = torch.cat([order, order[:1]])
        size = 0
        before = GeneratorStates.now()
        self._read: list[tuple[int, Rows]] = []
        for indices in order.split(_AT_ONCE) if problem.has_rows else ():
            self._read.append((len(indices), rows := [each.cpu() for each in problem.gather(indices.to(device))]))
            if (size := size + sum(map(_count_bytes, rows))) > INSPECTED_BYTES:
                break
        self.indices: list[int] = order[: sum(count for count, _ in self._read) or None].tolist()
        is_fixed = bool(self._read) and problem.training_stream is None and not before.have_advanced()
        self.are_all = is_fixed and len(set(self.indices)) == problem.num_samples

    def of_each(self, count: Callable[[Rows], Tensor]) -> Tensor:
        """Return a count for each sample, given a function that returns the counts for the rows of a batch."""
        return torch.cat([count(rows) for _, rows in self._read])

    def most_with(self, value: int) -> int | None:
        """Return the sample whose integer targets contain `value` most often; None if no sample has it."""
        counts = self._summed(lambda targets: (targets == value) & (targets.dtype == torch.int64))
        return self.indices[int(counts.argmax())] if counts.any() else None

    def choose_batches(self) -> Iterator[list[int]]:
        """Yield batches of four samples. The first has the sample with the fewest labels, and three with the most.

        So both halves of that batch have labels, and their label counts differ if those of any samples do.
        """
        if self._read:
            lacking = self._summed(_lacks)
            worst = int(lacking.argmax())
            ranked = lacking.argsort(stable=True).tolist()
            ranked.remove(worst)
            good = [position for position in ranked if lacking[position] < lacking[worst]] or ranked
            # The largest label may be `ignore_index`.
            largest = int(self._summed(lambda targets: targets.double().nan_to_num()).argmax())
            others = [*self._of_other_tasks(good[:1]), *([largest] if largest in good else []), *ranked]
            chosen = list(dict.fromkeys(self.indices[position] for position in (worst, *good[:1], *others)))
            yield (chosen * 4)[:4]
        for first in range(0, len(self.indices), 4):
            yield (self.indices[first : first + 4] + self.indices[:4] * 4)[:4]

    def _of_other_tasks(self, chosen: list[int]) -> Iterator[int]:
        """Yield samples that have labels for tasks (target columns) that the chosen samples lack."""
        narrow = [[_lacks(each) < 1 for each in _targets(*read) if each.shape[1] <= TASKS] for read in self._read]
        if not narrow[0] or len({tuple(each.shape[1] for each in parts) for parts in narrow}) > 1:
            return
        has = torch.cat([torch.cat(parts, 1) for parts in narrow])  # (samples, columns)
        while (new := (has & ~has[chosen].any(0)).sum(1)).any():
            chosen = [*chosen, int(new.argmax())]
            yield chosen[-1]

    def _summed(self, count: Callable[[Tensor], Tensor]) -> Tensor:
        sums = [[torch.zeros(read[0]), *(count(each).sum(1) for each in _targets(*read))] for read in self._read]
        return torch.cat([torch.stack([each.double() for each in parts]).sum(0) for parts in sums])


def _count_bytes(row: Any) -> int:
    """Return the size of a row. A sparse tensor counts as a dense one, and an object as the tensors in it."""
    return row.numel() * row.element_size() if isinstance(row, Tensor) else row.nbytes


def _targets(samples: int, rows: Rows) -> list[Tensor]:
    """Return a batch's targets, each of shape (samples, elements): all its tensors but the first of several."""
    plain = [each for each in rows[len(rows) > 1 :] if each.layout == torch.strided and not each.is_complex()]
    return [each[..., None].flatten(1) for each in plain if each.shape[:1] == (samples,)]


def _lacks(targets: Tensor) -> Tensor:
    """Score how likely each element is a missing label. A zero scores low: it may be padding, or a real class."""
    values = targets.double()
    is_missing = values.isnan() | (values == -100) | (values == -1) | (values == 255)
    return is_missing * 1e6 + (values == 0)
