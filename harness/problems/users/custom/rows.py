"""The rows of `problem=custom`: how they are nested, whether they have one shape, and which of them are labels.

A batch's *rows* are its tensors as a flat list: the inputs, then the targets. `nest_rows` restores the nesting that the
model and the loss expect. A batch that is nested in another way than the first one has a further row, its `Nesting`.
"""

import ast
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from typing import Any

import torch

from harness.environment.torch_private import TreeSpec, _disable_current_modes, tree_structure, tree_unflatten
from harness.problems.dry_runs import cached_on_problem
from harness.problems.evaluation.classes import subset
from harness.state.batch_objects import has_own_nesting, unwrap_row
from harness.state.random_streams import forked_generators
lazy from harness.problems.users.custom.supervised import Supervised

_PROBED = 64  # the number of samples whose shapes are compared


def nest_rows(problem: Supervised, rows: Sequence[Any]) -> Any:
    """Return the model's positional arguments, its keyword arguments and the targets, given a batch's rows."""
    if has_own_nesting(rows):
        return tree_unflatten(list(map(unwrap_row, rows[:-1])), rows[-1].value)
    return tree_unflatten(list(map(unwrap_row, rows)), get_nesting(problem))


def get_nesting(problem: Supervised) -> TreeSpec:
    """Return the nesting of the first batch, which all rows without a `Nesting` have."""
    if "nesting" not in problem._made:
        try:
            problem._made["nesting"] = tree_structure(ast.literal_eval(_describe_first_nesting(problem)))
        except ValueError, SyntaxError:  # it has a class, such as a named tuple, which each process imports itself
            problem._made["nesting"] = _read_first_nesting(problem)
    return problem._made["nesting"]


@cached_on_problem
def _describe_first_nesting(problem: Supervised) -> str:
    """Return the first batch as text, with 0 for each tensor. Another process may get its keys in another order."""
    nesting = _read_first_nesting(problem)
    with suppress(Exception):  # the user's own containers may refuse numbers
        return repr(tree_unflatten([0] * nesting.num_leaves, nesting))
    return ""


def _read_first_nesting(problem: Supervised) -> TreeSpec:
    with forked_generators(problem.seed), _disable_current_modes() if problem.is_fake else nullcontext():
        return tree_structure(problem._batches().read([0, 1 % problem._num_at_hand]))


def has_one_shape(problem: Supervised) -> bool:
    """Return whether batches of some probed samples differ in shape only by their first dimension, the batch size."""
    probed = subset(problem._num_at_hand, _PROBED, problem.seed)
    with forked_generators(problem.seed):
        batches = [problem._pick_first(4)]  # a second size tells the batch dimension from others
        if problem.collate_fn:  # padding hides a short sample beside a longer one, so pair those of similar sizes
            probed = torch.tensor(sorted(probed.tolist(), key=problem._batches().measure_sample))
        for samples in (*batches, *torch.stack([probed, probed.roll(1)], 1)):  # then pairs of probed samples
            shapes = [(len(samples), *row.shape[1:]) for row in problem._first_row]
            if [row.shape for row in problem.gather(samples)] != shapes:
                return False
    return True


def read_labels(problem: Supervised) -> torch.Tensor | None:
    """Return the labels of all training samples; None unless a sample's target is one label."""
    if _pick_labels(problem._first_row).shape != (2,):  # the targets of two samples are not one label each
        return None
    num_samples = problem.num_samples
    listed: Any = getattr(problem._batches().dataset, "targets", ())  # torchvision's datasets have this attribute
    if len(listed) == num_samples and not isinstance(listed[0], str):
        return torch.as_tensor(listed)
    # Batches have an even size, since a `collate_fn` may need pairs. An odd set repeats its first sample.
    in_pairs = torch.arange(num_samples + num_samples % 2) % num_samples
    batch_size = min(_PROBED, max(2, num_samples // 2 * 2))
    labels = []
    with forked_generators(problem.seed):
        for part in in_pairs.split(batch_size):
            labels.append(_pick_labels(problem.gather(part)))
            if labels[-1].shape != part.shape:  # each sample may have a tensor of its own, as in detection
                return None
    return torch.cat(labels)[:num_samples]


def _pick_labels(rows: Sequence[Any]) -> Any:
    """Return the last part of a batch's targets."""
    return rows[-2 if has_own_nesting(rows) else -1]
