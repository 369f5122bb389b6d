"""Builds a model that is going to be split, so that a rank never holds more of a large one than its own shards.

The constructor is recorded (`harness/state/deferred/`), the model is split on the device "meta", and each rank then
computes its own shards, one parameter at a time. A shard of columns costs as much as the whole parameter.

A user's `build_model` is called with the CPU as its device. Buffers, and tensors and devices that are plain attributes
of modules, are then moved to the worker's device. Tensors inside of lists or closures stay on the CPU.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace

import torch
from torch import nn
from torch.distributed.tensor import DTensor

from algorithms.parts.split_models.local_parameters import LocalParameter, shards_of_dtensor
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.problems.on_meta import on_meta
from harness.state.building import watch
from harness.state.deferred.model import OnMeta, replace_, replace_parameters_


class MetaModel:
    """A rank's model. A large model's parameters stay on "meta" until `fill_`; a small model is built with values.

    Attributes:
        slots: one entry for each module attribute that is a parameter on "meta", frozen ones too. The caller records
            shards in these entries, except FSDP's shards.
    """

    def __init__(self, problem: Problem, worker: Worker) -> None:
        worker.watch.switch_on()  # the checks of a user's model; see `ModelWatch`
        self._device = worker.device
        self.slots = list[LocalParameter]()
        self._built: OnMeta | None = None  # computes the initial values of a large model; None for a small one
        if not problem.is_large:
            self.model = problem.build_model(worker.device, worker.seed)
            return
        with worker.clock.paused():
            self._built = on_meta(problem, worker.seed, worker.device)
            self.model = self._built.model
            watch(self.model, worker.seed, worker.device)  # register it as a model of this rank, for snapshots
        for path, module in self.model.named_modules():
            for attribute, parameter in module.named_parameters(recurse=False, remove_duplicate=False):
                if parameter.is_meta:
                    name = f"{path}.{attribute}".lstrip(".")
                    slot = LocalParameter(name, parameter.shape, offset=0, module=module, attribute=attribute)
                    self.slots.append(slot)

    def fill_(self, held: nn.Module) -> None:
        """Initialise the parameters of `held`, the modules that this rank runs. Call this after they are sharded."""
        modules = set(held.modules())
        unfilled = [slot for slot in self.slots if slot.module in modules and slot.tensor.is_meta]
        slots = list({slot.tensor: slot for slot in unfilled}.values())  # one slot for each tied parameter
        # Allocate memory. For FSDP's DTensors use `_apply`, as `to_empty` does; that would also empty the buffers.
        for slot in slots:
            if not isinstance(slot.tensor, DTensor):
                replace_(slot.tensor, torch.empty_like(slot.tensor, device=self._device))
        if any(isinstance(slot.tensor, DTensor) for slot in slots):
            held._apply(lambda tensor: torch.empty_like(tensor, device=self._device) if tensor.is_meta else tensor)
        for slot in slots:  # write the initial values into that memory
            tensor = slot.tensor.data
            if isinstance(tensor, DTensor):  # FSDP's shards are not recorded in the slot
                slot = replace(slot, shards=[*slot.shards, *shards_of_dtensor(tensor)])
                tensor = tensor.to_local()
            self.fill_shards_([slot], [tensor])

    def fill_shards_(self, parameters: Sequence[LocalParameter], shards: Sequence[torch.Tensor]) -> None:
        """Write the initial values of this rank's shards of a large model into these tensors."""
        if self._built:
            for parameter, shard in zip(parameters, shards, strict=True):
                for piece in parameter.pieces(shard):
                    piece.values.copy_(self._built.initial(parameter.name, piece.offsets, piece.values.shape))

    def set_zeros_(self, parameters: Sequence[nn.Parameter]) -> None:
        """Move parameters from "meta" to the device as zeros that take no memory."""
        for parameter in parameters:
            if parameter.is_meta:
                replace_(parameter, torch.zeros((), dtype=parameter.dtype, device=self._device).expand(parameter.shape))

    @contextmanager
    def with_zeros(self) -> Iterator[None]:
        """Make the model callable within a block, by using zeros for the parameters that are still on "meta"."""
        contents = {slot.tensor: slot.tensor.detach() for slot in self.slots}  # of each parameter, before the zeros
        self.set_zeros_(list(contents))
        yield
        if contents:  # give the parameters their earlier contents back
            replace_parameters_(self.model, lambda _, parameter: contents.get(parameter))
