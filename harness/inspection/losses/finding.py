"""Finds the terms of a loss before the run, and checks that two weighted half batches give the full gradient.

Four samples, with few and with many labels, go through the model at once and in two halves. If the loss has noise or
state that cannot be turned off, its terms are weighted without that check. If the check fails, the loss either needs
a declared count (`shares`), or it cannot be split, and its parts are averaged as under torch's DDP.

With micro-batches, labels must be counted before the forward pass. So the dry run looks for a rule that gives the
denominator from a batch's tensors, and each step checks that rule. Without a rule, an extra forward pass counts. While
a loss is counted its code is not compiled. For `loss: model` that is the whole model.

A run stops at an ignored label, a counted mean or one of torch's summing losses that the dry run has not seen, such as
one behind an `if`. An unseen `.sum()`, or a mask that no inspected sample shows, gets a warning (`graph`).
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import islice

import torch
from torch import nn

from harness.errors import guard_optional_check
from harness.inspection.losses.counts import Rule, agree, candidates, fitting
from harness.inspection.losses.dry_runs import DryRuns, ForwardPass, Inspected, measure_worst_error
from harness.inspection.losses.graph import (
    Reduced,
    Size,
    collect_sizes,
    find_reductions,
    list_factors,
    list_growing_sums,
)
from harness.inspection.losses.reductions import Reduction
from harness.inspection.losses.samples import InspectedSamples
from harness.inspection.losses.shares import find_share, is_mean_of_halves
from harness.inspection.losses.sites import Site
from harness.inspection.losses.terms import DECLARED, LossTerms, Term
from harness.state.batch_objects import has_own_nesting

_BATCHES = 8  # the most batches that are tried to get a gradient
_FURTHER_BATCHES = 4  # a loss that seems to be a mean over samples is tried on this many other batches
_ROUNDS = 5  # the most rounds to tell rules apart
_WHOLE = 2  # a list of batches, or of their passes, has the two halves first and the whole batch at this index


def find_terms(problem: Inspected, model: nn.Module, has_values: bool = True) -> LossTerms:
    """Return the terms of a problem's loss, given a new model. Without `has_values`, gradients are not compared."""
    passes = DryRuns(problem, model)
    inspected = InspectedSamples(problem, passes.device)
    dry_run = _HypothesisTester(problem, passes, inspected, inspected.choose_batches(), has_values)
    terms = dry_run.result()
    seems_plain = not (terms.is_weighted or terms.difference or terms.is_untested)
    if seems_plain and not (problem.is_large or dry_run.is_loss_of_torch):  # the halves may weigh the same by chance
        uneven = _find_uneven_batch(passes, inspected)
        if uneven is not None:
            dry_run = _HypothesisTester(problem, passes, inspected, [uneven], has_values)
            terms = dry_run.result()
    terms = replace(terms, is_mixed=dry_run.mixes_means_and_sums(terms))
    return replace(terms, takes_rows=passes.takes_rows, unweighted=dry_run.find_unweighted(terms))


def _find_uneven_batch(passes: DryRuns, inspected: InspectedSamples) -> list[int] | None:
    """Return the samples of a further batch whose loss is not the mean of its halves' losses; None if none is found."""
    with guard_optional_check():
        for samples in islice(inspected.choose_batches(), 1, 1 + _FURTHER_BATCHES):
            if not is_mean_of_halves(passes, samples):
                return samples
    return None


