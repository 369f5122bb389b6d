"""Tests whether the test set is the same each time it is read, and keeps a random `collate_fn` away from it.

The test samples are then stacked, as without a `collate_fn`. That is right only if the function does nothing but
augment. So the function's inputs must scatter around the stacked ones, element by element, its targets must be the
stacked ones or mixtures of them, and the loss must take the stacked batch.
"""

import warnings
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, NamedTuple

import torch

from harness.environment.torch_private import tree_map, tree_structure
from harness.errors import guard_optional_check
from harness.problems.dry_runs import cached_on_problem, dry_run_model, on_dry_run_device
from harness.problems.evaluation.classes import subset
from harness.problems.evaluation.tested_samples import count_tested_samples
from harness.problems.streams.samples import copied
from harness.problems.users.custom.batches import Batches
from harness.problems.users.custom.first_batch import has_broadcast
from harness.state.batch_objects import find_tensors, unwrap_row
from harness.state.fingerprints import take_fingerprint
from harness.state.lazy_copies import is_ordinary
from harness.state.random_streams import GeneratorStates, forked_generators
lazy from harness.problems.users.custom.supervised import Supervised

_SAMPLES = 4  # the size of the batch that is tried; its samples are spread evenly over the test set
_STACKED = 64  # this many samples are stacked at a time, to test that they have one shape
_TRIES = 16  # an augmentation may apply only to some batches
_SHIFT = 0.3  # the mean of stacked values may lie this many standard deviations outside those of augmented batches
_SPREAD = 1.25  # and their standard deviation may be off by this factor
_REACH = 4  # stacked elements may lie this many of the tries' standard deviations from their mean over the tries
_CORRELATION = 0.5  # the least correlation of stacked inputs with that mean, unless noise explains the difference


class Randomness(NamedTuple):
    """The setting that makes a test set random, and how its samples are collated.

    Args:
        setting: "collate_fn" or "test_dataset" if the evaluated batches are random by that setting; else "".
        stacks: whether the samples are stacked, in place of a random `collate_fn`.
    """

    setting: str = ""
    stacks: bool = False


