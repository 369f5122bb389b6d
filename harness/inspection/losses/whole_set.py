"""Computes the loss of many samples batch by batch, so that it equals their loss as a single batch.

A loss that sums therefore grows with the number of evaluated samples. A loss that cannot be split is averaged over
batches of `problem.minibatch_size`. So is one that mixes means and sums, whose sums would otherwise outgrow its means.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence, Sized
from contextlib import nullcontext
from dataclasses import replace
from functools import partial

import torch

from harness.inspection.losses.counts import agree
from harness.inspection.losses.reductions import Reduction, Reductions
from harness.inspection.losses.sites import Site
from harness.inspection.losses.terms import LossTerms


def whole_loss[Part: Sized](
    terms: LossTerms,
    parts: Iterable[Part],
    loss_of: Callable[[Part], torch.Tensor],
    count_of: Callable[[Part], float],
    seen: Callable[[Reductions], None] | None = None,
) -> float | None:
    """Return the loss of all samples of some batches; None if none of them has a label.

    Each term is pooled over the batches. If the loss is more than one term, a second pass computes it from the pooled
    values. Any other part of the loss, such as the load-balancing loss of experts, is averaged over the batches.

    Args:
        count_of: returns the declared count of the batch that `loss_of` has just got, if the loss has one.
        seen: a callback that gets the reductions of each batch after its first pass.
    """
    batches = list[Part]()
    losses = list[float]()
    counts = list[float]()
    by_batch = list[dict[Site, Reduction]]()  # the terms that each batch has computed
    for batch in parts:
        watcher = Reductions(terms.in_model)
        with watcher.watching() if terms.sites or seen else nullcontext():
            losses.append(float(loss_of(batch)))
        batches.append(batch)
        if terms.is_declared:
            counts.append(count_of(batch))
        by_batch.append(_select_terms(terms, watcher))
        if seen:
            seen(watcher)
    if terms.is_sum:
        return math.fsum(losses)
    if terms.is_declared:
        return _compute_weighted_mean(losses, counts) if any(counts) else None
    return _pool_terms(terms, batches, loss_of, losses, by_batch)


def _pool_terms[Part: Sized](
    terms: LossTerms,
    batches: Sequence[Part],
    loss_of: Callable[[Part], torch.Tensor],
    losses: list[float],
    by_batch: Sequence[Mapping[Site, Reduction]],
) -> float | None:
    """Return the result of `whole_loss`, given the loss and the terms of each batch's first pass."""
    # The first pass suffices if the batches' losses can be averaged, or if the loss is a single term.
    sizes = list(map(len, batches))
    by_term = _group_by_term(terms, by_batch)
    means = {site: reductions for site, reductions in by_term.items() if reductions[0].kind != "sum"}
    nonempty = {site for site, reductions in by_term.items() if any(reduction.count for reduction in reductions)}
    if means and nonempty.isdisjoint(means):  # no mean or divisor has counted any label
        return None
    is_even = all(_is_proportional(reductions, sizes) for reductions in means.values())
    is_plain_mean = is_even and not (terms.is_weighted or terms.difference)
    if len(batches) == 1 or terms.is_mixed or is_plain_mean:
        return _compute_weighted_mean(losses, sizes)
    pooled = {site: _pool_reductions(reductions) for site, reductions in by_term.items()}
    for site, reductions in by_term.items():
        if reductions[0].kind != "divisor" and [float(reduction.value) for reduction in reductions] == losses:
            return pooled[site]  # this term is the whole loss of every batch

    # The second pass repeats the batches that have all terms, with the pooled values in place of their own.
    complete = [number for number, reductions in enumerate(by_batch) if nonempty <= reductions.keys()]
    if not complete:  # every batch has skipped some term for lack of labels
        return _add_term_by_term(batches, loss_of, terms, by_batch, pooled)
    for number in complete:
        with Reductions(terms.in_model, partial(_get_pooled, terms, pooled)).watching():
            losses[number] = float(loss_of(batches[number]))
    return _compute_weighted_mean([losses[number] for number in complete], [sizes[number] for number in complete])


def _group_by_term(terms: LossTerms, by_batch: Sequence[Mapping[Site, Reduction]]) -> dict[Site, list[Reduction]]:
    by_term = defaultdict[Site, list[Reduction]](list)
    for reductions in by_batch:
        for site, reduction in reductions.items():
            by_term[terms.site_of(site) or site].append(reduction)
    return by_term


def _get_pooled(terms: LossTerms, pooled: Mapping[Site, float], site: Site) -> float | None:
    """Return the value that replaces a reduction's result in the second pass; None leaves the result as it is."""
    return pooled.get(site, 0.0 if terms.site_of(site) else None)  # a sum's term already includes its further chunks


def _add_term_by_term[Part: Sized](
    batches: Sequence[Part],
    loss_of: Callable[[Part], torch.Tensor],
    terms: LossTerms,
    by_batch: Sequence[Mapping[Site, Reduction]],
    pooled: Mapping[Site, float],
) -> float:
    """Return a loss that adds up its terms: its value with all terms at 0, plus what each pooled term adds to that."""

    def compute_loss(number: int, active_site: Site | None) -> float:  # only the active term, if any, is switched on
        def get_replacement(site: Site) -> float | None:
            reduction = by_batch[number].get(site)
            if site == active_site or (reduction and reduction.kind == "divisor"):
                return pooled.get(site)
            return 0.0 if reduction else None  # the other terms are switched off

        with Reductions(terms.in_model, get_replacement).watching():
            return float(loss_of(batches[number]))

    bare_losses = [compute_loss(number, None) for number in range(len(batches))]
    contributions = []
    for site in pooled:
        first = next(number for number, reductions in enumerate(by_batch) if site in reductions)
        contributions.append(compute_loss(first, site) - bare_losses[first])  # from the first batch that has the term
    return _compute_weighted_mean(bare_losses, list(map(len, batches))) + math.fsum(contributions)


def _select_terms(terms: LossTerms, watcher: Reductions) -> dict[Site, Reduction]:
    """Return a batch's reductions that are terms: those of the dry runs, and means of only some batches or modes."""
    selected = {}
    for site, reduction in watcher.found.items():
        is_new = site not in terms.sites and site[:3] not in terms.loops and reduction.kind == "mean"
        may_be_counted = reduction.is_loss or reduction.code in watcher.selecting  # a loss of torch, or after a mask
        if terms.site_of(site) or (is_new and may_be_counted):
            selected[site] = replace(reduction, labelled=None, node=None)
    return selected


def _is_proportional(reductions: Sequence[Reduction], sizes: Sequence[int]) -> bool:
    """Return whether every batch has this reduction, with a count in proportion to its samples."""
    shares = [reduction.count / size for reduction, size in zip(reductions, sizes, strict=False)]
    return len(reductions) == len(sizes) and all(agree(share, shares[0]) for share in shares)


def _pool_reductions(reductions: Sequence[Reduction]) -> float:
    """Return the value of a mean or a sum over all batches together, or the total of a divisor."""
    kind = reductions[0].kind
    total = math.fsum(reduction.count for reduction in reductions)
    if kind == "divisor":
        return total
    if kind == "sum":
        return math.fsum(float(reduction.value) for reduction in reductions)
    return math.fsum(float(reduction.value) * (reduction.used / (total or 1)) for reduction in reductions)


def _compute_weighted_mean(values: Sequence[float], weights: Sequence[float]) -> float:
    total = sum(value * weight for value, weight in zip(values, weights, strict=True) if weight)
    return total / (sum(weights) or 1)
