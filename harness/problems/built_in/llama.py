"""Transformers of the sizes of Llama 3 (Grattafiori et al., arXiv:2407.21783, table 3), too large for memory."""

from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass
from typing import ClassVar, override

import torch
from torch import nn

from harness.problems.evaluation.classes import AT_ONCE, evenly, measure
from harness.problems.tokens.next_token import LanguageModel
from harness.rules import Count, Natural, Several, optional


@dataclass(frozen=True)
class Llama(LanguageModel):
    """A transformer on meaningless tokens, for timing steps: there is nothing to learn.

    Args:
        vocabulary: the number of distinct tokens.
        samples: the size of the training set, whose tokens come from a formula.
        seed: the seed of the tokens.
        fake: whether the model has fake tensors, so that it fits into any memory; False computes with real values.
        evaluated_samples: the most samples on which the loss is measured; None for all.
    """

    dtypes: ClassVar[tuple[str, ...]] = ("float32", "float64", "bfloat16")  # such models are trained in bfloat16

    vocabulary: Several
    samples: Count
    seed: Natural
    fake: bool
    _: KW_ONLY
    evaluated_samples: Count | None = optional(64)

    @property
    @override
    def is_fake(self) -> bool:
        return self.fake

    @property
    @override
    def num_tokens(self) -> int:
        return self.vocabulary

    @property
    @override
    def num_samples(self) -> int:
        return self.samples

    def gather(self, samples: torch.Tensor) -> tuple[torch.Tensor, ...]:
        """Return the tokens, and the tokens that follow each of them; int64, shape (batch, context) each.

        The tokens of a sample are an arithmetic progression, so that they are computed when needed and take no memory.
        """
        place = torch.arange(self.context + 1, device=samples.device)
        step = 1 + (samples.long()[:, None] + self.seed) % 1_009
        tokens = (samples.long()[:, None] + step * place) % self.vocabulary  # (batch, context + 1)
        return tokens[:, :-1], tokens[:, 1:]

    def tensor_plan(self) -> Mapping[str, str]:
        """Split heads, hidden units and the vocabulary: the embedding and the output layer are sharded too."""
        return {**super().tensor_plan(), "0": "row", f"{self.layers + 1}.output": "column"}  # "0" is the embedding

    @override
    def evaluate(self, model: nn.Module) -> dict[str, float]:
        evaluated = evenly(self.samples, self.evaluated_samples or self.samples)
        loss, _ = measure(model, (self.gather(part) for part in evaluated.split(AT_ONCE)))
        return {"train/loss": loss}