@cached_on_problem
def find_test_randomness(problem: Supervised) -> Randomness:
    """Return how a test set is collated, and what is random about it, apart from a `test_collate_fn`."""
    if not problem.test_dataset or problem.is_fake:
        return Randomness()
    with guard_optional_check():
        batches = problem._batches("test_dataset")
        indices = sorted({number * (len(batches.dataset) - 1) // (_SAMPLES - 1) for number in range(_SAMPLES)})
        if not _is_random(lambda: batches.read(indices)):
            return Randomness()
        with forked_generators(0):
            samples = batches.read_samples(indices)
        if not _is_random(lambda: batches.collate(list(map(copied, samples)), indices)):  # of fixed samples
            return Randomness("test_dataset")
        if problem.test_collate_fn:
            return Randomness()
        if not _can_stack(problem, batches, samples, indices):
            return Randomness("collate_fn")
        stacked = replace(batches, collate_fn=None)
        return Randomness("test_dataset" if _is_random(lambda: stacked.read(indices)) else "", stacks=True)
    return Randomness()  # the test has failed, and the guard has suppressed its error


def _can_stack(problem: Supervised, batches: Batches, samples: list[Any], indices: list[int]) -> bool:
    """Return whether stacked samples can take the place of the batch that `collate_fn` makes of them."""
    with suppress(Exception):  # the user's code may raise anything
        stacked = replace(batches, collate_fn=None).collate(list(map(copied, samples)), indices)
        most = count_tested_samples(problem, problem.evaluated_samples)
        for chunk in subset(len(batches.dataset), most, problem.seed).split(_STACKED):  # the samples of the curves
            replace(batches, collate_fn=None).read([0, *chunk.tolist()])  # `collate_fn` may pad only a few of them
        augmented = []
        for seed in range(_TRIES):
            with forked_generators(seed):
                augmented.append(batches.collate(list(map(copied, samples)), indices))
        return _only_augments(stacked, augmented) and _can_compute_loss(problem, replace(batches, collate_fn=None))
    return False


def _only_augments(stacked: Any, augmented: Sequence[Any]) -> bool:
    """Return whether some tries of a `collate_fn` differ from the stacked batch only by augmentation."""
    for target in find_tensors(stacked[2]):
        if any(_are_equal(target, plain) for plain in find_tensors(stacked[:2])):
            return False  # the task may be to undo the noise, and stacked inputs would give the answer away
    if any(_are_equal(batch, stacked) for batch in augmented):
        return True
    inputs = [batch[:2] for batch in augmented if _have_one_form(batch[:2], stacked[:2])]
    # A loss that unpacks its targets would take single labels for their parts.
    targets = [batch[2] for batch in augmented if tree_structure(batch[2]) == tree_structure(stacked[2])]
    if not inputs or not targets:
        return False
    for plain, *tries in zip(find_tensors(stacked[:2]), *map(find_tensors, inputs), strict=True):
        if plain.numel() and not (_have_one_scale(plain, tries) and _follows_tries(plain, tries)):
            return False
    for plain, *tries in zip(find_tensors(stacked[2]), *map(find_tensors, targets), strict=True):
        if plain.numel() and not _are_mixtures(plain, tries):
            return False
    return True


def _are_equal(first: Any, second: Any) -> bool:
    if not _have_one_form(first, second):
        return False
    return all(map(torch.equal, find_tensors(first), find_tensors(second), strict=True))


def _have_one_form(first: Any, second: Any) -> bool:
    forms = [[(tensor.shape, tensor.dtype) for tensor in find_tensors(value)] for value in (first, second)]
    return forms[0] == forms[1] and tree_structure(first) == tree_structure(second)


def _flatten(plain: torch.Tensor, tries: Sequence[torch.Tensor]) -> tuple[torch.Tensor, torch.Tensor]:
    """Return the stacked values, shape (values,), and those of the tries, shape (tries, values)."""
    return plain.double().flatten(), torch.stack([made.double().flatten() for made in tries])


def _have_one_scale(plain: torch.Tensor, tries: Sequence[torch.Tensor]) -> bool:
    """Return whether chance explains how the tries differ from a stacked tensor, and no fixed transform does."""
    values, rows = _flatten(plain, tries)
    means = rows.mean(1)
    spreads = rows.std(1, correction=0)
    margin = _SHIFT * spreads.max() + 1e-6 * means.abs().max()
    is_centred = means.min() - margin <= values.mean() <= means.max() + margin
    least_spread = min(spreads.min(), rows.mean(0).std(correction=0))  # the mean of the tries has little noise
    has_spread = least_spread / _SPREAD <= values.std(correction=0) <= spreads.max() * _SPREAD
    return bool(is_centred and has_spread) and _is_near_mean(values, rows, _REACH**2)


def _is_near_mean(values: torch.Tensor, rows: torch.Tensor, variances: float) -> bool:
    """Return whether the squared distance of values from the rows' mean is at most this many of the rows' variances."""
    rounding = 1e-12 * values.square().sum()
    return bool((rows.mean(0) - values).square().sum() <= variances * rows.var(0, correction=0).sum() + rounding)


def _follows_tries(plain: torch.Tensor, tries: Sequence[torch.Tensor]) -> bool:
    """Return whether the mean of the tries is a stacked input apart from noise, or is correlated with it."""
    values, rows = _flatten(plain, tries)
    if _is_near_mean(values, rows, 2 / len(rows)):  # twice what noise leaves in a mean
        return True
    return bool(torch.corrcoef(torch.stack([values, rows.mean(0)]))[0, 1] >= _CORRELATION)


def _are_mixtures(plain: torch.Tensor, tries: Sequence[torch.Tensor]) -> bool:
    """Return whether the targets of all tries are the stacked ones, or mixtures of those of several samples."""
    for made in tries:
        if not made.is_floating_point():
            is_mixture = torch.equal(made, plain)
        elif made.shape == plain.shape:
            values = plain.double()
            rounding = 1e-6 * values.abs().max()
            is_mixture = bool(((values.amin(0) - rounding <= made) & (made <= values.amax(0) + rounding)).all())
        else:  # MixUp turns labels into probabilities, and may smooth them
            is_mixture = made.dim() == plain.dim() + 1 and bool(torch.isin(made.argmax(1), plain).all())
        if not is_mixture:
            return False
    alike = [made for made in tries if made.shape == plain.shape]
    return not alike or _have_one_scale(plain, alike)


def _can_compute_loss(problem: Supervised, batches: Batches) -> bool:
    """Return whether the loss takes a batch in eval mode, without broadcasting. The user's code may raise instead."""
    in_eval_mode = problem._use_eval_mode()  # its dry runs must not run inside this one
    with dry_run_model(problem) as model, warnings.catch_warnings(record=True, action="always") as warned:
        model.eval()
        batch = batches.read([0, len(batches.dataset) - 1])
        with in_eval_mode, torch.no_grad():
            problem._compute_batch(model, *tree_map(lambda row: unwrap_row(on_dry_run_device(row)), batch))
    return not has_broadcast(warned)


def _is_random(read: Callable[[], Any]) -> bool:
    """Return whether `read` returns different tensors under different seeds."""
    fingerprints = set()
    for seed in range(_TRIES):
        with forked_generators(seed):
            generators = GeneratorStates.now()
            fingerprints.add(tuple(map(_fingerprint_rows, find_tensors(read()))))
            # The first read may only have set things up. If a later one draws no number, no seed can matter.
            if len(fingerprints) > 1 or (seed > 0 and not generators.have_advanced()):
                break
    return len(fingerprints) > 1


def _fingerprint_rows(tensor: torch.Tensor) -> int:
    """Return a fingerprint that does not depend on the order of the samples, which a `collate_fn` may shuffle."""
    if not is_ordinary(tensor):
        return 0
    has_rows = tensor.dim() > 0 and len(tensor) <= _SAMPLES  # whether the first dimension may be that of the samples
    return sum(map(take_fingerprint, tensor)) if has_rows else take_fingerprint(tensor)
