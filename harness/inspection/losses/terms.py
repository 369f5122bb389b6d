"""The weights with which the parts of a batch give the gradient of the whole batch.

A part, which is a micro-batch of a rank, has the fraction w of the samples, and its loss is multiplied by w. That is
right for a mean over samples, and for what does not depend on the batch, such as a penalty on weights. The gradient of
any other reduction gets a factor of its own, from its count d in the part and D in the whole batch:

    mean     d / (D w)          sum     1 / w          divisor     d / D

If the user has declared the count, the whole loss is one mean, and nothing watches how it is computed.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Any

import torch

from harness.inspection.losses.counts import Rule
from harness.inspection.losses.graph import Size
from harness.inspection.losses.reductions import Kind, Reduction
from harness.inspection.losses.sites import Site

DECLARED = Site("problem.counting", 0, "", 0, 0)  # stands for the whole loss, if its count is declared


@dataclass(frozen=True)
class Term:
    """A reduction over the samples of a batch.

    Args:
        is_counted: whether the term's count differs between samples. Otherwise d / D is w.
        rule: computes that count before the forward pass; None if only the loss itself can.
        is_injected: whether the model adds the term's gradient in the backward pass, so that it lacks the factor w.
    """

    kind: Kind
    is_counted: bool = False
    rule: Rule | None = None
    is_injected: bool = False

    def factor(self, share: float, count_share: float) -> float:
        """Return the factor for the term's gradient, given w and d / D."""
        count_share = count_share if self.is_counted else share
        return {"mean": count_share / share, "sum": 1 / share, "divisor": count_share}[self.kind]


@dataclass(frozen=True)
class LossTerms:
    """The properties of a loss that dry runs have shown. The defaults are those of a mean over samples.

    Args:
        terms: the loss's reductions over samples.
        is_weighted: whether the terms' gradients need factors. If not, training does not watch the loss.
        is_sum: whether the whole loss is a sum over samples, although no term was seen.
        in_model: whether some of the terms are computed inside the model.
        sites: all reductions that were seen.
        loops: the call sites, as `site[:3]`, that run more often for a larger batch.
        may_ignore: whether uninspected samples may have ignored labels, although no term counts labels.
        difference: the relative error of the gradient from two halves of a batch, against the whole batch; 0 if equal.
        needed_share: the weight of the first half with which the halves do give the whole batch, although they have a
            `difference`. Such a loss divides by a count that nobody has declared. None if there is no such weight.
        is_untested: whether that comparison was impossible, since the loss has noise or state, or its passes fit no
            device.
        needs_pairs: whether a batch of one sample has no gradient.
        communicates: whether a loss with a `difference` exchanges tensors with other ranks, which its dry runs lack.
        labelled: some samples that have labels, for other dry runs; empty if all inspected samples have labels.
        takes_rows: whether the loss accepts the rows that were read for counting, so that they are not read again.
        unweighted: the sizes of the reductions that get no factor; None if training is not to look for others.
        is_mixed: whether the loss has both a mean and a sum over samples, whose balance depends on the batch size.
    """

    terms: Mapping[Site, Term] = field(default_factory=dict)
    is_weighted: bool = False
    is_sum: bool = False
    in_model: bool = False
    sites: frozenset[Site] = frozenset()
    loops: frozenset[tuple] = frozenset()
    may_ignore: bool = False
    difference: float = 0.0
    needed_share: float | None = None
    is_untested: bool = False
    needs_pairs: bool = False
    labelled: tuple[int, ...] = ()
    takes_rows: bool = False
    communicates: bool = False
    unweighted: frozenset[Size] | None = None
    is_mixed: bool = False

    @cached_property
    def counted(self) -> dict[Site, Term]:
        """The terms whose counts are added up over the parts of a batch."""
        return {site: term for site, term in self.terms.items() if term.is_counted}

    @property
    def is_declared(self) -> bool:
        """Whether `problem.counting` is a function that returns what the whole loss divides by."""
        return DECLARED in self.terms

    @property
    def has_rules(self) -> bool:
        """Whether all counts are known before the forward pass."""
        return self.is_declared or all(term.rule for term in self.counted.values())

    @property
    def grows_with_samples(self) -> bool:
        """Whether the loss is made of sums over samples, which nothing divides by their number."""
        return self.is_sum or (self.is_weighted and {term.kind for term in self.terms.values()} == {"sum"})

    def site_of(self, site: Site) -> Site | None:
        """Return the site of the term to which the reduction at `site` belongs; None if it belongs to no term."""
        if site in self.terms:
            return site
        if site in self.sites:  # the dry runs have seen it, and it is no term
            return None
        # A loss may sum a batch in chunks, and a larger batch has more chunks than the dry runs saw. Such a further
        # call belongs to the last known sum with the same file, line and function, which are `site[:3]`.
        for term_site, term in reversed(list(self.terms.items())):
            if term.kind == "sum" and term_site[:3] == site[:3]:
                return term_site
        return None

    def list_weighted_nodes(self, reductions: Mapping[Site, Reduction]) -> set[Any]:
        """Return the autograd nodes of the sums and the counted means among the reductions of a part."""
        if not self.is_weighted:
            return set()
        nodes = set()
        for site, reduction in reductions.items():
            term_site = self.site_of(site)
            term = self.terms[term_site] if term_site else None
            if term and (term.kind == "sum" or (term.kind == "mean" and term.is_counted)):
                nodes.add(reduction.node)
        return nodes

    def weigh_(
        self, found: Mapping[Site, Reduction], share: float, totals: Mapping[Site, Any], multiplier: float
    ) -> None:
        """Register hooks that multiply the gradient of each term of a part by its factor.

        Args:
            found: the reductions of the part.
            share: w, the part's fraction of the batch's samples.
            totals: D of the counted terms, as numbers or as scalars on a GPU.
            multiplier: the number by which the caller multiplies the part's loss. It is w times the number of ranks, if
                these average their gradients.
        """
        for site, reduction in found.items():
            if (term_site := self.site_of(site)) and reduction.node is not None:
                term = self.terms[term_site]
                count_share = _compute_count_share(reduction.used, totals.get(term_site, 0.0))
                factor = term.factor(share, count_share) * (multiplier if term.is_injected else 1)
                if isinstance(factor, torch.Tensor) or factor != 1:
                    reduction.node.register_prehook(partial(_scale_gradients, factor))


def _compute_count_share(used: Any, total: Any) -> Any:
    """Return d / D, or 1 if D is 0. Both may be scalars on a GPU, for which an `if` would make the host wait."""
    return used / (total + (total == 0) * used)  # the divisor is `used if total == 0 else total`, without a branch


def _scale_gradients(factor: Any, gradients: tuple[torch.Tensor | None, ...]) -> tuple[torch.Tensor | None, ...]:
    """Multiply the gradients that enter an autograd node by a number or a scalar tensor, and keep their dtypes."""
    return tuple(gradient if gradient is None else (gradient * factor).to(gradient.dtype) for gradient in gradients)
