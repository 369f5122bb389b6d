"""A Llama that launches the same kernels as nanotron's (models/llama.py and tensor_parallel/functional.py there).

It differs from `problem=transformer_8b` in one matmul for queries, keys and values, and one for both halves of SwiGLU;
in the copies that bring heads into FlashAttention's layout; and in a loss of eager operators that saves its softmax.
It is for fake tensors: tensor parallelism cuts its joined matrices without regard to their parts.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, override

import torch
from torch import Tensor, nn
from torch.nn.functional import scaled_dot_product_attention, silu

from experiments.benchmarks.published_models import TiedLlama
from harness.problems.built_in.llama import Llama
from harness.problems.layered import FeatureSplit
from harness.problems.tokens.transformer_layers import Block


def _join_linears(*parts: nn.Linear) -> nn.Linear:
    """Return a new linear layer with the outputs of all parts. Their weights are not copied."""
    weight = parts[0].weight
    rows = sum(part.out_features for part in parts)
    return nn.Linear(weight.size(1), rows, bias=False, dtype=weight.dtype, device=weight.device)


def _rotate(x: Tensor, rotation: Tensor) -> Tensor:
    """Apply the rotary embedding to shape (samples, positions, heads, head size)."""
    cosine, sine = rotation[:, : x.size(1), None]  # each (positions, 1, head size / 2)
    left, right = x.chunk(2, -1)
    return torch.cat([left * cosine - right * sine, right * cosine + left * sine], -1).to(x.dtype)


class NanotronBlock(nn.Module):
    """nanotron's block, with the sizes of an ordinary one. It computes the heads and hidden units of its worker."""

    rotation: Tensor

    def __init__(self, block: Block) -> None:
        super().__init__()
        attention = block.attention
        feed_forward = block.feed_forward
        self.head_size = attention.head_size
        self.group = attention.query.out_features // attention.key.out_features  # query heads for each key head
        self.attention_norm = block.attention_norm
        self.feed_forward_norm = block.feed_forward_norm
        self.qkv = _join_linears(attention.query, attention.key, attention.value)
        self.output = attention.output
        self.gate_up = _join_linears(feed_forward.gate, feed_forward.up)
        self.down = feed_forward.down
        self.register_buffer("rotation", attention.rotation, persistent=False)

    def forward(self, x: Tensor) -> Tensor:
        """Map shape (samples, positions, width) to the same."""
        x = x + self.output(self._attend(self.qkv(self.attention_norm(x))))
        gate, up = self.gate_up(self.feed_forward_norm(x)).chunk(2, -1)
        return x + self.down(silu(gate) * up)

    def _attend(self, joined: Tensor) -> Tensor:
        """Return the attention of joined queries, keys and values, with the copies that nanotron makes of them."""
        heads = joined.unflatten(-1, (-1, self.head_size))  # (samples, positions, heads of all three kinds, head size)
        kv_heads = heads.size(2) // (self.group + 2)  # for each key head there are `group` query heads and a value head
        if self.group == 1:  # the three have the same shape, so one copy serves for all
            query, key, value = heads.unflatten(2, (3, kv_heads)).movedim(2, 0).contiguous()
        else:
            parts = heads.split([self.group * kv_heads, kv_heads, kv_heads], 2)
            query, key, value = (part.contiguous() for part in parts)
        # This changes no value and no shape. It is here for the cost of the copies with which nanotron packs the two.
        key, value = torch.stack([key, value]).movedim(0, 2).contiguous().unbind(2)
        rotated = _rotate(query, self.rotation), _rotate(key, self.rotation), value
        query, key, value = (part.transpose(1, 2) for part in rotated)  # (samples, heads, positions, head size)
        mixed = scaled_dot_product_attention(query, key, value, is_causal=True, enable_gqa=True)
        return mixed.transpose(1, 2).flatten(2)


class _CrossEntropy(torch.autograd.Function):
    """The loss of each token, from logits of shape (tokens, this worker's part of the vocabulary).

    `split` reduces over the workers that divide the vocabulary, if any do. Only the costs are right, not the values.
    """

    @staticmethod
    @override
    def forward(ctx: Any, logits: Tensor, targets: Tensor, split: FeatureSplit | None) -> Tensor:
        top = logits.amax(1, keepdim=True)
        shifted = logits - (split.largest(top) if split else top)
        target_logits = shifted.gather(1, targets)
        total = shifted.exp_().sum(1, keepdim=True)
        if split:
            target_logits = split.sum(target_logits)
            total = split.sum(total)
        ctx.save_for_backward(shifted.div_(total))  # `exp_` and `div_` have turned it into the softmax, in place
        return total.log() - target_logits

    @staticmethod
    @override
    def backward(ctx: Any, gradient: Tensor) -> tuple[Tensor, None, None]:
        (softmax,) = ctx.saved_tensors
        softmax[:, :1] -= 1  # the true gradient subtracts 1 in each row's target column; column 0 costs the same
        return softmax.mul_(gradient), None, None


@dataclass(frozen=True)
class NanotronLlama(Llama):
    """Llama with `NanotronBlock` and nanotron's loss."""

    @override
    def build_model(self, device: torch.device, seed: int) -> nn.Sequential:
        layers = super().build_model(device, seed)
        return nn.Sequential(*(NanotronBlock(layer) if isinstance(layer, Block) else layer for layer in layers))

    @override
    def objective(self, outputs: Any, targets: Tensor) -> Tensor:
        return _CrossEntropy.apply(outputs.flatten(0, 1).float(), targets.reshape(-1, 1), None).mean()

    @override
    def objective_of_part(self, outputs: Tensor, targets: Tensor, split: FeatureSplit) -> Tensor:
        return _CrossEntropy.apply(outputs.flatten(0, 1).float(), targets.reshape(-1, 1), split).mean()

    @override
    def tensor_plan(self) -> Mapping[str, str]:
        block = {"qkv": "column", "output": "row", "gate_up": "column", "down": "row"}
        block |= {"attention_norm": "sequence", "feed_forward_norm": "sequence"}
        plan = {f"{layer}.{name}": style for layer in range(1, self.layers + 1) for name, style in block.items()}
        head = self.layers + 1  # the last layer; layer 0 is the embedding
        return plan | {"0": "row", f"{head}.norm": "sequence", f"{head}.output": "column"}


@dataclass(frozen=True)
class TiedNanotronLlama(NanotronLlama, TiedLlama):
    """`NanotronLlama` whose output layer has the weights of its embedding."""
