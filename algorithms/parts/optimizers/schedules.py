"""Learning rate schedules, which multiply the base learning rate by a factor.

    e: epochs that all workers have sampled so far, with fraction; E: epochs of the whole run

    factor = ramp(e) * shape(e, E)

    ramp         grows linearly from warmup_start to 1 in the first warmup_epochs (Goyal et al., arXiv:1706.02677, 2.2)
    constant     1
    step_decay   decay^floor(e / every) (Goyal et al., section 5.1: 0.1 every 30 epochs)
    cosine       f + (1 - f) (1 + cos(pi e / E)) / 2 (Loshchilov and Hutter, ICLR 2017, equation 5, without restarts)

An algorithm asks at every step, and native kernels at every chunk of samples: `learning_rate * schedule.at(worker)`.
Workers in lockstep get the same factor.
"""

import math
from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import TYPE_CHECKING

from typing_extensions import override

from harness.rules import Component, Fraction, NonNegative, Positive, UpToOne

if TYPE_CHECKING:
    from harness.core.worker import Worker


@dataclass(frozen=True)
class Schedule(Component, ABC):
    """A learning rate schedule with linear warm-up.

    Args:
        warmup_epochs: the epochs at the beginning in which the factor grows linearly.
        warmup_start: the factor that it grows from.
    """

    warmup_epochs: NonNegative
    warmup_start: Fraction

    @abstractmethod
    def shape(self, epochs: float, total_epochs: float) -> float:
        """Return the factor without warm-up."""

    def factor(self, epochs: float, total_epochs: float) -> float:
        """Return the factor of the learning rate after `epochs` of `total_epochs`.

        >>> [StepDecay(2.0, 0.5, decay=0.1, every=3.0).factor(epochs, 6.0) for epochs in (0, 1, 2, 3)]
        [0.5, 0.75, 1.0, 0.1]
        """
        ramp = 1.0
        if epochs < self.warmup_epochs:
            ramp = self.warmup_start + (1 - self.warmup_start) * epochs / self.warmup_epochs
        return ramp * self.shape(epochs, total_epochs)

    def at(self, worker: "Worker") -> float:
        """Return the factor for the batch that the worker got last."""
        return self.factor(worker.sampler.elapsed_epochs, worker.sampler.total_epochs)


@dataclass(frozen=True)
class Constant(Schedule):
    """A constant learning rate."""

    @override
    def shape(self, epochs: float, total_epochs: float) -> float:
        return 1.0


@dataclass(frozen=True)
class StepDecay(Schedule):
    """A learning rate that decays by a factor at regular intervals.

    Args:
        decay: the factor of each decay.
        every: the epochs between two decays.
    """

    decay: Fraction
    every: Positive

    @override
    def shape(self, epochs: float, total_epochs: float) -> float:
        return self.decay ** math.floor(epochs / self.every)


@dataclass(frozen=True)
class Cosine(Schedule):
    """A learning rate that falls along half a cosine wave until the end of the run.

    Args:
        final: the factor at the end.
    """

    final: UpToOne

    @override
    def shape(self, epochs: float, total_epochs: float) -> float:
        return self.final + (1 - self.final) * (1 + math.cos(math.pi * min(epochs / total_epochs, 1.0))) / 2
