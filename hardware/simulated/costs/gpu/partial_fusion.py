"""Finds the operators that `fused=partial` fuses: those of norms, rotary embeddings and optimizers.

Frameworks that compile nothing, such as nanotron, call hand-written kernels for these and for attention, and leave
activations, residual additions, losses and the accumulation of gradients to eager PyTorch. Nothing but its name says
what a piece of a model's code computes, so an operator belongs to such a kernel if

    forward     a function such as `apply_rotary_pos_emb`, the `forward` of a class such as `LlamaRMSNorm`, or an
                optimizer of torch has called it, with no other module in between;
    backward    its autograd node stems from such an operator.

A function such as `fused_swiglu` counts too, so that a model's code can say which further kernels it stands for.
"""

import re
import sys
from bisect import bisect_left
from functools import cache
from pathlib import Path
from types import CodeType, FrameType

import torch

from hardware.simulated.costs.counts.operands import tensors

PARTIAL = "partial"
_NAMES = re.compile(  # the qualified names of functions that stand for a hand-written kernel
    r"(?i:(rms|layer)_?norm|rotary|rotate)|(\b|_)fused_|Norm\.|(\b|_)norm$|(?<![a-z])rope(?![a-z])|Ro(pe|PE)"
)
# The classes of algorithms/parts/float8 that cast, as Transformer Engine's kernels do.
_CASTS = ("ScalingRecipe.", "Cast.")
_OPTIMIZERS = str(Path(torch.optim.__file__).parent)
_DEPTH = 16  # frames between an operator and the function that names it, with those of torch and of the meter
_KEPT = 2**16  # at least this many of the latest autograd nodes are remembered


class NamedKernels:
    """Recognises the operators of one thread that belong to a hand-written kernel."""

    def __init__(self) -> None:
        self._nodes = list[int]()  # the sequence numbers of the autograd nodes of such kernels, in increasing order

    def include(self, inputs: tuple) -> bool:
        """Return whether the running operator is part of such a kernel. Call it for views too, which have nodes."""
        is_recorded = torch.is_grad_enabled()
        if not is_recorded and (node := torch._C._current_autograd_node()) is not None:  # in a backward pass
            number = node._sequence_nr()
            index = bisect_left(self._nodes, number)
            if index < len(self._nodes) and self._nodes[index] == number:  # its forward operator was in such a kernel
                return True
        if not _is_called_by_kernel(sys._getframe(2)):  # skips the frames of this method and of the meter
            return False
        if is_recorded and any(tensor.requires_grad for tensor in tensors(inputs).values()):
            self._nodes.append(torch.autograd._get_sequence_nr() - 1)  # the newest node is this operator's
            if len(self._nodes) > 2 * _KEPT:
                del self._nodes[:_KEPT]
        return True


def _is_called_by_kernel(frame: FrameType | None) -> bool:
    """Return whether a frame or one of its callers, up to the nearest module, is named like a hand-written kernel."""
    for _ in range(_DEPTH):
        if frame is None:
            break
        if _has_kernel_name(frame.f_code):
            return True
        if frame.f_code.co_name in ("forward", "backward"):  # another module lies in between
            break
        frame = frame.f_back
    return False


@cache
def _has_kernel_name(code: CodeType) -> bool:
    name = code.co_qualname.rpartition("<locals>.")[2]
    return code.co_filename.startswith(_OPTIMIZERS) or name.startswith(_CASTS) or _NAMES.search(name) is not None
