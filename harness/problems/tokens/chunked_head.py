"""Lets the output layer of a language model return the loss of each token in place of its logits.

The loss is computed inside the layer's call, so the layer's weights are available under FSDP and in a pipeline stage.

Activation checkpointing does not recompute the block that contains this layer. Evaluation still computes the logits of
whole samples. Without autocast, the gradient of 16-bit weights is rounded after each chunk of tokens (`losses.py`).
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from harness.errors import UserError
from harness.problems.base import Problem
from harness.problems.dry_runs import dry_run_model, first_samples
from harness.problems.layered import FeatureSplit, Layered
from harness.problems.outline import shapes_of
from harness.problems.structure.decoders import Rescaling, decoder_names
from harness.problems.tokens.losses import LossChunks, of_hidden

CHUNKED = "_returns_losses"  # an attribute of an output layer that must not be checkpointed; see `mark_head_`
LATE = "_has_late_gradients"  # an attribute of an output layer; see `postpone_gradients_`
SPLIT = "_split_of_loss"  # an attribute of an output layer under tensor parallelism: its `HeadSplit`


class HeadSplit(NamedTuple):
    """How tensor parallelism splits an output layer.

    Args:
        hidden: returns the hidden states with which this rank computes.
        targets: returns the targets that belong to these hidden states.
        vocabulary: how the vocabulary is split; None if every rank has all of it.
    """

    hidden: Callable[[Tensor], Tensor] | None = None
    targets: Callable[[Tensor], Tensor] | None = None
    vocabulary: FeatureSplit | None = None


def output_layer(model: nn.Module) -> Any:
    """Return the output layer of a decoder, or the last linear layer of any other module; None if it has none."""
    if names := decoder_names(model):
        return model.get_submodule(names.head)
    return next((module for module in reversed(list(model.modules())) if isinstance(module, nn.Linear)), None)


def mark_head_(problem: Problem, model: nn.Module) -> None:
    """Mark the output layer of an unsplit model, if that layer is going to return losses."""
    if isinstance(problem, Layered) and problem.has_chunked_loss:
        vars(output_layer(model))[CHUNKED] = True


def postpone_gradients_(model: nn.Module) -> None:
    """Let the output layer compute its gradients in the backward pass, so that pending micro-batches hold none."""
    vars(output_layer(model))[LATE] = True


@contextmanager
def returning_losses(model: nn.Module, targets: Tensor, chunks: LossChunks) -> Iterator[None]:
    """Make a model, or its last layers, return per-token losses of shape (batch, context) within this context."""
    head = output_layer(model)
    head_losses = list[Tensor]()
    with ExitStack() as undo:
        earlier = vars(head).get("forward")  # other code may have replaced this layer's `forward` already
        restore = partial(delattr, head, "forward") if earlier is None else partial(setattr, head, "forward", earlier)
        undo.callback(restore)
        head.forward = partial(_compute_head_losses, head, targets, chunks)
        # A Hugging Face decoder would rescale the losses as if they were logits, so hooks carry them past that code.
        if hasattr(model, "base_model"):
            undo.enter_context(head.register_forward_hook(lambda _, inputs, losses: head_losses.append(losses)))
            undo.enter_context(model.register_forward_hook(lambda *_: head_losses.pop()))  # this replaces its output
        yield


def _compute_head_losses(head: nn.Linear, targets: Tensor, chunks: LossChunks, hidden: Tensor) -> Tensor:
    split = vars(head).get(SPLIT, HeadSplit())
    targets = targets[: len(hidden)]  # the hidden states lack the last rows if a pipeline has left out its padding
    hidden = hidden if split.hidden is None else split.hidden(hidden)
    targets = targets if split.targets is None else split.targets(targets)
    if LATE in vars(head):  # `postpone_gradients_` has marked this layer
        chunks = chunks._replace(early_gradients=False)
    return of_hidden(hidden, head.weight, head.bias, targets, split.vocabulary, chunks)


def check_head(problem: Problem, rescaling: Rescaling, setting: str) -> None:
    """Refuse a model whose logits are not the rescaled results of a plain linear layer.

    Args:
        setting: the setting that asks for a loss in chunks, with its value.
    """
    fix = f"set {setting.partition('=')[0]}=null"
    if type(head := output_layer(shapes_of(problem))) is not nn.Linear:
        raise UserError(f"{setting} needs an output layer that is a plain nn.Linear, got {type(head).__name__}: {fix}")
    if problem.is_fake or not problem.runs_user_code:
        return
    # Let the output layer return known values, and see whether the model's logits are exactly these, rescaled.
    with dry_run_model(problem, needs_values=True) as model, torch.no_grad():
        inputs = problem.gather(first_samples(problem))[0]
        probe = torch.linspace(-64, 64, 9, dtype=head.weight.dtype, device=inputs.device).repeat(*inputs.shape, 1)
        output_layer(model).forward = lambda hidden: probe.clone()  # (batch, context, 9), as for a vocabulary of 9
        logits = getattr(outputs := model(inputs), "logits", outputs)  # Hugging Face wraps the logits in an object
    if logits.shape != probe.shape or not torch.allclose(logits.double(), rescaling.rescaled(probe).double()):
        raise UserError(f"{setting} would leave out what the model does to the results of its output layer: {fix}")
