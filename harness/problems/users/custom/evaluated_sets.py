"""Chooses the samples and the batches on which `problem=custom` is evaluated. `evaluation.py` measures them."""

from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import torch
from torch import nn

from harness.environment.torch_private import tree_map
from harness.inspection.losses.reductions import outside_of_loss
from harness.problems.evaluation.classes import subset
from harness.problems.evaluation.share import current_share
from harness.problems.evaluation.tested_samples import count_tested_samples, note_untested_samples
from harness.problems.streams.stream import Stream
from harness.problems.users.custom.evaluation import measure
from harness.problems.users.custom.first_batch import try_first_batch
from harness.state.batch_objects import unwrap_row

if TYPE_CHECKING:
    from harness.problems.users.custom.supervised import Supervised

EVALUATION_BYTES = 2**24  # a batch of evaluation grows until its forward pass allocates this much


@torch.no_grad()
def evaluate_set(problem: Supervised, model: nn.Module, name: str, metrics: Mapping[str, Any]) -> dict[str, float]:
    """Return the loss and the metrics of a fixed random subset of "dataset" or "test_dataset"."""
    batches = problem._batches(name)
    most = problem.evaluated_samples if name == "dataset" else count_tested_samples(problem, problem.evaluated_samples)
    samples = subset(len(batches.dataset), most, problem.seed)
    device = next(model.parameters()).device

    def compute(part: torch.Tensor) -> tuple[torch.Tensor, Any, Any]:
        batch = outside_of_loss(batches.read, part.tolist())  # a mean in the dataset's code is no term of the loss
        args, kwargs, targets = tree_map(lambda row: unwrap_row(row.to(device)), batch)
        return problem._compute_batch(model, args, kwargs, targets)

    batch_size = max(_choose_batch_size(problem), 2 if problem.traits.fails_on_one else 1)
    parts = list(samples.split(batch_size))
    if len(parts[-1]) < problem.traits.min_batch_size:  # join a last batch that is too small to the one before it
        parts[-2:] = [torch.cat(parts[-2:])]
    # A *mixed* loss has both a mean and a sum over samples, and is averaged over batches. A resumed run that has pooled
    # all samples as if they were one batch goes on doing so, which is how any other loss is treated.
    terms = replace(problem.loss_terms, is_mixed=False) if problem._pools_mixed_loss else problem.loss_terms
    with problem._use_eval_mode():
        return measure(compute, parts, terms, metrics, batches.field)


def list_test_set_notes(problem: Supervised) -> list[str]:
    """Return a note if only a part of the test set is evaluated, and one if that part may differ between runs."""
    if not problem.test_dataset or problem.is_fake:
        return []
    dataset = problem._batches("test_dataset").dataset
    size = len(dataset)
    most = problem.evaluated_samples
    notes = []
    if size and problem.has_test_target:  # the run's target is a test metric, for which more than `most` are evaluated
        is_cut = isinstance(dataset, Stream) and size == most  # a stream's `len` stops at `most`: its size is unknown
        notes += note_untested_samples(problem, most, None if is_cut else size)
    elif size > most:
        warning = f"eval/* are measured on {most:,} of the {size:,} samples of problem.test_dataset"
        notes.append(f"{warning}: for all of them set problem.evaluated_samples={size}")
    if isinstance(dataset, Stream) and not dataset.is_repeatable:
        notes.append("problem.test_dataset has no seed, so runs may measure eval/* on different samples")
    return notes


def _choose_batch_size(problem: Supervised) -> int:
    """Return `minibatch_size`, or more for a small model whose loss does not depend on the batch size."""
    size = problem.minibatch_size
    if problem.loss_terms.is_mixed and not problem._pools_mixed_loss:  # its value depends on the batch size
        return problem.mixed_loss_batch_size or size
    if problem.loss_terms.difference:  # a dry run has shown that two halves of a batch do not add up to the whole
        return size
    if problem._batches_may_grow and not problem.loss_terms.is_untested:  # the halves were compared, and do add up
        names = ("dataset", "test_dataset") if problem.test_dataset else ("dataset",)
        bytes_per_sample = max(try_first_batch(problem, name) for name in names)
        size = max(size, EVALUATION_BYTES // bytes_per_sample)
    return min(size, current_share().batch_size)  # the largest batch that is known to fit on the device
