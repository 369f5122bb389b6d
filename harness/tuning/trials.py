"""Trials, their results, and searches. A search is a generator that yields trials and receives their results."""

import math
from collections.abc import Callable, Generator, Hashable, Sequence
from dataclasses import dataclass

Settings = tuple[tuple[str, float], ...]  # values by key, such as (("algorithm.learning_rate", 0.5),)
RATE = "algorithm.learning_rate"
BATCH = "algorithm.batch_size"


@dataclass(frozen=True)
class Trial:
    """One training run that ends soon after the target. If it has none, it trains for all its `stop_epochs`.

    Args:
        case: identifies everything about the run except the other fields here.
        stop_epochs: the epoch count at which the trial is given up.
    """

    case: Hashable
    settings: Settings
    seed: int
    stop_epochs: float


@dataclass(frozen=True)
class Result:
    """The result of a trial.

    Args:
        epochs, time_s: the epochs and seconds to the target; infinite if the trial missed it or did not hold it.
        left: the final gap to the target, as a fraction of the initial gap; infinite after an error.
        spent_epochs: the epochs that the trial ran; infinite if a longer trial would get no further.
        error: why the trial diverged, failed or was refused, in one sentence.
        is_refused: whether the trial's settings cannot run at all.
        has_crashed: whether the error is another one than a divergence.
        record: the folder of the trial's record, if it has one.
        is_cut_short: whether the trial reached the target, but was stopped before it could show that it holds it.
        initial, halfway: for a trial without a target, the metric of the initial model, and that halfway through the
            budget on the monotone fit.
    """

    epochs: float = math.inf
    time_s: float = math.inf
    left: float = math.inf
    spent_epochs: float = math.inf
    error: str = ""
    is_refused: bool = False
    record: str = ""
    is_cut_short: bool = False
    initial: float | None = None
    halfway: float | None = None
    has_crashed: bool = False

    @property
    def reached(self) -> bool:
        """Whether the trial reached the target."""
        return self.epochs < math.inf


type Search[Found] = Generator[list[Trial], list[Result], Found]  # `Search[X]` returns an X at its end


def together[Found](searches: Sequence[Search[Found]]) -> Search[list[Found]]:
    """Advance searches side by side, so that their trials can run in parallel, and return what each has found."""
    outcomes: dict[int, Found] = {}  # what the finished searches have returned, by their numbers
    answers: dict[int, list[Result] | None] = dict.fromkeys(range(len(searches)))  # what to send; None starts a search
    while True:
        requests: dict[int, list[Trial]] = {}
        for number, answer in answers.items():
            try:
                requests[number] = next(searches[number]) if answer is None else searches[number].send(answer)
            except StopIteration as end:
                outcomes[number] = end.value
        if not requests:
            return [outcomes[number] for number in range(len(searches))]
        results = iter((yield [trial for trials in requests.values() for trial in trials]))
        answers = {number: [next(results) for _ in trials] for number, trials in requests.items()}


def driven[Found](search: Search[Found], run: Callable[[list[Trial]], list[Result]]) -> Found:
    """Run the trials of a search, and return what it has found."""
    try:
        trials = next(search)
        while True:
            trials = search.send(run(trials))
    except StopIteration as end:
        outcome: Found = end.value
        return outcome
