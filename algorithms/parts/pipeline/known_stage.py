"""Torch's pipeline stage, with shapes that are known in advance.

Torch's stages would otherwise send extra messages to agree on the shapes.
"""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from copy import copy
from functools import partial
from typing import Any, override

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.pipelining.stage import PipelineStage
from torch.nn.functional import pad

from algorithms.parts.pipeline.sends import Sends, without_values
from algorithms.parts.pipeline.stage_shapes import cast_outputs
from harness.core.declarations.repeats import StagePasses

KEPT_BYTES = 1 << 13  # buffers up to this size are kept and reused: freeing them would slow small models down


class KnownStage(PipelineStage):
    """A stage whose shapes are known, so that workers need not exchange messages to agree on them.

    Torch keeps a buffer for the input and one for the gradient of every micro-batch. Here a large buffer exists only
    from its receive until its use, and a sent tensor only until it has arrived, so that memory does not grow with the
    number of micro-batches. Torch calls a micro-batch a chunk. `Passes` (micro_batches.py) sets the attributes.

    Attributes:
        autocast: the dtype of `torch.autocast` around forward passes; None without it.
        splits_backward: whether a zero-bubble schedule may compute input gradients and weight gradients in separate
            passes.
        unreached: the stages whose inputs have no gradient yet. This stage removes itself from the set when its input
            gets one.
        unpadded: if the module must not see padding, tensors like the unpadded input and output of each micro-batch.
        passes: runs the stage's forward and backward passes, or replays them in a simulation.
        watching: returns the context that weights the loss terms which the layers compute, given a micro-batch's index.
        expecting: returns the context in which a chunked loss knows its targets, given a micro-batch's index.
        sends: the worker's sends of activations and of gradients; None if the schedule frees them itself.
        frees_outputs: whether the backward pass is known not to read the values of the stage's output.
    """

    def __init__(
        self,
        submodule: nn.Module,
        stage_index: int,
        num_stages: int,
        device: torch.device,
        input_args: Any = None,
        output_args: Any = None,
        output_grads: Any = None,
        input_grads: Any = None,
        group: dist.ProcessGroup | None = None,
        dw_builder: Any = None,
        get_mesh: Any = None,
    ) -> None:
        shapes = input_args, output_args, output_grads, input_grads
        super().__init__(submodule, stage_index, num_stages, device, *shapes, group, dw_builder, get_mesh)
        self._output = output_args  # a tensor with the output's shape, dtype and `requires_grad`
        self._chunk = 0  # the index of the micro-batch whose pass is running, or has run last
        self.splits_backward = True
        self.unreached: set[int] = set()
        self.autocast: torch.dtype | None = None
        self.unpadded: Sequence[Sequence[torch.Tensor]] = ()
        self.passes = StagePasses()
        self.frees_outputs = False
        self.sends: tuple[Sends, Sends] | None = None
        self.watching: Callable[[int], AbstractContextManager[Any]] = nullcontext
        self.expecting: Callable[[int], AbstractContextManager[Any]] = nullcontext

    @override
    def forward_one_chunk(self, fwd_chunk_id: int, *args: Any, **options: Any) -> Any:
        self._chunk = fwd_chunk_id
        outputs = super().forward_one_chunk(fwd_chunk_id, *args, **options)
        _free(self.args_recv_info[fwd_chunk_id], KEPT_BYTES)
        return outputs

    @override
    def backward_one_chunk(self, bwd_chunk_id: int, *args: Any, **options: Any) -> None:
        self._chunk = bwd_chunk_id
        super().backward_one_chunk(bwd_chunk_id, *args, **options)
        _free(self.grad_recv_info.get(bwd_chunk_id, ()), KEPT_BYTES)

    @override
    def get_fwd_recv_ops(self, fwd_chunk_id: int) -> list[dist.P2POp]:
        _allocate(self.args_recv_info[fwd_chunk_id])
        return super().get_fwd_recv_ops(fwd_chunk_id)

    @override
    def get_bwd_recv_ops(self, bwd_chunk_id: int) -> list[dist.P2POp]:
        _allocate(self.grad_recv_info.get(bwd_chunk_id, ()))
        return super().get_bwd_recv_ops(bwd_chunk_id)

    @override
    def get_fwd_send_ops(self, fwd_chunk_id: int) -> list[dist.P2POp]:
        operations = super().get_fwd_send_ops(fwd_chunk_id)
        if self.frees_outputs and _are_large(operations):
            self._drop_output(fwd_chunk_id)
        return self._take_over_large_sends(operations, direction=0)

    def _drop_output(self: Any, chunk: int) -> None:
        """Free the values of a micro-batch's output, which torch keeps for the backward pass."""
        if hasattr(self, "fwd_cache"):  # torch has this attribute up to version 2.14
            (output,), inputs = self.fwd_cache[chunk]
            self.fwd_cache[chunk] = (without_values(output),), inputs
        else:
            state = self._forward_chunk_states[chunk]
            outputs = tuple(map(without_values, state.live_outputs))
            self._forward_chunk_states[chunk] = self._make_forward_chunk_state(outputs, state.input_values)

    @override
    def get_bwd_send_ops(self, bwd_chunk_id: int) -> list[dist.P2POp]:
        return self._take_over_large_sends(super().get_bwd_send_ops(bwd_chunk_id), direction=1)

    def _take_over_large_sends(self, operations: list[dist.P2POp], direction: int) -> list[dist.P2POp]:
        """Start large sends here, and return those left to torch. `direction` is 0 for activations, 1 for gradients."""
        if self.sends is None or not _are_large(operations):
            return operations
        self.sends[direction].begin(operations)
        return []

    @override
    def _setup_forward_recv_info(self, num_microbatches: int, *args: Any) -> None:
        super()._setup_forward_recv_info(1, *args)  # torch allocates buffers for only one micro-batch
        self.args_recv_info = _copy_receives(self.args_recv_info[0], num_microbatches)

    @override
    def _create_grad_recv_info(self, *args: Any) -> Any:
        receives = super()._create_grad_recv_info(*args)
        _free(receives)
        return receives

    @override
    def backward_weight_one_chunk(self, bwd_chunk_id: int, *args: Any, **options: Any) -> Any:
        self._chunk = bwd_chunk_id
        return super().backward_weight_one_chunk(bwd_chunk_id, *args, **options)

    @override
    def forward_maybe_with_nosync(self, inputs: torch.Tensor) -> torch.Tensor:
        return self.passes.run("forward", self._chunk, partial(self._forward_for_sending, inputs))

    def loss(self, compute: Callable[[], torch.Tensor]) -> torch.Tensor:
        """Return the loss of the micro-batch whose forward pass has just run."""
        return self.passes.run("loss", self._chunk, compute)

    def _forward_for_sending(self, inputs: torch.Tensor) -> torch.Tensor:
        outputs = self._forward_unpadded(inputs, self.unpadded[self._chunk]) if self.unpadded else self._forward(inputs)
        if not self.is_last:
            outputs = cast_outputs(outputs, self._output)
            if not self._output.requires_grad:
                outputs = outputs.detach().clone()
        # After a backward pass torch detaches outputs in place, which it refuses for views.
        return outputs.clone() if outputs is inputs or outputs._is_view() else outputs

    @override
    def backward_maybe_with_nosync(self, backward_type: str, bwd_kwargs: dict, last_backward: bool = False) -> Any:
        """Run a "full", "input" or "weight" pass. Unless `splits_backward`, the "input" pass does all the work."""
        if not self.splits_backward and backward_type == "weight":
            return (), None
        kind = backward_type if self.splits_backward else "full"
        # For a split pass torch wraps the loss in a tuple, where a full backward pass would skip it.
        if kind != backward_type and self.is_last:
            bwd_kwargs = bwd_kwargs | {"stage_output": bwd_kwargs["stage_output"][0]}
        compute = partial(super().backward_maybe_with_nosync, kind, bwd_kwargs, last_backward)
        if kind == "weight":
            # The gradients stay in the weights' `grad`, so `[:0]` drops all of torch's results.
            return self.passes.run(kind, self._chunk, lambda: compute()[:0]), None
        gradients, groups = self.passes.run(kind, self._chunk, compute)
        if kind == "full" and self.is_last:  # torch keeps all losses, and each graph would keep the stage's input
            bwd_kwargs["stage_output"].detach_()
        if gradients[0] is not None:  # the gradient of the stage's input
            self.unreached.discard(self.stage_index)
        if kind == "input":
            gradients = tuple(gradient if gradient is None else gradient.contiguous() for gradient in gradients)
        return gradients, groups

    def _forward(self, inputs: torch.Tensor) -> torch.Tensor:
        autocasting = torch.autocast(self.device.type, self.autocast) if self.autocast else nullcontext()
        with self.watching(self._chunk), self.expecting(self._chunk), autocasting:
            return self.submod(inputs)

    def _forward_unpadded(self, inputs: torch.Tensor, unpadded: Sequence[torch.Tensor]) -> torch.Tensor:
        """Run the module without the padding, and pad its output again unless this is the last stage."""
        if not unpadded:  # the micro-batch is all padding
            return torch.zeros_like(self._output, device=self.device)
        unpadded_input, unpadded_output = unpadded
        region = slice(len(unpadded_input)) if self.is_first else tuple(map(slice, unpadded_input.shape))
        outputs = self._forward(inputs[region])
        if self.is_last:
            return outputs
        padding: list[int] = []  # `pad` takes two numbers for each dimension, and begins with the last dimension
        for full, size in zip(self._output.shape, unpadded_output.shape, strict=True):
            padding = [0, full - size, *padding]
        return pad(cast_outputs(outputs, unpadded_output), padding)

    @override
    def _post_metadata_inference_cleanup(self) -> None:
        """Do nothing, as no shapes were inferred. Torch would drop the gradients that FSDP has accumulated so far."""


def _are_large(operations: Sequence[dist.P2POp]) -> bool:
    return any(operation.tensor.nbytes > KEPT_BYTES for operation in operations)


def _copy_receives(receives: Sequence[Any], micro_batches: int) -> dict[int, tuple]:
    """Return a copy of torch's receive descriptors for each micro-batch, with their buffers freed."""
    _free(receives)
    return {number: tuple(map(copy, receives)) for number in range(micro_batches)}


def _free(receives: Sequence[Any], kept_bytes: int = 0) -> None:
    """Replace receive buffers by expanded scalars, to free them. Autograd keeps the buffers that it needs."""
    for receive in receives:
        if receive.buffer is not None and receive.buffer.nbytes > kept_bytes:
            receive.buffer = receive.buffer.new_empty(()).expand(receive.buffer.shape)


def _allocate(receives: Sequence[Any]) -> None:
    for receive in receives:
        if receive.buffer is not None and not any(receive.buffer.stride()):  # `_free` has left strides of 0
            receive.buffer = receive.buffer.new_empty(receive.buffer.shape)
