"""Dropout under tensor parallelism (Shoeybi et al., arXiv:1909.08053, appendix B.2).

The ranks of a group share one random stream, so that replicated activations stay equal. A module that draws masks for
sharded activations gets a per-rank stream instead; otherwise all shards would have the same mask. That stream is seeded
from the shared one at every call, so that activation checkpointing, which restores only the shared one, draws the same
masks again.
"""

import zlib
from collections.abc import Callable
from typing import Any

import torch

from harness.environment.torch_private import _disable_current_modes


class ShardedRandomness:
    """Switches the generator of a device between the group's stream and this rank's."""

    def __init__(self, device: torch.device, rank: int) -> None:
        index = torch.empty(0, device=device).device.index
        self._generator = torch.cuda.default_generators[index] if device.type == "cuda" else torch.default_generator
        self._rank = rank
        self._shared: torch.Tensor | None = None  # the state of the group's stream while this rank's is active

    def call(self, sharded: bool, forward: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Run a module's forward pass on this rank's stream if `sharded`, else on the group's."""
        before = self._shared is not None
        self._switch(sharded)
        try:
            return forward(*args, **kwargs)
        finally:
            self._switch(before)

    def _switch(self, sharded: bool) -> None:
        generator = self._generator
        with _disable_current_modes():
            if sharded and self._shared is None:
                # Advance the shared stream, so that each call gets another seed.
                torch.rand(1, generator=generator, device=generator.device)
                self._shared = generator.get_state()
                generator.manual_seed(zlib.crc32(self._shared.numpy().tobytes(), self._rank))
            elif not sharded and self._shared is not None:
                generator.set_state(self._shared)
                self._shared = None
