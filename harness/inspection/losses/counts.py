"""Rules that count the labels of samples before their forward pass, which gradient accumulation needs."""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Literal

import torch
from torch import Tensor

from harness.inspection.losses.reductions import LabelledCall

Rows = Sequence[Tensor]  # a batch as the problem's `gather` returns it: tensors such as the inputs and the labels
_PADDING = (-100, -1, 0, 255)  # common values of ignored labels
TASKS = 8  # a tensor with at most this many columns may hold one task's labels per column


@dataclass(frozen=True)
class Rule:
    """Counts elements of one tensor of a batch's rows.

    Args:
        row: the index of that tensor in `Rows`, such as 1 for the labels of (inputs, labels).
        counted: which elements count: "other" those that differ from `value`, "at_least" those >= `value`, "number"
            those that are not nan. "sum" adds up their values, as for a mask.
        columns: the range of dimension 1 that counts, such as all but the first position of a language model, or the
            labels of one task; None for all.
        weights: the weight of each class; empty if each label counts once.
        scale: what each counted element adds to the denominator, such as the number of features of a masked position.
    """

    row: int
    counted: Literal["other", "at_least", "number", "sum"]
    value: int = 0
    columns: tuple[int, int | None] | None = None
    weights: tuple[float, ...] = ()
    scale: float = 1.0

    def of_samples(self, rows: Rows) -> Tensor:
        """Return the count of each sample, float64, shape (samples,)."""
        values = rows[self.row] if self.columns is None else rows[self.row][:, slice(*self.columns)]
        if self.counted in ("other", "at_least"):
            counts = values != self.value if self.counted == "other" else values >= self.value
        else:
            counts = ~values.isnan() if self.counted == "number" else values
        if self.weights:
            weights = torch.tensor(self.weights, dtype=torch.float64, device="cpu")
            weights = (weights.pin_memory() if values.is_cuda else weights).to(values.device, non_blocking=True)
            counts = counts * weights[values.long().clamp(0, len(weights) - 1)]
        return counts[..., None].flatten(1).sum(1, dtype=torch.float64) * self.scale  # None lets (samples,) flatten too

    def of(self, rows: Rows) -> float:
        """Return the count of a batch."""
        return float(self.of_samples(rows).sum())


def candidates(rows: Rows, samples: int, labelled: LabelledCall | None, guess: bool) -> Iterator[Rule]:
    """Yield the rules that may give the denominator of a loss's mean, the likeliest first.

    Args:
        rows: the rows of a batch with `samples` samples.
        labelled: the arguments of the loss, if it has `ignore_index`.
        guess: whether the loss may have selected its labels by a mask of its own.
    """
    weights = () if labelled is None or labelled.weights is None else tuple(labelled.weights.tolist())
    for row, values in reversed(list(enumerate(rows))):  # targets come last
        if values.layout != torch.strided or values.is_complex() or values.shape[:1] != (samples,):
            continue
        has_classes = not values.is_floating_point() and values.dtype != torch.bool
        rules = []
        if labelled and has_classes:
            rules += [Rule(row, "other", labelled.ignored, weights=weights)]
        if guess and has_classes:
            most_common = int(values.flatten().mode().values) if values.numel() else 0
            paddings = [value for value in (*_PADDING, most_common) if value >= 0 or values.dtype.is_signed]
            rules += [Rule(row, "other", value, weights=weights) for value in dict.fromkeys(paddings)]
            rules += [Rule(row, "at_least", weights=weights)]
        if guess:
            rules += [Rule(row, "sum"), Rule(row, "number"), Rule(row, "other"), Rule(row, "at_least")]
        for rule in dict.fromkeys(rules):
            # A language model's loss may skip column 0. If its labels are always ignored, skipping is right either way.
            yield from [replace(rule, columns=(1, None)), rule] if values.dim() > 1 else [rule]
        if values.dim() == 2 and values.shape[1] <= TASKS:  # each column may have the labels of one task
            task_rules = rules[:1] if labelled else rules  # with `labelled`, try only the likeliest rule
            for column in range(values.shape[1]):
                yield from (replace(rule, columns=(column, column + 1)) for rule in task_rules)


def fitting(rules: Sequence[Rule], seen: Sequence[tuple[Rows, float]]) -> list[Rule]:
    """Return the rules that fit all `seen` pairs of rows and denominator, each with its scale; scale 1 comes first."""
    fitted = []
    for rule in (replace(candidate, scale=1.0) for candidate in rules):
        pairs = [(rule.of(rows), denominator) for rows, denominator in seen]
        count, denominator = max(pairs)  # the batch with the largest count decides the scale
        scale = denominator / count if count > 0 and denominator > 0 else 1.0
        is_whole_number = agree(round(scale), scale) and round(scale) != 0
        scale = round(scale) if is_whole_number else scale
        if all(agree(scale * count, denominator) for count, denominator in pairs):
            fitted.append(replace(rule, scale=scale))
    unscaled = [rule for rule in fitted if rule.scale == 1]
    scaled = [rule for rule in fitted if rule.scale != 1]
    return unscaled + sorted(scaled, key=lambda rule: rule.columns is not None)  # rules for all columns come first


def agree(count: float, other: float, dtype: torch.dtype = torch.float32) -> bool:
    """Return whether two counts are equal, apart from an epsilon in a divisor and from rounding in a dtype."""
    return math.isclose(count, other, rel_tol=max(1e-5, torch.finfo(dtype).eps), abs_tol=2e-3)
