"""Ring attention (Liu et al., arXiv:2310.01889, algorithm 1), with the balanced chunks of `chunks.py`.

    for each rank's keys and values, beginning with this rank's own:
        begin to pass them on to the next rank
        attend to them, and combine the result with the earlier ones by the log-sum-exp of the scores
        wait for the previous rank's keys and values

The backward pass sends keys and values around again. Their gradients follow one step behind, and end at the rank that
owns them. Causal attention skips the chunks of keys that come later, which leaves every rank the same work in every
step. With a mask, each chunk of queries attends to each chunk of keys.

A prediction prices the fused kernels of each step, and overlaps them with that step's transfer. Torchtitan's all-gather
of keys and values is not modelled.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain
from typing import Any, override

import torch
import torch.distributed as dist
from torch import Tensor
from torch.nn.functional import pad

from algorithms.parts.context.attention import AttentionCall
from algorithms.parts.context.chunks import Chunks
from algorithms.parts.context.kernels import kernel_for
from harness.core.declarations.permutations import Arrival, permute


@dataclass(frozen=True)
class RingAttention:
    """Attention among the ranks of a group, each of which passes keys and values on to the next."""

    group: dist.ProcessGroup
    chunks: Chunks

    def __call__(self, call: AttentionCall) -> Tensor:
        """Compute the attention of this rank's queries to the keys of all ranks."""
        call = call.prepared()
        sizes = [tensor.shape[-1] for tensor in call[:3]]
        query, key, value = (  # the kernels need one head size for query, key and value
            pad(tensor, (0, max(sizes) - size)) if size < max(sizes) else tensor
            for tensor, size in zip(call[:3], sizes, strict=True)
        )
        scale = sizes[0] ** -0.5 if call.scale is None else call.scale
        with torch.autocast(query.device.type, enabled=False):
            arguments = query, torch.stack([key, value]), call.attn_mask, call.dropout_p, call.is_causal, scale
            output = _RingAttention.apply(self, *arguments).transpose(1, 2)
        return output[..., : sizes[2]] if sizes[2] < max(sizes) else output

    def pass_on(self, tensor: Tensor) -> Arrival:
        """Start sending a tensor to the next rank, and receiving one from the previous rank."""
        return permute(tensor, (*range(1, self.chunks.size), 0), self.group)

    def calls(self, step: int, call: AttentionCall) -> Iterator[tuple[int, int, AttentionCall]]:
        """Yield the attention calls of one ring step, each with the indices of its query chunk and key chunk."""
        source = (self.chunks.rank - step) % self.chunks.size  # the rank that owns this step's keys and values
        queries, keys, values = (tensor.chunk(2, 2) for tensor in call[:3])  # a rank has an early and a late chunk
        for i, row in enumerate(self.chunks.numbers()):  # `row` and `column` number the chunks of the whole sequence
            for j, column in enumerate(self.chunks.numbers(source)):
                if column <= row or not call.is_causal:
                    mask = None if call.attn_mask is None else self._cut_mask(call.attn_mask, row, column, queries[i])
                    is_causal = call.is_causal and column == row
                    options = mask, call.dropout_p, is_causal, call.scale
                    yield i, j, AttentionCall(queries[i], keys[j], values[j], *options)

    def _cut_mask(self, whole: Tensor, row: int, column: int, query: Tensor) -> Tensor:
        """Return the additive attention mask for one query chunk and one key chunk."""
        length = query.shape[2]
        whole_length = length * self.chunks.count
        square = whole.expand(-1, -1, whole_length, whole_length)
        part = square.narrow(2, row * length, length).narrow(3, column * length, length)
        if part.dtype == torch.bool:
            return torch.where(part, 0.0, query.new_full((), -torch.inf)).contiguous()
        return part.to(query.dtype).contiguous()


class _RingAttention(torch.autograd.Function):
    """Ring attention on keys and values stacked in one tensor. Returns (batch, positions, heads, head size)."""

    @staticmethod
    @override
    def forward(
        ctx: Any, ring: RingAttention, query: Tensor, key_value: Tensor, mask: Tensor | None, *options: Any
    ) -> Tensor:
        kernel = kernel_for(AttentionCall(query, key_value[0], key_value[1], mask, *options))
        present = key_value  # the keys and values that have come around to this rank in the current step
        results: dict[int, tuple[Tensor, Tensor]] = {}  # the output and log-sum-exp of each query chunk
        states: list[list[Tensor]] = []  # for each call of the kernel, the further tensors that its backward pass needs
        for step in range(ring.chunks.size):
            arrival = ring.pass_on(present) if step < ring.chunks.size - 1 else None
            for i, _, call in ring.calls(step, AttentionCall(query, present[0], present[1], mask, *options)):
                output, sums, *state = kernel.forward(call)
                results[i] = _merge_results(results.get(i), output, sums, call.attn_mask)
                states.append(state)
            present = arrival.wait() if arrival else present
        output = torch.cat([results[i][0].to(query.dtype).transpose(1, 2) for i in (0, 1)], 1)
        sums = torch.stack([results[i][1] for i in (0, 1)])
        ctx.ring = ring
        ctx.kernel = kernel
        ctx.options = options
        ctx.state_size = len(states[0])
        ctx.save_for_backward(query, key_value, mask, output, sums, *chain.from_iterable(states))
        return output

    @staticmethod
    @override
    def backward(ctx: Any, gradient: Tensor) -> tuple[Tensor | None, ...]:
        ring = ctx.ring
        query, present, mask, output, sums, *saved = ctx.saved_tensors
        gradients, outputs = (tensor.transpose(1, 2).chunk(2, 2) for tensor in (gradient.contiguous(), output))
        query_gradient = torch.zeros_like(query, dtype=sums.dtype)
        states = iter(saved)
        trailing = None  # the gradients of keys and values in flight, one step behind them
        for step in range(ring.chunks.size):
            arrival = ring.pass_on(present) if step < ring.chunks.size - 1 else None
            terms = []  # for each call, the index of the key chunk, and the gradients of its keys and values
            for i, j, call in ring.calls(step, AttentionCall(query, present[0], present[1], mask, *ctx.options)):
                state = [next(states) for _ in range(ctx.state_size)]
                chunk_gradient, *kv_gradients = ctx.kernel.backward(call, gradients[i], outputs[i], sums[i], *state)
                query_gradient.chunk(2, 2)[i].add_(chunk_gradient)
                terms.append((j, kv_gradients))
            # Add this rank's terms to the gradients of the present keys and values, and pass those on.
            summed = torch.zeros_like(present) if trailing is None else trailing.wait()
            for j, kv_gradients in terms:
                for total, term in zip(summed.chunk(2, 3)[j], kv_gradients, strict=True):
                    total.add_(term)
            trailing = ring.pass_on(summed)
            present = arrival.wait() if arrival else present
        assert trailing is not None
        return None, query_gradient.to(query.dtype), trailing.wait(), None, *(None for _ in ctx.options)


def _merge_results(
    earlier: tuple[Tensor, Tensor] | None, output: Tensor, sums: Tensor, mask: Tensor | None
) -> tuple[Tensor, Tensor]:
    """Merge two partial attention results into one output and log-sum-exp, in at least float32."""
    if mask is not None:  # kernels differ in their log-sum-exp for a query that sees no key
        sums = sums.masked_fill(mask.amax(-1) == -torch.inf, torch.finfo(sums.dtype).min)
    output = output.to(sums.dtype)
    if earlier is None:
        return output, sums
    return earlier[0].lerp(output, (sums - earlier[1]).sigmoid()[..., None]), torch.logaddexp(earlier[1], sums)
