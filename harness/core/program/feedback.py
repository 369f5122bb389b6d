"""The evaluations that steer a run: those of a scheduler such as `ReduceLROnPlateau`, and those of `budget.patience`.

    all workers   step | barrier | the clock stops: evaluate, and tell every worker the metrics | step

Real workers evaluate their model themselves (`evaluating_observer.py`). Simulated ones wait for the runner
(`waiting_observer.py`). Checkpoints hold the values so far, from which a resumed run comes to the same decisions.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

Evaluations = Sequence[tuple[int, float]]  # the sample count and the metric's value at each evaluation


@dataclass(frozen=True)
class Patience:
    """The rule that ends a run whose metric makes no progress, as `EarlyStopping` of Keras and Lightning does.

    Args:
        evaluations: the number of evaluations in a row without progress that end the run.
        rises: whether larger values of the metric are better.
        min_delta: a value is progress if it beats the last value that was progress by more than this.
    """

    evaluations: int
    metric: str
    rises: bool
    min_delta: float

    def find_last_progress(self, evaluations: Iterable[tuple[int, float]]) -> int | None:
        """Return the sample count of the last progress if the patience has run out, and otherwise None.

        >>> [Patience(count, "loss", False, 0.1).find_last_progress(enumerate([5, 4, 3.95, 4, 3])) for count in (2, 3)]
        [1, None]
        """
        best = math.inf
        best_samples = 0
        waited = 0
        for samples, value in evaluations:
            cost = -value if self.rises else value
            waited += 1
            if cost < best - self.min_delta:
                best = cost
                best_samples = samples
                waited = 0
            if waited >= self.evaluations:
                return best_samples
        return None


class Feedback:
    """The values that some metrics have had in the evaluations of a run. The initial model's do not count.

    Attributes:
        evaluations: the values so far, by the name of their metric.
        is_out_of_patience: whether these values end the run.
    """

    def __init__(self, metrics: Sequence[str], patience: Patience | None) -> None:
        self.evaluations: dict[str, list[tuple[int, float]]] = {name: [] for name in metrics}
        self._patience = patience if patience is not None and patience.metric in metrics else None
        self.is_out_of_patience = False

    def add_evaluation(self, samples: int, metrics: Mapping[str, float]) -> None:
        """Record the metrics after this many samples. Evaluations of the same step count once."""
        for name, history in self.evaluations.items():
            if name in metrics and samples > (history[-1][0] if history else 0):
                history.append((samples, metrics[name]))
        self._judge_progress()

    def restore_evaluations(self, saved: Mapping[str, Evaluations]) -> None:
        """Continue after the evaluations of a checkpoint."""
        for name in self.evaluations:
            self.evaluations[name] = [(samples, value) for samples, value in saved.get(name, ())]
        self._judge_progress()

    def _judge_progress(self) -> None:
        if self._patience is not None:
            last_progress = self._patience.find_last_progress(self.evaluations[self._patience.metric])
            self.is_out_of_patience = last_progress is not None
