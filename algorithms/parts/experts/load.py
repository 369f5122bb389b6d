"""The expected numbers of rows that workers exchange under a uniform router, for runs with fake tensors."""

from math import comb
from typing import Any, NamedTuple


class Load(NamedTuple):
    """How a layer's tokens spread over its experts.

    Args:
        experts: the number of experts in the layer.
        groups, chosen_groups: a token's experts are all in `chosen_groups` of `groups` equal ranges, as DeepSeek-V3
            limits them (arXiv:2412.19437, section 2.1.2).
        skew: the number of rows of the busiest worker, as a multiple of the mean. Every worker is given that many rows,
            since all wait for the busiest.
    """

    experts: int
    groups: int = 1
    chosen_groups: int = 1
    skew: float = 1.0

    @classmethod
    def of(cls, module: Any, skew: float) -> Load:
        """Return the load of a module of routed experts that is not split yet."""
        config = getattr(module, "config", None)
        groups, chosen_groups = (getattr(config, key, None) or 1 for key in ("n_group", "topk_group"))
        if chosen_groups < groups and module.num_experts % groups == 0:
            return cls(module.num_experts, groups, chosen_groups, skew)
        return cls(module.num_experts, skew=skew)

    def choices(self, span: int, per_token: int) -> float:
        """Return the expected number of a token's choices that fall among `span` neighbouring experts.

        >>> Load(8).choices(4, 2), Load(8, skew=1.5).choices(4, 2), Load(8, skew=9).choices(4, 2)
        (1.0, 1.5, 2)
        """
        return min(self.skew * per_token * span / self.experts, per_token, span)  # a token chooses no expert twice

    def reached(self, span: int, per_token: int) -> float:
        """Return the probability that a token chooses any of `span` neighbouring experts.

        >>> round(Load(4).reached(2, 2), 3), Load(4, groups=2, chosen_groups=1).reached(2, 2)
        (0.833, 0.5)
        """
        group_size = self.experts // self.groups
        span_groups = (span + group_size - 1) // group_size  # the number of groups that the span covers
        allowed = max(self.chosen_groups * group_size, per_token)  # the number of experts that a token chooses from
        # A token first chooses its groups, and then experts in them. Sum, over all choices of groups, the
        # probability that the chosen experts miss the span. `count` of the chosen groups lie in the span.
        missed = 0.0
        for count in range(min(span_groups, self.chosen_groups) + 1):
            ways = comb(span_groups, count) * comb(self.groups - span_groups, self.chosen_groups - count)
            allowed_outside = allowed - count * span // span_groups  # the allowed experts that are not in the span
            missed += ways * comb(allowed_outside, per_token) / comb(allowed, per_token)
        miss_probability = missed / comb(self.groups, self.chosen_groups)
        return min(self.skew * (1 - miss_probability), 1.0)
