"""The models of published training steps that differ from `problem=transformer_8b`, as fake tensors."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import override

import torch
from torch import nn
from torch.nn.functional import dropout, gelu, scaled_dot_product_attention

from harness.problems.built_in.llama import Llama
from harness.rules import BelowOne


class FormulaNorm(nn.Module):
    """RMSNorm as Llama's own code writes it: several operators in float32."""

    def __init__(self, weight: nn.Parameter) -> None:
        super().__init__()
        self.weight = weight

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Normalise the last dimension."""
        wide = x.float()
        return (wide * torch.rsqrt(wide.pow(2).mean(-1, keepdim=True) + 1e-5)).type_as(x) * self.weight


@dataclass(frozen=True)
class LlamaWithoutNormKernel(Llama):
    """Llama whose norms are `FormulaNorm`."""

    @override
    def build_model(self, device: torch.device, seed: int) -> nn.Sequential:
        model = super().build_model(device, seed)
        for name, module in list(model.named_modules()):
            if isinstance(module, nn.RMSNorm):
                model.set_submodule(name, FormulaNorm(module.weight))
        return model


@dataclass(frozen=True)
class TiedLlama(Llama):
    """Llama whose output layer has the weights of its embedding."""

    @override
    def build_model(self, device: torch.device, seed: int) -> nn.Sequential:
        model = super().build_model(device, seed)
        model[-1].get_submodule("output").weight = model[0].weight
        return model


class GptBlock(nn.Module):
    """A block of GPT-3 (Brown et al., arXiv:2005.14165). It computes the heads and hidden units that its worker has."""

    def __init__(self, problem: Gpt, device: torch.device) -> None:
        super().__init__()
        width = problem.width
        placement = {"dtype": getattr(torch, problem.dtype), "device": device}
        self.head_size = width // problem.heads
        self.dropout = problem.dropout
        self.attention_norm = nn.LayerNorm(width, **placement)
        self.feed_forward_norm = nn.LayerNorm(width, **placement)
        self.qkv = nn.Linear(width, 3 * width, **placement)
        self.output = nn.Linear(width, width, **placement)
        self.up = nn.Linear(width, problem.hidden, **placement)
        self.down = nn.Linear(problem.hidden, width, **placement)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Map shape (samples, positions, width) to the same."""
        parts = self.qkv(self.attention_norm(x)).chunk(3, -1)
        query, key, value = (part.unflatten(-1, (-1, self.head_size)).transpose(1, 2) for part in parts)
        mixed = scaled_dot_product_attention(query, key, value, dropout_p=self.dropout, is_causal=True)
        x = x + dropout(self.output(mixed.transpose(1, 2).flatten(2)), self.dropout)
        return x + dropout(self.down(gelu(self.up(self.feed_forward_norm(x)))), self.dropout)


class GptHead(nn.Module):
    """The last layer: a norm, and then a score for each token, computed with the weights of the embedding."""

    def __init__(self, embedding: nn.Embedding) -> None:
        super().__init__()
        vocabulary, width = embedding.weight.shape
        weight = embedding.weight
        self.norm = nn.LayerNorm(width, dtype=weight.dtype, device=weight.device)
        self.output = nn.Linear(width, vocabulary, bias=False, device="meta")  # its own weight is never used
        self.output.weight = weight

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Map shape (samples, positions, width) to (samples, positions, vocabulary)."""
        return self.output(self.norm(x))


@dataclass(frozen=True)
class Gpt(Llama):
    """GPT or MPT: LayerNorm, biases, GELU and tied embeddings. Position embeddings cost little, and are left out.

    Args:
        dropout: the probability with which attention weights and the outputs of both halves of a block are dropped.
    """

    dropout: BelowOne

    @override
    def build_model(self, device: torch.device, seed: int) -> nn.Sequential:
        embedding = nn.Embedding(self.vocabulary, self.width, dtype=getattr(torch, self.dtype), device=device)
        return nn.Sequential(embedding, *(GptBlock(self, device) for _ in range(self.layers)), GptHead(embedding))

    @override
    def tensor_plan(self) -> Mapping[str, str]:
        block = {"qkv": "column_qkv", "output": "row", "up": "column", "down": "row"}
        block |= {"attention_norm": "sequence", "feed_forward_norm": "sequence"}
        plan = {f"{layer}.{name}": style for layer in range(1, self.layers + 1) for name, style in block.items()}
        head = self.layers + 1  # the last layer; layer 0 is the embedding
        return plan | {"0": "row", f"{head}.norm": "sequence", f"{head}.output": "column"}