class _HypothesisTester:
    """Tests hypotheses about the terms of a loss, on one batch and on its halves.

    A term is a sum, a mean or a divisor over samples (see `terms.py`), and a hypothesis is a `LossTerms`. It fits if
    the halves, weighted as it says, give the gradient of the whole batch. That batch is the first of `batches`
    that has a usable gradient.
    """

    def __init__(
        self,
        problem: Inspected,
        passes: DryRuns,
        inspected: InspectedSamples,
        batches: Iterable[list[int]],
        has_values: bool,
    ) -> None:
        self._has_values = has_values
        self._problem = problem
        self._passes = passes
        self._inspected = inspected
        self._labelled: tuple[int, ...] = ()  # some samples with labels; `_build_term` sets it if others have none
        for samples in islice(batches, _BATCHES):
            self._samples = samples
            self._batches = passes.batches(samples)
            whole = passes.forward(self._batches[_WHOLE])
            self._expected = passes.gradient(whole.loss)  # the gradient that a hypothesis must reproduce
            if not has_values or _is_informative(self._expected):
                break
            passes.change_noise()
        halves, self._by_samples = passes.in_halves(self._batches[:_WHOLE], LossTerms())  # a gradient without factors
        self._seen = [*halves, whole]  # the forward passes of `_batches`

    @property
    def is_loss_of_torch(self) -> bool:
        """Whether the loss is one call of one of torch's losses, which states what it divides by."""
        whole = self._seen[_WHOLE]
        reductions = list(whole.watcher.found.values())
        return len(reductions) == 1 and reductions[0].is_loss and reductions[0].node is whole.loss.grad_fn

    def result(self) -> LossTerms:
        """Return the first hypothesis about the terms that reproduces the batch's gradient, or else why none does."""
        terms = self._collect_terms(self._seen)
        if self._problem._declares_count:
            terms = replace(terms, terms={DECLARED: Term("mean", is_counted=True)}, is_weighted=True, may_ignore=False)
        if not self._has_values:
            return replace(next(self._propose_terms(terms)), is_untested=True)
        for hypothesis in self._propose_terms(terms):
            gradient = self._compute_split_gradient(hypothesis)
            if not self._passes.difference(gradient, self._expected):
                return self._add_hidden_terms(hypothesis, gradient)

        # None fits. If the batch's own gradient does not repeat, the loss has noise or state, and its values decide.
        repeated = self._passes.gradient(self._passes.forward(self._batches[_WHOLE]).loss)
        if self._passes.difference(repeated, self._expected):
            first, second, whole = (abs(float(forward_pass.loss.detach())) for forward_pass in self._seen)
            adds_up = whole > 0.75 * (first + second)  # the factor is 1 for a sum, and 0.5 for a mean
            is_sum = adds_up and not (terms.counted or _has_free_sums(terms))
            return replace(terms, is_weighted=bool(terms.counted) or adds_up, is_sum=is_sum, is_untested=True)

        # Only a declared count weights the parts. The means of torch's own losses are still pooled in evaluations.
        if not terms.is_declared:
            loss_sites = set[Site]()
            for forward_pass in self._seen:
                loss_sites |= {site for site, reduction in forward_pass.found.items() if reduction.is_loss}
            means = {site: term for site, term in terms.terms.items() if term.kind == "mean" and site in loss_sites}
            terms = replace(terms, terms=means, may_ignore=False)
        return replace(
            terms,
            difference=self._passes.difference(self._compute_split_gradient(terms), self._expected),
            needed_share=find_share(self._passes, self._batches),
            needs_pairs=self._needs_pairs(),
            communicates=self._passes.communicates(self._batches[_WHOLE]),
        )

    def find_unweighted(self, terms: LossTerms) -> frozenset[Size] | None:
        """Return the sizes of the reductions that get no factor; None if factors on terms do not correct this loss."""
        has_unweighted_sums = _has_free_sums(terms) and not terms.is_weighted
        if terms.difference or terms.is_sum or terms.is_declared or has_unweighted_sums:
            return None
        return collect_sizes(
            (find_reductions(forward_pass.loss, terms.list_weighted_nodes(forward_pass.found)), forward_pass.samples)
            for forward_pass in self._seen
        )

    def mixes_means_and_sums(self, terms: LossTerms) -> bool:
        """Return whether the loss has a mean, and a sum that nothing divides by a count. Its weight may still be 0."""
        kinds = {term.kind for term in terms.terms.values()}
        has_sum_and_other = "sum" in kinds and len(kinds) > 1
        if not has_sum_and_other or not (terms.is_weighted or terms.is_untested):
            return False
        whole = self._passes.forward(self._batches[_WHOLE], in_model=True) if terms.in_model else self._seen[_WHOLE]
        kind_of_node = {reduced.node: reduced.kind for site, reduced in whole.found.items() if site in terms.terms}
        # Walk down from the loss to the first term on each path. A sum below a divisor is not reached.
        outermost = set()
        visited = set()
        nodes = [whole.loss.grad_fn]
        while nodes:
            node = nodes.pop()
            if node in kind_of_node:
                outermost.add(kind_of_node[node])
            elif node is not None and node not in visited:
                visited.add(node)
                nodes += [earlier for earlier, _ in node.next_functions]
        return "sum" in outermost and len(outermost) > 1

    def _propose_terms(self, terms: LossTerms) -> Iterator[LossTerms]:
        """Yield candidates for the loss's terms, likeliest first. A term may be too small to detect at first."""
        if terms.is_declared:
            yield terms
            return
        is_plain = not (terms.counted or any(map(_has_branch, self._seen)) or _has_free_sums(terms))
        if self._has_values and self._has_sum_in_model():
            yield self._find_terms_in_model()
        if is_plain:
            yield terms  # no term gets a factor
        yield replace(terms, is_weighted=True)  # each term gets its factor
        if not terms.counted:
            if not is_plain:
                yield terms
            yield replace(terms, terms={}, is_weighted=True, is_sum=True)  # the whole loss is a sum
        yield self._find_terms_in_model()

    def _has_sum_in_model(self) -> bool:
        """Return whether the model sums over its samples. No gradient shows that while an annealed weight is 0."""
        if not list_growing_sums(*map(_find_unwatched, self._seen[1:])):  # compare the second half with the whole
            return False
        passes = map(self._passes.forward, self._batches[1:])  # the earlier passes have freed their factors
        sums = list_growing_sums(*map(_find_unwatched, passes))
        return any(list_factors(half) == list_factors(whole) for half, whole in sums)

    def _find_terms_in_model(self) -> LossTerms:
        """Return the hypothesis that also has the terms inside the model's forward pass, such as auxiliary losses."""
        injected = self._passes.injected(self._batches[_WHOLE])
        inside = self._collect_terms([self._passes.forward(batch, in_model=True) for batch in self._batches])
        marked = {site: replace(term, is_injected=site in injected) for site, term in inside.terms.items()}
        return replace(inside, terms=marked, is_weighted=True, in_model=True)

    def _add_hidden_terms(self, terms: LossTerms, gradient: Sequence[torch.Tensor]) -> LossTerms:
        """Return a hypothesis that fits with this gradient, or the one with the model's terms if it fits much better.

        The tolerance of a coarse format is far above its usual rounding, so it can hide a small auxiliary loss.
        """
        if terms.in_model or terms.is_declared or not self._passes.is_coarse:
            return terms
        of_half, of_whole = ([reduced.shape for reduced in _find_unwatched(seen)] for seen in self._seen[1:])
        if of_half == of_whole:  # the model reduces nothing over its samples
            return terms
        inside = self._find_terms_in_model()
        error_inside = measure_worst_error(self._compute_split_gradient(inside), self._expected)
        return inside if 2 * error_inside < measure_worst_error(gradient, self._expected) else terms

    def _compute_split_gradient(self, terms: LossTerms) -> list[torch.Tensor]:
        """Return the gradient that the two halves give with these terms."""
        return self._passes.in_halves(self._batches[:_WHOLE], terms)[1] if terms.is_weighted else self._by_samples

    def _needs_pairs(self) -> bool:
        """Return whether a batch of one sample fails, or has no usable gradient."""
        if not self._problem._can_read_one():
            return True
        try:
            gradient = self._passes.gradient(self._passes.forward(self._passes.batch(self._samples[1:2])).loss)
        except Exception:  # the user's code may raise anything, as an `assert` or TorchScript does
            return True
        return not _is_informative(gradient)

    def _collect_terms(self, passes: list[ForwardPass]) -> LossTerms:
        """Return the loss's terms: the reductions over samples that the passes of a batch and of its halves show."""
        terms = dict[Site, Term]()
        may_ignore = False
        first, second, whole = passes
        in_halves = first.found | second.found
        repeats = [site for site in whole.found if site.number + site.turn > 0]  # later calls from the same line
        loops = frozenset(site[:3] for site in repeats if site not in in_halves)  # [:3] is file, line and function
        for site, reduction in whole.found.items():
            counts = [_get_count(forward_pass, site) for forward_pass in passes]
            if site[:3] in loops:  # a loop over the samples, or over chunks of them
                if reduction.kind == "sum":
                    terms[site] = Term("sum")
            elif counts[_WHOLE] == 0 or not all(agree(count, counts[_WHOLE]) for count in counts):
                terms[site] = term = self._build_term(site, reduction, passes)
                if reduction.labelled is not None and reduction.kind == "mean" and not term.is_counted:
                    # Ignored labels are ruled out only if all samples were inspected, and the labels are their rows.
                    labels = reduction.labelled.labels
                    comparable = (row for row in whole.rows or () if _is_comparable(row, labels))
                    is_a_row = any(torch.equal(labels.flatten(), row.flatten()) for row in comparable)
                    may_ignore |= not (self._inspected.are_all and is_a_row)
        sites = frozenset(site for forward_pass in passes for site in forward_pass.watcher.found)
        return LossTerms(terms, sites=sites, loops=loops, may_ignore=may_ignore, labelled=self._labelled)

    def _build_term(self, site: Site, reduction: Reduction, passes: list[ForwardPass]) -> Term:
        """Return a reduction's term: whether its count differs between samples, and the rule that gives the count."""
        if reduction.kind == "sum":
            return Term("sum")

        # Look for signs that the count differs between samples.
        whole = passes[_WHOLE]
        labelled = reduction.labelled
        selects = any(reduction.code in forward_pass.watcher.selecting for forward_pass in passes)
        if reduction.kind == "divisor":
            selects |= any(reduction.code in forward_pass.watcher.branching for forward_pass in passes)
        per_sample = [_get_count(forward_pass, site) / forward_pass.samples for forward_pass in passes]
        is_even = all(agree(count, per_sample[_WHOLE]) for count in per_sample)
        is_counted = selects or reduction.reads_values or not is_even or per_sample[_WHOLE] == 0
        # The four samples may have one size by chance, as truncated texts do.
        batch = whole.samples, whole.rows or ()
        if self._inspected.are_ragged(batch):
            if self._inspected.has_single_items_by_chance(batch):  # a rule would take the items for samples
                return Term(reduction.kind, True)
            is_counted |= not _counts_stacked_row(whole, reduction.count)
        if labelled:
            is_counted |= self._problem.counting != "auto" or reduction.count != labelled.labels.numel()
        if whole.rows is None or not (is_counted or labelled):
            return Term(reduction.kind, is_counted)

        # Find a rule that gives the count from the rows, and apply it to all inspected samples.
        guess = selects or not labelled
        rules = list(candidates(whole.rows, whole.samples, labelled, guess))
        suspect: int | None = None  # a sample that has ignored labels, although the batch has none
        if labelled and not is_counted:
            suspect = self._inspected.most_with(labelled.ignored)
            is_counted = suspect is not None
        if not (rules := self._narrow_rules(site, rules, passes, suspect)):
            return Term(reduction.kind, is_counted)
        counts = self._inspected.of_each(rules[0].of_samples)
        if not counts.all():
            self._labelled = tuple(self._inspected.indices[index] for index in counts.nonzero()[:4, 0].tolist())
        varies = not agree(float(counts.min()), float(counts.max()))
        # A guessed rule is trusted only if counts vary, since any constant fits a mask that ignores no label.
        is_trusted = self._problem.counting != "forward" and (varies or not guess)
        return Term(reduction.kind, is_counted or varies, rules[0] if is_trusted else None)

    def _narrow_rules(
        self, site: Site, rules: Sequence[Rule], passes: list[ForwardPass], sample: int | None
    ) -> list[Rule]:
        """Narrow down the rules that fit, by further passes: on `sample` if given, then where the rules disagree."""
        all_passes = list(passes)
        for _ in range(_ROUNDS):
            if sample is not None:
                partner = self._samples[2 if sample == self._samples[1] else 1]  # another sample of the chosen batch
                batch = self._passes.batch([sample, partner])
                all_passes.append(self._passes.forward(batch, passes[0].watcher.in_model))
                self._passes.gradient(all_passes[-1].loss)  # the backward pass frees the activations
            observed = [(forward_pass.rows or (), _get_count(forward_pass, site)) for forward_pass in all_passes]
            if not self._inspected.are_nested_alike or any(has_own_nesting(rows) for rows, _ in observed):
                return []  # a rule finds the labels by their position among the rows
            if not (rules := fitting(rules, observed)):
                break
            counts = torch.stack([self._inspected.of_each(rule.of_samples) for rule in rules])  # (rules, samples)
            is_unscaled = not any(count for _, count in observed)  # then any sample with labels shows the scale
            spread = counts.amax(0) - (0 if is_unscaled else counts.amin(0))
            disagree = spread > 2e-3 + 1e-5 * counts.amax(0)  # the tolerances of `agree`
            if not disagree.any():
                break
            sample = self._inspected.indices[int(disagree.nonzero()[0])]
        return list(rules)


