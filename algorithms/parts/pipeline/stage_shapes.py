"""The shapes of the activations that stages send to each other, whether or not their layers are split."""

from collections.abc import Callable, Sequence
from itertools import accumulate

import torch

from algorithms.parts.pipeline.stages import inputs_like
from algorithms.parts.tensor_parallel.layers import LayerSplit
from harness.errors import UserError
from harness.problems.layered import Layered
from harness.problems.outline import META, outlines


class StageShapes:
    """The shapes of the inputs and outputs of all stages.

    Args:
        sizes: the number of layers of each stage.
        layers: the tensor-parallel split of layers; None without tensor parallelism.
        frozen: the number of stages before the first one with a trainable parameter. Their outputs need no gradient.
        autocast: the dtype of `torch.autocast`; None without it.
        cut: given a layer's index and output, returns the sequence positions that this rank holds. Index -1 stands for
            the inputs. See `ContextSplit.local_output`.
    """

    def __init__(
        self,
        problem: Layered,
        sizes: Sequence[int],
        layers: LayerSplit | None = None,
        frozen: int = 0,
        autocast: str | None = None,
        cut: Callable[[int, torch.Tensor], torch.Tensor] | None = None,
    ) -> None:
        self._problem = problem
        self._layers = layers
        self._frozen = frozen
        self._autocast = autocast
        self._ends = list(accumulate(sizes))  # the index after each stage's last layer
        self._cut = cut or (lambda _, whole: whole)

    def __call__(self, samples: int) -> list[torch.Tensor]:
        """Return "meta" tensors like each stage's input and the last stage's output, for `samples` samples at once."""
        layer_outputs = outlines(self._problem, samples, self._autocast)  # each layer's output in the unsplit model
        tensors = [self._cut(-1, inputs_like(self._problem, samples, META))]
        for stage, end in enumerate(self._ends):
            last = end - 1  # the stage's last layer
            whole = torch.empty(layer_outputs[last].shape, dtype=layer_outputs[last].dtype, device=META)
            local = self._cut(last, whole)
            if self._layers is not None:
                local = self._layers.local_output(last, local)
            tensors.append(local.requires_grad_(stage >= self._frozen and local.is_floating_point()))
        if self._problem.has_chunked_loss:  # the last stage returns one loss for each token, in place of its logits
            losses = tensors[-1][..., 0]  # drops the dimension of the vocabulary
            tensors[-1] = losses.to(torch.promote_types(losses.dtype, torch.float32)).contiguous()
        return tensors


def cast_outputs(outputs: torch.Tensor, expected: torch.Tensor) -> torch.Tensor:
    """Return a stage's outputs as the next stage expects them. Autocast's dtypes may differ between devices."""
    if outputs.shape != expected.shape:
        shapes = f"a pipeline stage returned shape {tuple(outputs.shape)}, and the next expects {tuple(expected.shape)}"
        raise UserError(f"{shapes}: pad all samples to one shape, or use algorithm=fsdp")
    return (outputs if outputs.dtype == expected.dtype else outputs.to(expected.dtype)).contiguous()
