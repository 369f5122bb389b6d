"""Activation checkpointing whose second forward pass changes neither buffers nor random generators."""

import random
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from typing import Any

import numpy as np
from torch import nn
from torch.utils.checkpoint import checkpoint

from algorithms.parts.fsdp.selective import recomputing_attention, selective_contexts
from algorithms.parts.split_models.trace import ForwardTrace
from harness.environment.torch_private import _disable_current_modes
from harness.errors import require
from harness.problems.tokens.chunked_head import CHUNKED
from harness.state.compiled import get_forward


class ForwardState:
    """A copy of a module's buffers, and of Python's and NumPy's RNG states. Torch restores only its own RNG.

    Args:
        copying: returns the context in which buffers are copied.
    """

    def __init__(self, module: nn.Module, copying: Callable[[], AbstractContextManager[Any]] = nullcontext) -> None:
        owned = [(owner, *buffer) for owner in module.modules() for buffer in owner.named_buffers(recurse=False)]
        self._copying = copying if owned else nullcontext
        with self._copying():
            self._buffers = [(owner, name, buffer.detach().clone()) for owner, name, buffer in owned]
        self._python = random.getstate()
        self._numpy = np.random.get_state()

    @contextmanager
    def replayed(self) -> Iterator[None]:
        """Run a recomputation from the saved state, and restore the current state afterwards."""
        present = [(owner, name, getattr(owner, name)) for owner, name, _ in self._buffers]
        python = random.getstate()
        numpy = np.random.get_state()
        with self._copying():
            copies = [(owner, name, buffer.clone()) for owner, name, buffer in self._buffers]
        _set_state(copies, self._python, self._numpy)
        try:
            yield
        finally:
            _set_state(present, python, numpy)


def check_checkpointing(kind: bool | str, field: str = "algorithm.checkpointing") -> None:
    """Refuse an unknown kind of activation checkpointing."""
    rule = "must be true, false, selective or attention"
    require(kind in (True, False, "selective", "attention"), field, rule, kind)


def checkpoint_blocks_(
    blocks: Iterable[nn.Module],
    trace: ForwardTrace,
    kind: bool | str = True,
    early_stop: bool = True,
    is_compiled: bool = False,
) -> None:
    """Let each block free its activations, and compute them again in the backward pass.

    Args:
        trace: a dry run of the model, which shows whether buffers and random states must be saved for a recomputation.
        kind: True to recompute all activations, or the name of a policy of `selective.py`.
        early_stop: whether a recomputation stops once the backward pass has all that it needs.
    """
    options: dict[str, Any] = {"context_fn": partial(selective_contexts, is_compiled)} if kind == "selective" else {}
    run = partial(checkpoint, use_reentrant=False, early_stop=early_stop, **options)
    for block in blocks:
        if any(CHUNKED in vars(module) for module in block.modules()):  # a chunked loss keeps no logits
            continue
        block.forward = get_forward(block)
        if kind == "attention":
            block.forward = partial(recomputing_attention, block.forward)
        elif trace.changed_buffers or trace.branches:  # a branch may depend on Python's or NumPy's random numbers
            block.forward = partial(_checkpoint_with_state, run, partial(ForwardState, block), block.forward)
        elif trace.may_change:  # this copy is only a precaution, so a simulated run is not charged for it
            state = partial(ForwardState, block, _disable_current_modes)
            block.forward = partial(_checkpoint_with_state, run, state, block.forward)
        else:
            block.forward = partial(run, block.forward)
        if any(type(module).__module__.startswith("transformers.") for module in block.modules()):
            block.forward = partial(_call_without_cache, block.forward)


def _call_without_cache(forward: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call a Hugging Face block without its KV cache, to which a recomputation would append again."""

    def drop_cache(value: Any) -> Any:
        return None if type(value).__module__ == "transformers.cache_utils" else value

    return forward(*map(drop_cache, args), **{name: drop_cache(value) for name, value in kwargs.items()})


def _checkpoint_with_state(
    checkpointed: Callable[..., Any],
    save_state: Callable[[], ForwardState],
    forward: Callable[..., Any],
    /,
    *args: Any,
    **kwargs: Any,
) -> Any:
    """Checkpoint `forward`. Its first run saves buffers and generators, and each recomputation begins from them."""
    state = None

    def run(*inputs: Any) -> Any:
        nonlocal state
        if state is None:
            state = save_state()
            return forward(*inputs, **kwargs)
        with state.replayed():
            return forward(*inputs, **kwargs)

    return checkpointed(run, *args)


def _set_state(buffers: Iterable[tuple[nn.Module, str, Any]], python: Any, numpy: Any) -> None:
    for owner, name, buffer in buffers:
        setattr(owner, name, buffer)
    random.setstate(python)
    np.random.set_state(numpy)