def _get_count(forward_pass: ForwardPass, site: Site) -> float:
    return forward_pass.found[site].count if site in forward_pass.found else 0.0


def _counts_stacked_row(forward_pass: ForwardPass, count: float) -> bool:
    """Return whether a count is that of the samples or of the elements in a tensor that stacks the samples."""
    stacked = [row for row in forward_pass.rows or () if row.shape[:1] == (forward_pass.samples,)]
    return any(count in (forward_pass.samples, row.shape.numel()) for row in stacked)


def _has_branch(forward_pass: ForwardPass) -> bool:
    """Return whether a function that computes a reduction also reads a tensor's value in Python."""
    return any(reduction.code in forward_pass.watcher.branching for reduction in forward_pass.found.values())


def _find_unwatched(forward_pass: ForwardPass) -> list[Reduced]:
    """Return the sums and means in the autograd graph that the watcher has not seen, as those inside the model."""
    watched = {reduction.node for reduction in forward_pass.found.values() if reduction.kind != "divisor"}
    return find_reductions(forward_pass.loss, watched)


def _is_informative(gradient: Sequence[torch.Tensor]) -> bool:
    return any(part.any() for part in gradient) and all(part.isfinite().all() for part in gradient)


def _has_free_sums(terms: LossTerms) -> bool:
    """Return whether some sum over samples has no divisor."""
    kinds = Counter(term.kind for term in terms.terms.values())
    return kinds["sum"] > kinds["divisor"]


def _is_comparable(first: torch.Tensor, second: torch.Tensor) -> bool:
    return (first.dtype, first.layout) == (second.dtype, second.layout)
