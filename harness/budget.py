"""How long a run trains, and at which sample counts its model is observed."""

import math
from dataclasses import dataclass

from harness.errors import require
from harness.rules import Component, Count, NonNegative, Positive, optional

# the defaults of conf/config.yaml
USUAL_EPOCHS = 10
USUAL_OBSERVATIONS = 40
LONGEST_EPOCHS = 1000  # the most epochs of a run whose only limit is its target
MOST_SAMPLES = 2**30 - 2**20  # the most samples of a run limited only by seconds; a world's counters hold no more
TINY_STEP_FRAC = 0.25  # a last step is left out if it has less than this fraction of a step's samples
DROPPED_FRAC = 0.01  # such a step must also have less than this fraction of the budget
PER_DOUBLING = 4  # a run that may end early records `budget.observations` rows over this many doublings of its samples


@dataclass(frozen=True)
class Budget(Component):
    """The length of the training, and how often the model is observed. The run ends at the first limit reached.

    Args:
        epochs: global samples processed / size of the training set.
        observations: the number of snapshots of the model, evenly spaced in samples.
        steps: the number of batches of each worker if the algorithm is synchronous, else of all workers together.
        tokens: the number of tokens of all workers together.
        seconds: time on the run's own clock.
        until_target: whether the run ends once it has reached its target.
        patience: the number of evaluations in a row without progress in `target.metric` that end the run.
        min_delta: an improvement of that metric is progress only if it exceeds this.
        rounds: the number of steps of a federated server.
    """

    epochs: Positive | None
    observations: Count
    steps: Count | None = None
    tokens: Positive | None = None
    seconds: Positive | None = None
    until_target: bool = False
    patience: Count | None = optional(None)
    min_delta: NonNegative = optional(0.0)
    rounds: Count | None = optional(None)

    def __post_init__(self) -> None:
        super().__post_init__()
        rule = "must be a number, unless budget.steps, tokens, rounds, seconds or until_target is set"
        require(self.limits_samples or self.may_end_early, "budget.epochs", rule, self.epochs)
        rule = "must be a number, since the evaluations that budget.patience counts are spread evenly over the budget"
        require(self.limits_samples or self.patience is None, "budget.epochs", rule, self.epochs)
        rule = "must be 0 unless budget.patience is set"
        require(self.patience is not None or not self.min_delta, "budget.min_delta", rule, self.min_delta)

    @property
    def limits_samples(self) -> bool:
        """Whether the budget sets a maximum number of samples."""
        return (self.epochs, self.steps, self.tokens, self.rounds) != (None, None, None, None)

    @property
    def may_end_early(self) -> bool:
        """Whether the run may end at a time limit, at its target or for lack of progress."""
        return self.seconds is not None or self.until_target or self.patience is not None

    @property
    def has_even_rows(self) -> bool:
        """Whether the evaluation points are evenly spaced in samples."""
        return self.patience is not None or not self.may_end_early

    def most_epochs(
        self, num_samples: int, step_samples: int, tokens_per_sample: int | None, round_samples: float | None = None
    ) -> float:
        """Return the most epochs that the run can take.

        Args:
            num_samples: the size of the training set.
            step_samples: the number of samples in one step, as `steps` counts them.
            round_samples: the mean number of samples in a round; None to leave out the limit of rounds.

        Raises:
            UserError: for a budget of tokens, if the problem's samples have no tokens.

        >>> Budget(None, 40, steps=50).most_epochs(1000, 64, None), Budget(2.0, 40, tokens=8e3).most_epochs(1000, 64, 8)
        (3.2, 1.0)
        """
        rule = "must be null for a problem whose samples have no tokens: use budget.steps or budget.epochs"
        require(self.tokens is None or bool(tokens_per_sample), "budget.tokens", rule, self.tokens)
        limits = [] if self.epochs is None else [self.epochs]
        if self.steps:
            limits.append(self.steps * step_samples / num_samples)
        if self.rounds and round_samples:
            limits.append(self.rounds * round_samples / num_samples)
        if self.tokens and tokens_per_sample:
            limits.append(math.ceil(self.tokens / tokens_per_sample) / num_samples)
        most = MOST_SAMPLES / num_samples
        return min(limits, default=most if self.seconds is not None else min(most, LONGEST_EPOCHS))

    def milestones(self, samples: int, step_samples: int) -> list[int]:
        """Return the sample counts of the evaluation points of a run that has at most `samples` samples.

        If a run may end early, its end is not known, so the points are evenly spaced in the logarithm of the samples.
        With `patience`, which counts evaluations, they stay evenly spaced in samples.

        >>> Budget(1.0, 4).milestones(1000, 10), Budget(1.0, 4, until_target=True).milestones(100, 10)
        ([250, 500, 750, 1000], [10, 20, 40, 80, 100])
        """
        if not self.has_even_rows:
            growth = 2 ** min(PER_DOUBLING / self.observations, 4)  # the factor from one point to the next, at most 16
            return [*space_geometrically(step_samples, growth - 1, samples - 1), samples]
        count = min(self.observations, samples)
        return sorted({round(samples * (i + 1) / count) for i in range(count)})


def drop_tiny_last_step(samples: int, step_samples: int) -> int:
    """Return a budget of samples without its last step, if that step is tiny and a negligible part of the budget.

    Such a step would move the model as far as any other, along a far noisier gradient, and so spoil the final model.

    >>> [drop_tiny_last_step(samples, 64) for samples in (6401, 6432, 65)]
    [6400, 6432, 65]
    """
    rest = samples % step_samples
    return samples - rest if rest < min(TINY_STEP_FRAC * step_samples, DROPPED_FRAC * samples) else samples


def space_geometrically(unit: int, fraction: float, most: int) -> list[int]:
    """Return increasing multiples of `unit` up to `most`. Each grows by one unit, or by up to `fraction` if more.

    >>> space_geometrically(10, 0.5, 150)
    [10, 20, 30, 40, 60, 90, 130]
    """
    multiples = []
    count = 1
    while count * unit <= most:
        multiples.append(count * unit)
        count += max(1, int(count * fraction))
    return multiples
