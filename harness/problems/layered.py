"""Problems whose loss is `objective(model(inputs), targets)`, so that workers can split the model."""

from abc import abstractmethod
from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from functools import cached_property
from typing import Any, ClassVar, Protocol, Self, override

import torch
from torch import nn

from harness.inspection.losses.reductions import outside_of_loss
from harness.problems.base import Problem
from harness.problems.batch import Samples
from harness.problems.differentiating import keep_needed_autograd
from harness.problems.outline import Outline, shapes_of
from harness.problems.structure.tensor_styles import transformers_heads, transformers_plan
from twinclock_imports.users_modules import is_ours


class FeatureSplit(Protocol):
    """The last dimension of some outputs, split among several workers. Shards are equal, except of a vocabulary.

    Attributes:
        first: the index of this worker's first feature.
    """

    first: int

    def sum(self, parts: torch.Tensor) -> torch.Tensor:
        """All-reduce a sum over the workers, differentiably. `parts` may be overwritten."""

    def largest(self, values: torch.Tensor) -> torch.Tensor:
        """All-reduce a maximum over the workers. The result has no gradient."""


@dataclass(frozen=True)
class Layered(Problem):
    """A problem with inputs, targets and an objective. Its model may be any `nn.Module`.

    `gather` returns two tensors: the model's input, and the targets that `objective` compares the outputs with.
    docs/guides/splitting.md says which models pipelines and tensor parallelism take.
    """

    opened_layers: ClassVar[frozenset[str]] = frozenset()  # nested `nn.Sequential`s inside which a pipeline may cut
    may_open_layers: ClassVar[bool] = True  # False to ask whether the outermost layers suffice for a pipeline

    def copy_with_opened_layers(self, names: frozenset[str]) -> Self:
        """Return a copy in which a pipeline may cut inside these modules (algorithms/parts/pipeline/nesting.py)."""
        return self.with_findings({"opened_layers": names, "outlines": {}})

    @cached_property
    def outlines(self) -> dict[int, list[Outline]]:
        """Each layer's output shape and cost, by batch size. `outline.py` fills this cache, which workers share."""
        return {}

    @abstractmethod
    def objective(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        """Return the loss of a batch, such as the mean over its samples.

        Args:
            outputs: the outputs of the model, samples along the first dimension.
            targets: the targets of the same samples.

        Returns:
            a differentiable scalar.
        """

    def objective_of_part(self, outputs: torch.Tensor, targets: torch.Tensor, split: FeatureSplit) -> torch.Tensor:
        """Return the objective from this worker's shard of the output features. The result is equal on all workers.

        Without this method all features are gathered first.
        """
        raise NotImplementedError(f"{type(self).__name__} has no method `objective_of_part`")

    @property
    def has_objective_of_part(self) -> bool:
        """Whether the last subclass to define `objective` or `objective_of_part` has defined `objective_of_part`."""
        owner = next(base for base in type(self).__mro__ if {"objective", "objective_of_part"} & vars(base).keys())
        return owner is not Layered and "objective_of_part" in vars(owner)

    @property
    def has_chunked_loss(self) -> bool:
        """Whether the model returns losses in place of its outputs while it is `expecting` targets."""
        return False

    def expecting(self, model: nn.Module, targets: torch.Tensor) -> AbstractContextManager[Any]:
        """Return the context for a forward pass of the model or its last layers, whose result goes to `objective`."""
        return nullcontext()

    def without_chunks(self) -> Self:
        """Return the problem without a chunked loss, so that the model returns its normal outputs."""
        return self

    @override
    @keep_needed_autograd
    def loss(self, model: nn.Module, samples: Samples) -> torch.Tensor:
        inputs, targets = self.rows_of(samples)
        with self.expecting(model, targets):
            outputs = outside_of_loss(model, inputs)
        return self.objective(outputs, targets)

    @property
    def has_own_loss(self) -> bool:
        """Whether the problem overrides `loss`, which may then be more than the objective of the model's outputs."""
        return type(self).loss is not Layered.loss

    @property
    @override
    def evaluates_on_device(self) -> bool:
        return is_ours(type(self).evaluate.__module__)

    @property
    @override
    def shares_evaluation(self) -> bool:
        return self.evaluates_on_device

    def deepened(self, layers: int) -> str:
        """Return the command-line override that gives the model this many layers with parameters; "" if none does."""
        return ""

    def tensor_plan(self) -> Mapping[str, str]:
        """Return how tensor parallelism splits the model (Shoeybi et al., arXiv:1909.08053, section 3).

        Returns:
            a style of harness/problems/structure/tensor_styles.py by module name, such as {"blocks.*.up": "column"}.
            Other modules are replicated. The default is the plan of a Hugging Face model, and empty for other models.
        """
        return transformers_plan(shapes_of(self))

    def tensor_divisors(self, sequence_parallel: bool) -> Mapping[str, int]:
        """Return the sizes that the tensor-parallel degree must divide, by name of the setting.

        Args:
            sequence_parallel: whether the inputs of "sequence" modules are split too.
        """
        return transformers_heads(shapes_of(self))
