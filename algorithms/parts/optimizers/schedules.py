"""Learning rate schedules, which multiply the base learning rate by a factor.

    e: epochs that all workers have sampled so far, with fraction; E: epochs of the whole run

    factor = ramp(e) * shape(e, E)

    ramp         grows linearly from warmup_start to 1 in the first warmup_epochs (Goyal et al., arXiv:1706.02677, 2.2)
    constant     1
    step_decay   decay^floor(e / every) (Goyal et al., section 5.1: 0.1 every 30 epochs)
    inverse_time (1 + e / offset_epochs)^-power: 1/t (Robbins and Monro 1951), or 1/sqrt(t) with a power of 0.5
    cosine       f + (1 - f) (1 + cos(pi e / E)) / 2 (Loshchilov and Hutter, ICLR 2017, equation 5, without restarts)
    linear       falls in a line from 1 at the end of the warm-up to f
    wsd          stays 1, and falls to f in the last part of the run (Hu et al., arXiv:2404.06395)

Schedulers of torch are in torch_schedulers.py.

An algorithm computes its learning rate at every step, and a native kernel at every chunk of samples: `learning_rate *
schedule.at(worker)`. Workers in lockstep get the same factor.
"""

import math
from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import Literal, override

from harness.rules import BelowOne, Component, Fraction, NonNegative, Positive, UpToOne
from harness.state.parts import copy_part
lazy from harness.core.worker import Worker


@dataclass(frozen=True)
class Schedule(Component, ABC):
    """A learning rate schedule with linear warm-up. A subclass needs only `shape`.

    Args:
        warmup_epochs: the number of initial epochs in which the factor grows linearly.
        warmup_start: the factor at the start of the warm-up.
    """

    warmup_epochs: NonNegative
    warmup_start: UpToOne

    @property
    def follows_budget(self) -> bool:
        """Whether the factor depends on the length of the run."""
        short = copy_part(self)  # a user's `shape` may keep state, which training must find untouched
        long = copy_part(self)
        return any(short.shape(part, 1.0) != long.shape(part, 1e3) for part in (0.1, 0.5, 0.99, 1.0))

    @abstractmethod
    def shape(self, epochs: float, total_epochs: float) -> float:
        """Return the factor without warm-up."""

    def factor(self, epochs: float, total_epochs: float) -> float:
        """Return the factor of the learning rate after `epochs` of `total_epochs`.

        >>> [StepDecay(2.0, 0.5, decay=0.1, every=3.0).factor(epochs, 6.0) for epochs in (0, 1, 2, 3)]
        [0.5, 0.75, 1.0, 0.1]
        """
        return self.ramp(epochs, total_epochs) * self.shape(epochs, total_epochs)

    def ramp(self, epochs: float, total_epochs: float) -> float:
        """Return the factor of the warm-up."""
        warmup = self.end_of_warmup(total_epochs)
        return self.warmup_start + (1 - self.warmup_start) * epochs / warmup if epochs < warmup else 1.0

    def end_of_warmup(self, total_epochs: float) -> float:
        """Return the epoch at which the warm-up ends."""
        return self.warmup_epochs

    def at(self, worker: Worker) -> float:
        """Return the learning rate factor for the worker's latest batch."""
        return self.factor(worker.sampler.elapsed_epochs, worker.sampler.total_epochs)

    def after(self, worker: Worker, epochs: float, total_epochs: float) -> float:
        """Return the factor for a rank that counts epochs itself, as a server does."""
        return self.factor(epochs, total_epochs)

    def chunk_size(self, most: int, num_samples: int) -> int:
        """Return how many samples, up to `most`, a native kernel may take at one learning rate."""
        return most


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
        every: the number of epochs between two decays.
    """

    decay: Fraction
    every: Positive

    @override
    def shape(self, epochs: float, total_epochs: float) -> float:
        return self.decay ** math.floor(epochs / self.every)


@dataclass(frozen=True)
class InverseTime(Schedule):
    """A learning rate that falls as a power of the time.

    Args:
        offset_epochs: the epochs that are added to the time, so that the factor begins at 1.
        power: 1 for a rate that falls as 1/t, and 0.5 for 1/sqrt(t).

    >>> [InverseTime(0.0, 0.1, offset_epochs=2.0, power=1.0).factor(epochs, 9.0) for epochs in (0, 2, 6)]
    [1.0, 0.5, 0.25]
    """

    offset_epochs: Positive
    power: Positive

    @override
    def shape(self, epochs: float, total_epochs: float) -> float:
        return (1 + epochs / self.offset_epochs) ** -self.power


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


@dataclass(frozen=True)
class Linear(Schedule):
    """A learning rate that falls linearly from the end of the warm-up to the end of the run.

    Args:
        warmup_frac: the fraction of the run that is added to `warmup_epochs`.
        final: the factor at the end.

    >>> [Linear(0.0, 0.0, warmup_frac=0.2, final=0.0).factor(epochs, 10.0) for epochs in (0, 1, 2, 6, 10)]
    [0.0, 0.5, 1.0, 0.5, 0.0]
    """

    warmup_frac: BelowOne
    final: UpToOne

    @property
    @override
    def follows_budget(self) -> bool:
        return True

    @override
    def end_of_warmup(self, total_epochs: float) -> float:
        return self.warmup_epochs + self.warmup_frac * total_epochs

    @override
    def shape(self, epochs: float, total_epochs: float) -> float:
        return 1 - (1 - self.final) * _compute_progress(epochs, self.end_of_warmup(total_epochs), total_epochs)


@dataclass(frozen=True)
class WarmupStableDecay(Linear):
    """A learning rate that stays constant after the warm-up, and falls in the last part of the run.

    Args:
        decay_frac: the fraction of the run, at its end, in which the learning rate falls.
        decay_shape: the shape of the decay, named as in `transformers.get_wsd_schedule`.
    """

    decay_frac: Fraction
    decay_shape: Literal["linear", "cosine", "1-sqrt"]

    @override
    def shape(self, epochs: float, total_epochs: float) -> float:
        begin = max((1 - self.decay_frac) * total_epochs, self.end_of_warmup(total_epochs))
        done = _compute_progress(epochs, begin, total_epochs)
        fallen = {"linear": done, "cosine": (1 - math.cos(math.pi * done)) / 2, "1-sqrt": math.sqrt(done)}
        return 1 - (1 - self.final) * fallen[self.decay_shape]


def _compute_progress(epochs: float, begin: float, end: float) -> float:
    """Return the fraction of the way from `begin` to `end` that is done, in [0, 1]."""
    if epochs - begin <= 1e-12 * end:  # a square root would amplify a rounding error at the start of the decay
        return 0.0
    return 1.0 if epochs >= end else (epochs - begin) / (end - begin)
