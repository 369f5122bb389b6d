"""Estimates how many trials a tuning needs in all, so that its progress can show the time left."""

from collections import Counter
from collections.abc import Hashable, Sequence

from harness.commands.tune.cases import Case, TuningRow
from harness.tuning.trials import BATCH, Trial

BASELINE = 28  # the usual number of trials in the search for a baseline's settings
ROW = 16  # that number for a row that tunes its learning rate, and perhaps its batch size
OTHER = 8  # the further trials for each other setting that a row tunes
UNFINISHED = 3  # a search that has exceeded its usual number is expected to need this many more


class Forecast:
    """Counts the trials that have ended, and those that the unfinished searches will probably ask for."""

    def __init__(self) -> None:
        self._ended: set[Trial] = set()
        self._asked: set[Trial] = set()
        self._searches: list[tuple[TuningRow, int]] = []  # the unfinished rows, with their usual numbers of trials
        self._final_runs = 0

    def plan(self, rows: Sequence[TuningRow], final_runs: int) -> None:
        """Expect a search for each row, and then the final runs."""
        self._final_runs = final_runs
        self._searches = []
        for row in rows:
            num_others = sum(key != BATCH for key, _ in row.question.others)
            self._searches.append((row, BASELINE if row.case.is_sequential else ROW + OTHER * num_others))

    def finish(self, row: TuningRow) -> None:
        """Expect no further trial of a row's search."""
        self._searches = [search for search in self._searches if search[0] is not row]

    def ask(self, trials: Sequence[Trial]) -> None:
        """Count trials that a search has asked for."""
        self._asked.update(trials)

    def end(self, trial: Trial) -> None:
        """Count a trial as ended, in this process or before the tuning was resumed."""
        self._ended.add(trial)

    @property
    def done(self) -> int:
        """The number of trials that have ended."""
        return len(self._ended)

    @property
    def total(self) -> int:
        """The estimated number of all trials. Rows that share their trials count once."""
        num_asked = Counter(trial.case for trial in self._asked)
        left: dict[Hashable, int] = {  # the trials that each search has yet to ask for
            row.cheap: max(UNFINISHED, expected - num_asked[row.cheap]) for row, expected in self._searches
        }
        final_runs = sum(count for case, count in num_asked.items() if isinstance(case, Case) and case.folder)
        return len(self._asked) + sum(left.values()) + max(0, self._final_runs - final_runs)
