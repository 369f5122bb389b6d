"""Problems in which a transformer predicts the next token of a text."""

from abc import abstractmethod
from collections.abc import Mapping
from contextlib import AbstractContextManager
from dataclasses import KW_ONLY, dataclass
from typing import Annotated, Any, Self, override

import torch
from torch import nn
from torch.nn.functional import cross_entropy

from harness.errors import require
from harness.problems.evaluation.classes import logits_of
from harness.problems.layered import FeatureSplit, Layered
from harness.problems.structure.decoders import Rescaling
from harness.problems.tokens.chunked_head import check_head, returning_losses
from harness.problems.tokens.losses import LossChunks, mean_of, of_logits
from harness.problems.tokens.transformer_layers import Sizes, tensor_plan, transformer
from harness.rules import Count, Positive, Within, optional


@dataclass(frozen=True)
class NextToken(Layered):
    """Cross entropy of the next token, from logits of shape (batch, context, vocabulary).

    Args:
        loss_chunk_tokens: the number of tokens whose logits exist at a time in training (`losses.py`); None for all.
        float32_logits: whether the loss converts logits of 16 bits to float32.
    """

    _: KW_ONLY
    loss_chunk_tokens: Count | None = optional(None)
    float32_logits: bool = optional(True)

    def __post_init__(self) -> None:
        super().__post_init__()
        overrides_objective = type(self).objective is not NextToken.objective
        if self.has_own_loss or overrides_objective:  # another loss would ignore these two settings
            condition = "if the model or a subclass computes the loss, as with problem.own_loss=true"
            chunk = self.loss_chunk_tokens
            require(chunk is None, "problem.loss_chunk_tokens", f"must be null {condition}", chunk)
            require(self.float32_logits, "problem.float32_logits", f"must be true {condition}", self.float32_logits)

    def objective(self, outputs: Any, targets: torch.Tensor) -> torch.Tensor:
        """Return the mean cross entropy over all tokens. It sums over the vocabulary in float32 at least."""
        logits = getattr(outputs, "logits", outputs)
        if self.has_chunked_loss and logits.shape == targets.shape:
            return mean_of(logits, targets)  # within `expecting`, the model returns each token's loss, and no logits
        if not self.float32_logits and logits.itemsize < 4:  # logits of 16 bits, which are not to be converted
            token_losses = of_logits(logits, targets, split=None, in_float32=False)
            return mean_of(token_losses, targets)
        return cross_entropy(logits_of(logits).flatten(0, 1), targets.flatten())  # `logits_of` converts to float32

    def objective_of_part(self, outputs: torch.Tensor, targets: torch.Tensor, split: FeatureSplit) -> torch.Tensor:
        """Return the same as `objective`, from this rank's shard of the logits along the vocabulary."""
        return of_logits(outputs, targets, split, self.float32_logits).mean()

    @property
    @override
    def has_chunked_loss(self) -> bool:
        return self.loss_chunk_tokens is not None

    @override
    def expecting(self, model: nn.Module, targets: torch.Tensor) -> AbstractContextManager[Any]:
        """Return a context in which the model's output layer computes the loss in chunks, if that is asked for."""
        if self.loss_chunk_tokens is None:
            return super().expecting(model, targets)
        chunks = LossChunks(self.loss_chunk_tokens, self.float32_logits, self.rescaling, early_gradients=True)
        return returning_losses(model, targets, chunks)

    @override
    def without_chunks(self) -> Self:
        return self.with_findings({"loss_chunk_tokens": None}) if self.has_chunked_loss else self

    @property
    def rescaling(self) -> Rescaling:
        """How the model scales or caps the logits of its output layer. By default it leaves them as they are."""
        return Rescaling()

    @override
    def notices(self) -> list[str]:
        if self.has_chunked_loss:  # before the run, refuse a model whose output layer cannot be computed in chunks
            check_head(self, self.rescaling, f"problem.loss_chunk_tokens={self.loss_chunk_tokens}")
        return super().notices()


@dataclass(frozen=True)
class LanguageModel(NextToken):
    """Cross entropy of the next token; a sample has `context` consecutive tokens.

    Args:
        layers: the number of transformer blocks.
        width: the size of the hidden states between blocks.
        hidden: the number of hidden units of a feed-forward layer.
        heads: the number of attention heads.
        key_value_heads: the number of key and value heads.
        context: the number of tokens per sample.
        rotary_base: the base of rotary embeddings, whose wavelengths go from 2 pi up to nearly 2 pi times this.
        norm_epsilon: the epsilon of RMSNorm.
    """

    layers: Count
    width: Count
    hidden: Count
    heads: Count
    key_value_heads: Count
    context: Count
    rotary_base: Annotated[float, Within(1, ends="(]")]
    norm_epsilon: Positive

    def __post_init__(self) -> None:
        super().__post_init__()
        rule = f"must be a multiple of 2 x problem.heads={self.heads}"  # rotary embeddings need an even head size
        require(self.width % (2 * self.heads) == 0, "problem.width", rule, self.width)
        rule = f"must divide problem.heads={self.heads}"
        require(self.heads % self.key_value_heads == 0, "problem.key_value_heads", rule, self.key_value_heads)

    @property
    @abstractmethod
    def num_tokens(self) -> int:
        """The size of the vocabulary."""

    @property
    def sizes(self) -> Sizes:
        """The sizes of the model."""
        dimensions = (self.num_tokens, self.layers, self.width, self.hidden, self.heads, self.key_value_heads)
        return Sizes(*dimensions, self.context, self.rotary_base, self.norm_epsilon)

    @property
    def num_parameters(self) -> int:
        """The number of parameters of the whole model."""
        return self.sizes.num_parameters

    @property
    @override
    def tokens_per_sample(self) -> int:
        return self.context

    @property
    @override
    def flops_per_sample(self) -> float:
        return self.sizes.flops_per_sample

    def build_model(self, device: torch.device, seed: int) -> nn.Sequential:
        """Return a model with random weights, drawn on the CPU, so that they are equal on every device."""
        return transformer(self.sizes, getattr(torch, self.dtype), device, seed)

    @override
    def deepened(self, layers: int) -> str:
        return f"problem.layers={layers - 2}"  # `layers` counts the embedding and the head, and the setting does not

    @override
    def tensor_plan(self) -> Mapping[str, str]:
        return tensor_plan(self.sizes)

    @override
    def tensor_divisors(self, sequence_parallel: bool) -> Mapping[str, int]:
        names = ["heads", "key_value_heads", "hidden"]
        if sequence_parallel:
            names.append("context")
        return {f"problem.{name}": getattr(self, name) for name in names}
