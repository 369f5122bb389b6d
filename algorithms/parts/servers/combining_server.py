"""A parameter server whose algorithm has another rule than the mean in its field `combining`."""

from functools import cached_property
from operator import itemgetter
from typing import override

import torch

from algorithms.parts.combining.combiner import Combiner
from algorithms.parts.combining.rules import find_combining
from algorithms.parts.servers.server import Server
from harness.errors import UserError


class CombiningServer(Server):
    """Keeps each collected push, and lets `apply_mean` step along the rule's result."""

    stateful = (*Server.stateful, "_combiner")

    @cached_property
    def _combiner(self) -> Combiner:
        return Combiner(find_combining(self._algorithm), self._worker)

    @cached_property
    def _collected(self) -> list[tuple[int, torch.Tensor]]:
        """The sender and the gradient of each push that was collected since the last step."""
        return []

    @override
    def apply_push(self, learning_rate: float) -> None:
        name = type(find_combining(self._algorithm)).__name__
        rule = f"must be mean if a server steps along single pushes, got {name}"
        fix = "call collect_push and apply_mean, or use algorithm/combining=mean"
        raise UserError(f"algorithm/combining {rule}: {fix}")

    @override
    def _keep_push(self, gradient: torch.Tensor) -> None:
        self._collected.append((self._sender, gradient.clone()))  # the gradient may be a view of a receive buffer

    @override
    def _combine_pushes(self) -> None:
        self._collected.sort(key=itemgetter(0))  # the order of arrival must not change the result
        updates = torch.stack([gradient for _, gradient in self._collected])
        self._collected.clear()
        self._gradient.copy_(self._combiner.combine(updates))
