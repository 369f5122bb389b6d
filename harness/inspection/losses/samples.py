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
        size_bytes = 0
        generators = GeneratorStates.now()
        self._read: list[tuple[int, Rows]] = []
        for indices in order.split(_AT_ONCE) if problem.has_rows else ():
            self._read.append((len(indices), rows := [row.cpu() for row in problem.gather(indices.to(device))]))
            if (size_bytes := size_bytes + sum(map(_count_bytes, rows))) > INSPECTED_BYTES:
                break
        self.indices: list[int] = order[: sum(count for count, _ in self._read) or None].tolist()
        is_fixed = bool(self._read) and problem.training_stream is None and not generators.have_advanced()
        self.are_all = is_fixed and len(set(self.indices)) == problem.num_samples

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
            missing_scores = self._sum_over_targets(_score_missing)
            worst = int(missing_scores.argmax())
            ranked = missing_scores.argsort(stable=True).tolist()
            ranked.remove(worst)
            better = [position for position in ranked if missing_scores[position] < missing_scores[worst]] or ranked
            # The largest label may be `ignore_index`.
            largest = int(self._sum_over_targets(lambda targets: targets.double().nan_to_num()).argmax())
            others = [*self._cover_other_tasks(better[:1]), *([largest] if largest in better else []), *ranked]
            samples = list(dict.fromkeys(self.indices[position] for position in (worst, *better[:1], *others)))
            yield (samples * 4)[:4]
        for first in range(0, len(self.indices), 4):
            yield (self.indices[first : first + 4] + self.indices[:4] * 4)[:4]

    def _cover_other_tasks(self, covered: list[int]) -> Iterator[int]:
        """Yield samples that have labels for tasks (target columns) that the chosen samples lack."""
        narrow = [
            [_score_missing(targets) < 1 for targets in _list_targets(*read) if targets.shape[1] <= TASKS]
            for read in self._read
        ]
        if not narrow[0] or len({tuple(targets.shape[1] for targets in parts) for parts in narrow}) > 1:
            return
        has_label = torch.cat([torch.cat(parts, 1) for parts in narrow])  # (samples, columns)
        while (num_new_tasks := (has_label & ~has_label[covered].any(0)).sum(1)).any():
            covered = [*covered, int(num_new_tasks.argmax())]
            yield covered[-1]

    def _sum_over_targets(self, count: Callable[[Tensor], Tensor]) -> Tensor:
        sums = [
            [torch.zeros(read[0]), *(count(targets).sum(1) for targets in _list_targets(*read))] for read in self._read
        ]
        return torch.cat([torch.stack([part.double() for part in parts]).sum(0) for parts in sums])


def _count_bytes(row: Any) -> int:
    """Return the size of a row. A sparse tensor counts as a dense one, and an object as the tensors in it."""
    return row.numel() * row.element_size() if isinstance(row, Tensor) else row.nbytes


def _list_targets(samples: int, rows: Rows) -> list[Tensor]:
    """Return a batch's targets, each of shape (samples, elements): all its tensors but the first of several."""
    plain = [row for row in rows[len(rows) > 1 :] if row.layout == torch.strided and not row.is_complex()]
    return [row[..., None].flatten(1) for row in plain if row.shape[:1] == (samples,)]


def _score_missing(targets: Tensor) -> Tensor:
    """Score how likely each element is a missing label. A zero scores low: it may be padding, or a real class."""
    values = targets.double()
    is_missing = values.isnan() | (values == -100) | (values == -1) | (values == 255)
    return is_missing * 1e6 + (values == 0)
