"""Error feedback: the compression error of a vector is added to the next one.

    x_t  <-  g_t + e_t;   send Q(x_t);   e_{t+1}  <-  x_t - Q(x_t)

(Stich, Cordonnier and Jaggi, NeurIPS 2018, Algorithm 1; Karimireddy et al., ICML 2019, Algorithm 2.) The sum of all
messages plus e equals the sum of all vectors, so errors are delayed and not lost. In the papers g is a gradient times
the learning rate. In `all_reduce` it is the gradient itself, which is equivalent while the learning rate is constant. Q
must be a contraction, because the errors of an unbiased Q with a large variance would grow.
"""

from __future__ import annotations

import torch

from harness.errors import require
from harness.state.stateful import Stateful
lazy from algorithms.parts.compression.compressor import Compressor


class ErrorFeedback(Stateful):
    """Accumulates the compression error of a sender's vectors.

    Args:
        decay: multiplies the residual before each vector, so that old errors are forgotten.

    Attributes:
        residual: the accumulated error e, shaped like the vectors; None before the first vector.

    >>> feedback = ErrorFeedback()
    >>> corrected = feedback.corrected(torch.tensor([1.0, 4.0]))
    >>> feedback.record(corrected, torch.tensor([0.0, 4.0]))
    >>> feedback.corrected(torch.tensor([1.0, 1.0]))
    tensor([2., 1.])
    """

    stateful = ("residual",)

    def __init__(self, decay: float = 1.0) -> None:
        self.residual: torch.Tensor | None = None
        self._decay = decay

    def corrected(self, vector: torch.Tensor) -> torch.Tensor:
        """Return the vector plus the residual, which is to be sent now."""
        return vector.clone() if self.residual is None else vector.add(self.residual, alpha=self._decay)

    def add_(self, vector: torch.Tensor) -> torch.Tensor:
        """Add the vector to the residual in place, and return the residual. The caller subtracts what it sends."""
        if self.residual is None:
            self.residual = vector.clone()
            return self.residual
        return torch.add(vector, self.residual, alpha=self._decay, out=self.residual)

    def record(self, corrected: torch.Tensor, heard: torch.Tensor) -> None:
        """Store the new residual: `corrected` minus `heard`, the vector that the receivers decode."""
        self.residual = corrected - heard


class Sender(Stateful):
    """Encodes a sequence of one rank's vectors for the same receivers.

    Args:
        generator: this rank's random number generator.
        error_feedback: whether the compression error is added to the next vector.
        decay: multiplies the residual before each vector.
    """

    stateful = ("feedback",)

    def __init__(
        self, compressor: Compressor, generator: torch.Generator, error_feedback: bool, decay: float = 1.0
    ) -> None:
        self._compressor = compressor
        self._generator = generator
        self.feedback = ErrorFeedback(decay) if error_feedback else None

    def encode(self, vector: torch.Tensor) -> torch.Tensor:
        """Return the next message, uint8. The vector is not changed."""
        if self.feedback is None:
            return self._compressor._encode_as_declared(vector, self._generator)
        corrected = self.feedback.corrected(vector)
        message = self._compressor._encode_as_declared(corrected, self._generator)
        self.feedback.record(corrected, self._compressor.decode(message, corrected))
        return message

    def decode(self, message: torch.Tensor, like: torch.Tensor) -> torch.Tensor:
        """Return the vector in a message of this sender, or of an equal one on another rank."""
        return self._compressor.decode(message, like)


def require_contraction(unbiased: bool, error_feedback: bool) -> None:
    """Refuse to feed back the errors of an unbiased compressor, which would grow."""
    rule = (
        "must be false with error feedback, whose errors would grow: set algorithm.compression.unbiased=false, or "
        "algorithm.compression.error_feedback=false (except in choco_sgd, elastic_averaging, stochastic_gradient_push)"
    )
    require(not (unbiased and error_feedback), "unbiased", rule, unbiased)
