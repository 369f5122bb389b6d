"""The values of fused attention and of its gradients.

Without dropout or a cap the CPU's flash attention computes them. Otherwise the formula does, one sample at a time. Its
backward pass is that of FlashAttention (Dao et al., NeurIPS 2022, algorithm 4): it draws the same dropout mask again.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from math import inf

import torch
from torch import Tensor

_aten = torch.ops.aten


@dataclass(frozen=True)
class AttentionInputs:
    """One call of attention. Tensors are (batch, heads, length, features), and key and value may have fewer heads.

    Args:
        bias: what is added to the scores.
        seed: the seed of the dropout mask.
        softcap: scores are `softcap * tanh(scores / softcap)` before the bias is added, unless it is 0.
    """

    query: Tensor
    key: Tensor
    value: Tensor
    bias: Tensor | None
    dropout: float
    is_causal: bool
    scale: float | None
    seed: int = 0
    softcap: float = 0.0

    def forward(self) -> tuple[Tensor, Tensor]:
        """Return the output, and the log-sum-exp of each query's scores."""
        query = self.query
        key, value = self._repeat_heads()
        if self._can_use_cpu_kernel():
            return _aten._scaled_dot_product_flash_attention_for_cpu(
                query, key, value, 0.0, self.is_causal, attn_mask=self._expand_bias(), scale=self.scale
            )
        output = query.new_empty(len(query), query.size(2), query.size(1), value.size(3)).transpose(1, 2)
        sums = query.new_empty(query.shape[:3], dtype=torch.float32)  # the log-sum-exp: (batch, heads, queries)
        for sample, (scores, dropout_factors) in enumerate(self._iterate_scores(key)):
            sums[sample] = scores.logsumexp(-1).nan_to_num(neginf=0.0)  # a query that sees nothing gets zeros
            output[sample] = ((scores - sums[sample, ..., None]).exp() * dropout_factors) @ value[sample].float()
        return output, sums

    def backward(self, grad: Tensor, output: Tensor, sums: Tensor, for_bias: bool = False) -> tuple[Tensor, ...]:
        """Return the gradients of query, key, value and, with `for_bias`, the bias. `sums` is from `forward`."""
        query = self.query
        key, value = self._repeat_heads()
        sums = sums.flatten(2)[..., : query.size(2)]  # some kernels pad it, or add a last dimension of size 1
        if self._can_use_cpu_kernel() and not for_bias:
            options = {"attn_mask": self._expand_bias(), "scale": self.scale}
            grad_query, grad_keys, grad_values = _aten._scaled_dot_product_flash_attention_for_cpu_backward(
                grad, query, key, value, output, sums, 0.0, self.is_causal, **options
            )
        else:
            grad_query, grad_keys, grad_values = (torch.empty_like(tensor) for tensor in (query, key, value))
            if for_bias:
                grad_bias = query.new_empty(*query.shape[:3], key.size(2))
            for sample, (scores, dropout_factors) in enumerate(self._iterate_scores(key)):
                weights = (scores - sums[sample, ..., None]).exp()  # the softmax
                grad_output = grad[sample].float()
                row_dots = (grad_output * output[sample]).sum(-1, keepdim=True)  # the paper's D
                grad_scores = weights * ((grad_output @ value[sample].float().mT) * dropout_factors - row_dots)
                if self.softcap:  # the derivative of tanh
                    grad_scores *= 1 - (self._compute_scores(query[sample], key[sample]) / self.softcap) ** 2
                grad_query[sample] = self._scale() * grad_scores @ key[sample].float()
                grad_keys[sample] = self._scale() * grad_scores.mT @ query[sample].float()
                grad_values[sample] = (weights * dropout_factors).mT @ grad_output
                if for_bias:
                    grad_bias[sample] = grad_scores
        heads = (self.key.size(1), -1)  # (key heads, copies of each): add up the copies that `_repeat_heads` has made
        grad_key, grad_value = (copies.unflatten(1, heads).sum(2) for copies in (grad_keys, grad_values))
        grad_key = torch.empty_like(self.key).copy_(grad_key)  # gives the gradient the strides of its input
        grad_value = torch.empty_like(self.value).copy_(grad_value)
        return (grad_query, grad_key, grad_value, grad_bias) if for_bias else (grad_query, grad_key, grad_value)

    def within(self, before: int, after: int) -> AttentionInputs:
        """Return the call with FlashAttention's window, in which a query sees only some keys before and after it.

        A limit of -1 means all keys. The last query is at the position of the last key.
        """
        num_queries = self.query.size(2)
        num_keys = self.key.size(2)
        is_plain_causal = after == 0 and num_queries == num_keys
        if before < 0 and (after < 0 or is_plain_causal):  # no window, or one that needs no mask in `bias`
            return replace(self, is_causal=after == 0)
        visible = self.query.new_ones(num_queries, num_keys, dtype=torch.bool)
        visible = visible if after < 0 else visible.tril(num_keys - num_queries + after)
        visible = visible if before < 0 else visible.triu(num_keys - num_queries - before)
        return replace(self, is_causal=False, bias=self.query.new_zeros(visible.shape).masked_fill(~visible, -inf))

    def _can_use_cpu_kernel(self) -> bool:
        return not self.dropout and not self.softcap and self.query.size(3) == self.value.size(3)

    def _scale(self) -> float:
        return self.query.size(3) ** -0.5 if self.scale is None else self.scale

    def _expand_bias(self) -> Tensor | None:
        return None if self.bias is None else self.bias.expand(*self.query.shape[:3], self.key.size(2))

    def _repeat_heads(self) -> tuple[Tensor, Tensor]:
        group = self.query.size(1) // self.key.size(1)
        if group == 1:
            return self.key, self.value
        return self.key.repeat_interleave(group, 1), self.value.repeat_interleave(group, 1)

    def _compute_scores(self, query: Tensor, key: Tensor) -> Tensor:
        scores = self._scale() * query.float() @ key.float().mT
        return self.softcap * (scores / self.softcap).tanh() if self.softcap else scores

    def _iterate_scores(self, key: Tensor) -> Iterator[tuple[Tensor, Tensor | float]]:
        """Yield the scores of each sample, and the factors by which dropout multiplies its weights."""
        bias = self._expand_bias()
        generator = torch.Generator(key.device).manual_seed(self.seed)
        for sample, query in enumerate(self.query):
            scores = self._compute_scores(query, key[sample])
            if bias is not None:
                scores += bias[sample]
            if self.is_causal:
                scores.masked_fill_(scores.new_ones(scores.shape[1:], dtype=torch.bool).triu(1), -inf)
            if 0 < self.dropout < 1:
                keep_mask = torch.empty_like(scores).bernoulli_(1 - self.dropout, generator=generator)
                yield scores, keep_mask / (1 - self.dropout)
            else:
                yield scores, 1 - self.dropout  # a dropout of 0 keeps all weights, and one of 1 drops them all
