"""Keeps a tuning from training twice what two of its searches ask for.

A row with one worker takes the steps of the sequential baseline with its batch, and the baseline's search tries the
same batches. Only trials that count epochs are shared, since the two differ in their times.
"""

from collections.abc import Hashable, Sequence
from dataclasses import fields

from harness.commands.tune.cases import TuningRow, baselines_of
from harness.commands.tune.recipe_rows import is_large_batch_training
from harness.runner.advice.tune_command import get_key
from harness.runner.baselines.setups import make_matching_baseline
from harness.runner.baselines.trials import MOST_EPOCHS, stop_at_target
from harness.runner.setup import Setup
from harness.tuning.trials import BATCH, RATE, Result, Trial


class LongestTrials:
    """Remembers the longest trial of each training, whose result may answer other trials."""

    def __init__(self, rows: Sequence[TuningRow]) -> None:
        # For each case whose trials may be shared: a key of what it trains, and its batch size if a trial sets none.
        self._shared: dict[Hashable, tuple[Hashable, int]] = {}
        self._longest: dict[Hashable, tuple[Trial, Result]] = {}  # by the key from `_identify`
        all_rows = [*rows, *baselines_of(rows)]
        timed_cases = {row.case for row in all_rows}
        for row in all_rows:
            counting_case = row.cheap  # the row's run on the quickest simulation, for trials that count epochs
            if counting_case not in timed_cases and _trains_like_baseline(row.setup):
                overrides = tuple(word for word in counting_case.overrides if get_key(word) != BATCH)
                budget_epochs = stop_at_target(row.setup, seed=0, stop_epochs=MOST_EPOCHS).epochs
                self._shared[counting_case] = ((overrides, budget_epochs), row.setup.algorithm.batch_size)

    def add(self, trial: Trial, result: Result) -> None:
        """Remember a trial's result, unless it was refused: another algorithm may accept its settings."""
        if not result.is_refused and self.find_result(trial) is None:
            self._longest[self._identify(trial)] = (trial, result)

    def find_result(self, trial: Trial) -> Result | None:
        """Return the result of an earlier trial to which this one would add nothing; None if there is none."""
        training = self._identify(trial)
        if training not in self._longest:
            return None
        earlier, result = self._longest[training]
        has_held_target = result.reached and not result.is_cut_short
        if has_held_target or trial.stop_epochs <= max(earlier.stop_epochs, result.spent_epochs):  # or it ran as long
            return result
        return None

    def choose_new(self, trials: Sequence[Trial]) -> list[Trial]:
        """Return the trials that have to run next: of each training, the longest one that has no answer yet."""
        longest: dict[Hashable, Trial] = {}
        for trial in trials:
            training = self._identify(trial)
            is_longest = training not in longest or trial.stop_epochs > longest[training].stop_epochs
            if is_longest and self.find_result(trial) is None:
                longest[training] = trial
        return list(longest.values())

    def _identify(self, trial: Trial) -> Hashable:
        """Return a key that is equal for trials that take the same steps."""
        if trial.case not in self._shared:
            return trial
        training, batch_size = self._shared[trial.case]
        settings = {BATCH: batch_size, **dict(trial.settings)}
        return training, frozenset(settings.items()), trial.seed


def _trains_like_baseline(setup: Setup) -> bool:
    """Return whether a run takes the steps of its sequential baseline, given the same batch and learning rate."""
    algorithm = setup.algorithm
    if setup.num_workers > 1 or algorithm.splits_model or not is_large_batch_training(setup):
        return False
    sequential = make_matching_baseline(setup).algorithm
    names = [field.name for field in fields(sequential) if f"algorithm.{field.name}" not in (BATCH, RATE)]
    return all(getattr(algorithm, name, None) == getattr(sequential, name) for name in names)
