"""Sends a vector that changes, as compressed differences from the receivers' estimate u of it.

    sender of x:   q  <-  Q(x - u);   send q;   u  <-  u + q
    receiver:      receive q;   u  <-  u + q

The error of Q in one difference is part of the next one, so that u follows x (Koloskova, Stich and Jaggi, ICML 2019,
Algorithm 1; EF21 of Richtarik, Sokolov and Fatkhullin, NeurIPS 2021, does so with gradients). No other error feedback
is needed. Q must be a contraction, because errors with a large variance would grow.
"""

from abc import ABC, abstractmethod
from typing import override

import torch

from algorithms.parts.compression.compressor import Compressor
from harness.state.stateful import Stateful


class Known(Stateful, ABC):
    """The receivers' estimate of one rank's vector. The sender and all receivers have an equal copy each.

    Attributes:
        vector: the estimate u, shape (n,).
    """

    vector: torch.Tensor

    @abstractmethod
    def encode(self, vector: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        """Encode the vector as a message, and update the estimate as its receivers will."""

    @abstractmethod
    def decode(self, message: torch.Tensor) -> torch.Tensor:
        """Apply a received message. Return the decoded difference, or the vector if it is sent uncompressed."""

    @abstractmethod
    def pulled(self, pull: torch.Tensor) -> None:
        """Subtract `pull`, shape (n,), from the estimate. The sender and all receivers must know `pull`."""


class KnownByDifferences(Known):
    """A vector that is sent by compressed differences. All ranks must begin with the same `vector`."""

    stateful = ("vector",)

    def __init__(self, compressor: Compressor, vector: torch.Tensor) -> None:
        self._compressor = compressor
        self.vector = vector.clone()

    @override
    def encode(self, vector: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        message = self._compressor._encode_as_declared(vector - self.vector, generator)
        self.decode(message)
        return message

    @override
    def decode(self, message: torch.Tensor) -> torch.Tensor:
        difference = self._compressor.decode(message, self.vector)
        self.vector += difference
        return difference

    @override
    def pulled(self, pull: torch.Tensor) -> None:
        self.vector -= pull


class KnownWhole(Known):
    """A vector that is sent uncompressed, so that nothing has to be remembered."""

    def __init__(self, compressor: Compressor, vector: torch.Tensor) -> None:
        self._compressor = compressor
        self.vector = vector

    @override
    def encode(self, vector: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        return self._compressor._encode_as_declared(vector, generator)

    @override
    def decode(self, message: torch.Tensor) -> torch.Tensor:
        """Return the vector, perhaps as a view of the message."""
        self.vector = self._compressor.decode(message, self.vector)
        return self.vector

    @override
    def pulled(self, pull: torch.Tensor) -> None:
        pass


def make_estimate(compressor: Compressor, vector: torch.Tensor) -> Known:
    """Return the initial estimate of a vector, which is equal on the sender and its receivers."""
    return (KnownWhole if compressor.is_exact else KnownByDifferences)(compressor, vector)
