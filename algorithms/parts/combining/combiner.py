"""Applies a rule of `algorithm/combining` on a rank that has all updates, with the same random numbers on all ranks."""

from collections.abc import Sequence

import torch

from algorithms.parts.combining.rules import Combining
from algorithms.parts.sums import upcast_for_sum
from harness.core.worker import Worker
from harness.errors import UserError
from harness.state.random_streams import GeneratorStates, RandomStream
from harness.state.stateful import Stateful

_DRAWS = 6_410_227  # a salt that separates this random stream from others with the same seed


class Combiner(Stateful):
    """Applies a rule once in each step or round.

    Args:
        keeps_marks: whether the result is -0.0 exactly where all updates are -0.0, as a sum is. Data parallel workers
            mark unused gradients with -0.0, and so agree on the parameters that none has used (`step/unused.py`).
    """

    stateful = ("_num_calls",)

    def __init__(self, rule: Combining, worker: Worker, keeps_marks: bool = False) -> None:
        self._rule = rule
        self._worker = worker
        self._keeps_marks = keeps_marks
        self._num_calls = 0

    def combine(self, updates: torch.Tensor, sizes: Sequence[int] | None = None) -> torch.Tensor:
        """Return the rule's result, shape (parameters,).

        Args:
            updates: the updates in the order of ranks or clients, shape (n, parameters). They may be overwritten.
            sizes: the numbers of samples to which the weights are proportional; None for equal weights.

        Raises:
            UserError: if the rule returns anything else, or draws random numbers although it is elementwise.
        """
        if updates.is_complex():  # the rule gets the real and the imaginary part as two columns
            parts = self.combine(torch.view_as_real(updates).flatten(1), sizes)
            return torch.complex(parts[0::2], parts[1::2])
        updates = upcast_for_sum(updates)
        if sizes is None:
            weights = updates.new_full((len(updates),), 1 / len(updates))
        else:
            weights = updates.new_tensor(sizes) / sum(sizes)
        if not self._keeps_marks:
            return self._call_rule(updates, weights)
        is_marked = ((updates == 0) & updates.signbit()).all(dim=0)
        combined = self._call_rule(updates, weights) + 0.0  # the addition turns the rule's own -0.0 into 0.0
        return combined.masked_fill_(is_marked, -0.0)

    def _call_rule(self, updates: torch.Tensor, weights: torch.Tensor) -> torch.Tensor:
        """Call the rule with a random stream that all ranks share, unless it draws nothing. Check its result."""
        name = f"algorithm/combining: {type(self._rule).__name__}"
        shape = updates.shape[1:]
        if not self._worker.sees_values or (self._rule.is_elementwise and self._num_calls):  # it draws nothing
            combined = self._rule.combine(updates, weights)
        elif self._rule.is_elementwise:  # its first call checks that it draws no random numbers
            before = GeneratorStates.now()
            combined = self._rule.combine(updates, weights)
            if before.have_advanced():
                fix = "set is_elementwise = False in its class"
                raise UserError(f"{name} is elementwise and draws random numbers, which workers would not share: {fix}")
        else:
            with RandomStream(self._worker.seed, _DRAWS, self._num_calls).once():
                combined = self._rule.combine(updates, weights)
        self._num_calls += 1
        if not isinstance(combined, torch.Tensor) or combined.shape != shape:
            returned = f"shape {tuple(combined.shape)}" if isinstance(combined, torch.Tensor) else type(combined)
            fix = "reduce the updates over dim=0"
            raise UserError(f"{name}.combine must return a tensor of shape {tuple(shape)}, got {returned}: {fix}")
        return combined
