"""Sends a model's buffers with its parameters, for algorithms whose server holds the model that is evaluated.

A server runs no forward pass, so its BatchNorm statistics have to come from the workers. All buffers of the
`state_dict` are sent, uncompressed and in their own dtypes. So are frozen parameters that the forward pass updates.
Messages of a model without buffers are left as they are.
"""

from operator import attrgetter

import torch
from torch import nn

from algorithms.parts.compression.bits import split_bytes
from algorithms.parts.sums import upcast_for_sum
from harness.errors import UserError
from harness.state.buffers import pool_buffers
from harness.state.stateful import Stateful
from harness.state.statistics import find_statistics
from harness.state.watched_parameters import watched_parameters


class SentBuffers(Stateful):
    """Appends a model's buffers to messages, and loads or pools the buffers of received messages.

    Attributes:
        nbytes: the number of bytes that the buffers add to a message.
    """

    stateful = ("_blended",)

    def __init__(self, model: nn.Module) -> None:
        saved = model.state_dict(keep_vars=True)
        watched = watched_parameters()  # detects a model's writes to its own parameters; None outside of a run
        rewritten = watched.rewritten() if watched else ()  # the frozen parameters that forward passes change
        parameters = [(name, parameter) for name, parameter in model.named_parameters() if name in rewritten]
        sent = {}
        for name, tensor in [*model.named_buffers(), *parameters]:
            if name in saved and tensor.layout == torch.strided:  # skips buffers that are not persistent, or sparse
                sent[name] = tensor.detach() if name in rewritten else tensor
        self._model = model if sent else nn.Module()  # keeps no reference to a model of which nothing is sent
        self._sizes = {name: tensor.nbytes for name, tensor in sent.items()}
        self._statistics = find_statistics(model)
        self.nbytes = sum(self._sizes.values())
        self._blended = [upcast_for_sum(buffer.clone()) for buffer in sent.values()]  # the running mean of `blend`
        self._dtypes = [buffer.dtype for buffer in sent.values()]

    def attach(self, message: torch.Tensor) -> torch.Tensor:
        """Return a message with the bytes of a vector, followed by the bytes of the model's buffers."""
        if not self._sizes:
            return message
        return torch.cat([tensor.reshape(-1).view(torch.uint8) for tensor in (message, *self._read_buffers())])

    def load(self, message: torch.Tensor, dtype: torch.dtype) -> torch.Tensor:
        """Load a message's buffers into the model, and return the rest of the message as a vector of `dtype`."""
        if not self._sizes:
            return message
        vector = self.blend(message, weight=1.0)  # this weight replaces the running mean by the message's buffers
        self.commit()
        return vector.view(dtype)

    def blend(self, message: torch.Tensor, weight: float) -> torch.Tensor:
        """Pool a message's statistics, at `weight`, with the earlier ones. Return the message without the buffers.

        All other buffers take the values of the message.
        """
        if not self._sizes:
            return message
        vector, attached = split_bytes(message, len(message) - self.nbytes)
        buffer_bytes = attached.split(list(self._sizes.values()))
        blended = dict(zip(self._sizes, self._blended, strict=True))
        received = {}
        for (name, mean), dtype, data in zip(blended.items(), self._dtypes, buffer_bytes, strict=True):
            received[name] = data.clone().view(dtype).view_as(mean).to(mean.dtype)  # the clone aligns the bytes
        pooled = pool_buffers([received, blended], self._statistics, [weight, 1 - weight]) if weight < 1 else received
        for name, mean in blended.items():
            values = pooled[name]
            if weight < 1 and name in self._statistics:  # a running maximum may begin at -inf, which no mean leaves
                values = torch.where(mean.isfinite(), values, received[name])
            mean.copy_(values)
        return vector

    def commit(self) -> None:
        """Copy the running mean into the model's buffers."""
        for buffer, mean in zip(self._read_buffers(), self._blended, strict=True):
            buffer.copy_(mean)

    def _read_buffers(self) -> list[torch.Tensor]:
        buffers = [attrgetter(name)(self._model).detach() for name in self._sizes]
        for (name, size), buffer in zip(self._sizes.items(), buffers, strict=True):
            if buffer.nbytes != size:
                raise UserError(f"the buffer {name} has changed its size: register it with persistent=False")
        return buffers
