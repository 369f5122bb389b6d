"""Reads many samples before a run, to find those with missing labels and to choose a batch for the dry runs."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Any

import torch
from torch import Tensor

from harness.inspection.losses.counts import TASKS, Rows
from harness.inspection.losses.dry_runs import Inspected
from harness.state.batch_objects import has_own_nesting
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
        size_bytes = 0
        generators = GeneratorStates.now()
        self._read: list[tuple[int, Rows]] = []  # the number of samples of each read, and their rows
        for indices in order.split(_AT_ONCE) if problem.has_rows else ():
            rows = [row.cpu() for row in problem.gather(indices.to(device))]
            self._read.append((len(indices), rows))
            size_bytes += sum(map(_count_bytes, rows))
            if size_bytes > INSPECTED_BYTES:
                break
        num_read = sum(count for count, _ in self._read)
        self.indices: list[int] = order[: num_read or None].tolist()  # all of them, if the problem has no rows
        is_fixed = bool(self._read) and problem.training_stream is None and not generators.have_advanced()
        self.are_all = is_fixed and len(set(self.indices)) == problem.num_samples

    @property
    def are_nested_alike(self) -> bool:
        """Whether a position among the rows has the same meaning in all batches that were read."""
        return not any(has_own_nesting(rows) for _, rows in self._read)

    def are_ragged(self, other_batch: tuple[int, Rows]) -> bool:
        """Return whether batches list or concatenate samples that may differ in size, rather than stack them.

        Args:
            other_batch: the number of samples and the rows of a further batch. A small dataset has only one read.
        """
        return not self.are_nested_alike or bool(self._find_joined_rows(other_batch))

    def has_single_items_by_chance(self, batch: tuple[int, Rows]) -> bool:
        """Return whether a ragged batch looks stacked, since each of its samples happens to have one box or label."""
        samples, rows = batch
        if self.are_nested_alike:
            joined = self._find_joined_rows(batch)
            return any(row.shape[:1] == (samples,) for position, row in enumerate(rows) if position in joined)
        # Listed sounds and grey images have a first dimension of 1 in all batches.
        singles = [sum(row.shape[:1] == (1,) for row in listed) // count for count, listed in [batch, *self._read]]
        return singles[0] > min(singles)

    def _find_joined_rows(self, other_batch: tuple[int, Rows]) -> set[int]:
        """Return the positions of the rows that concatenate samples of different sizes."""
        unstacked = set[int]()
        sizes = defaultdict[int, set[int]](set)  # the sizes of a row, by its position
        sizes_per_sample = defaultdict[int, set[float]](set)
        for samples, rows in [*self._read, other_batch]:
            for position, row in enumerate(rows):
                sizes[position].add(_count_bytes(row))
                sizes_per_sample[position].add(_count_bytes(row) / samples)
                if samples not in row.shape:
                    unstacked.add(position)
        return {position for position in unstacked if len(sizes[position]) > 1 and len(sizes_per_sample[position]) > 1}

    def of_each(self, count: Callable[[Rows], Tensor]) -> Tensor:
        """Return a count for each sample, given a function that returns the counts for the rows of a batch."""
        return torch.cat([count(rows) for _, rows in self._read])

    def most_with(self, value: int) -> int | None:
        """Return the sample whose integer targets contain `value` most often; None if no sample has it."""
        counts = self._sum_over_targets(lambda targets: (targets == value) & (targets.dtype == torch.int64))
        return self.indices[int(counts.argmax())] if counts.any() else None

    def choose_batches(self) -> Iterator[list[int]]:
        """Yield batches of four samples. The first has the sample with the fewest labels, and three with the most.

        So both halves of that batch have labels, and their label counts differ if those of any samples do.
        """
        if self._read:
            missing_scores = self._sum_over_targets(_score_missing)  # by a sample's position in `self.indices`
            worst = int(missing_scores.argmax())
            ranked = missing_scores.argsort(stable=True).tolist()
            ranked.remove(worst)
            better = [position for position in ranked if missing_scores[position] < missing_scores[worst]] or ranked
            largest = int(self._sum_over_targets(lambda targets: targets.double().nan_to_num()).argmax())
            positions = [worst, *better[:1], *self._cover_other_tasks(better[:1])]
            if largest in better:  # the largest label may be `ignore_index`
                positions.append(largest)
            samples = list(dict.fromkeys(self.indices[position] for position in positions + ranked))
            yield (samples * 4)[:4]  # samples repeat if there are fewer than four
        for first in range(0, len(self.indices), 4):
            yield (self.indices[first : first + 4] + self.indices[:4] * 4)[:4]

    def _cover_other_tasks(self, covered: list[int]) -> Iterator[int]:
        """Yield the positions of samples that have labels for tasks (target columns) that those of `covered` lack."""
        masks = []  # for each read and each of its targets with few columns: which labels are present
        widths = set()
        for read in self._read:
            narrow = [targets for targets in _list_targets(*read) if targets.shape[1] <= TASKS]
            masks.append([_score_missing(targets) < 1 for targets in narrow])
            widths.add(tuple(targets.shape[1] for targets in narrow))
        if not masks[0] or len(widths) > 1:
            return
        has_label = torch.cat([torch.cat(parts, 1) for parts in masks])  # (samples, columns)
        while (num_new_tasks := (has_label & ~has_label[covered].any(0)).sum(1)).any():  # take the one that adds most
            covered = [*covered, int(num_new_tasks.argmax())]
            yield covered[-1]

    def _sum_over_targets(self, count: Callable[[Tensor], Tensor]) -> Tensor:
        """Apply an elementwise function to all targets, and return its sum for each sample, shape (samples,)."""
        totals = []
        for samples, rows in self._read:
            sums = [count(targets).sum(1).double() for targets in _list_targets(samples, rows)]
            totals.append(torch.stack([torch.zeros(samples).double(), *sums]).sum(0))  # there may be no targets
        return torch.cat(totals)


def _count_bytes(row: Any) -> int:
    """Return the size of a row. A sparse tensor counts as a dense one, and an object as the tensors in it."""
    return row.numel() * row.element_size() if isinstance(row, Tensor) else row.nbytes


def _list_targets(samples: int, rows: Rows) -> list[Tensor]:
    """Return a batch's targets, each of shape (samples, elements): all its tensors but the first of several."""
    targets = rows[1:] if len(rows) > 1 else rows
    plain = [row for row in targets if row.layout == torch.strided and not row.is_complex()]
    return [row[..., None].flatten(1) for row in plain if row.shape[:1] == (samples,)]


def _score_missing(targets: Tensor) -> Tensor:
    """Score how likely each element is a missing label. A zero scores low: it may be padding, or a real class."""
    values = targets.double()
    is_missing = values.isnan() | (values == -100) | (values == -1) | (values == 255)
    return is_missing * 1e6 + (values == 0)
