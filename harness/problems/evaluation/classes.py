"""Losses and accuracies of models that classify. Their outputs have the scores of classes in the last dimension."""

import math
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.nn.functional import cross_entropy

from harness.environment.torch_private import tree_map
from harness.problems.evaluation.share import current_share

AT_ONCE = 512  # the batch size of evaluations
Seen = Callable[[torch.Tensor, torch.Tensor], None]  # a callback for each batch's scores and classes; see `measure`


def logits_of(outputs: Any) -> torch.Tensor:
    """Return a model's output tensor, or the logits in a Hugging Face model's output, in float32 at least."""
    logits = outputs if isinstance(outputs, torch.Tensor) else outputs.logits
    return logits.to(torch.promote_types(logits.dtype, torch.float32))


class MeanProbability(nn.Module):
    """An ensemble that returns the log of its models' mean class probabilities. Classes are along `dim`."""

    def __init__(self, models: Sequence[nn.Module], dim: int = -1) -> None:
        super().__init__()
        self.models = nn.ModuleList(models)
        self.dim = dim

    def forward(self, *inputs: Any, **named: Any) -> torch.Tensor:
        """Call each model with these inputs, and return the log of the mean probabilities."""
        log_probs = torch.stack([logits_of(model(*inputs, **named)).log_softmax(self.dim) for model in self.models])
        return log_probs.logsumexp(0) - math.log(len(log_probs))


class MeanOutput(nn.ModuleList):
    """The mean of the outputs of several models, each of which may be any nesting of tensors."""

    def forward(self, *inputs: Any, **named: Any) -> Any:
        """Call each model with these arguments, and return the mean of their outputs."""

        def mean(*outputs: Any) -> Any:  # values other than tensors, such as a KV cache, have no mean
            return torch.stack(outputs).mean(0) if torch.is_tensor(outputs[0]) else outputs[0]

        return tree_map(mean, *(model(*inputs, **named) for model in self))


@torch.no_grad()
def measure(
    model: nn.Module, batches: Iterable[tuple[torch.Tensor, ...]], seen: Seen | None = None
) -> tuple[float, float]:
    """Return the mean cross entropy, and the fraction of samples whose class has the highest score.

    Args:
        batches: pairs of inputs and classes.
        seen: a callback that gets each batch's scores, shape (labels, classes), and its classes.
    """
    device = next(model.parameters()).device
    share = current_share()  # if workers evaluate together, this process takes only some of the batches
    loss = 0.0
    correct = 0.0
    count = 0.0
    for inputs, classes in share.of(batches):
        scores = logits_of(model(inputs.to(device))).flatten(0, -2)
        labels = classes.flatten().to(device)
        loss += float(cross_entropy(scores, labels, reduction="sum"))
        correct += int((scores.argmax(1) == labels).sum())
        count += len(labels)
        if seen:
            seen(scores, labels)
        del scores  # free the scores before the next batch's are computed
    loss, correct, count = share.summed([loss, correct, count])
    return loss / count, correct / count


def subset(num_samples: int, most: int, seed: int) -> torch.Tensor:
    """Return the sorted indices of at most `most` random samples. Even spacing could miss classes that alternate."""
    indices = np.random.default_rng(seed).choice(num_samples, min(num_samples, most), replace=False)
    return torch.from_numpy(np.sort(indices))


def evenly(num_samples: int, most: int) -> torch.Tensor:
    """Return the indices of at most `most` samples, evenly spaced, int64.

    >>> evenly(10, 4).tolist()
    [0, 2, 5, 7]
    """
    count = min(num_samples, most)
    return torch.arange(count) * num_samples // count
