"""Trials, their results, and searches. A search is a generator that yields trials and receives their results."""

import math
from collections.abc import Callable, Generator, Hashable, Sequence
from dataclasses import dataclass, fields
from typing import Any, Literal

Settings = tuple[tuple[str, float], ...]  # values by key, such as (("algorithm.learning_rate", 0.5),)
Curve = tuple[tuple[float, float], ...]  # (epochs, the target's metric) of each evaluation, from the initial model on
RATE = "algorithm.learning_rate"
BATCH = "algorithm.batch_size"
EPOCHS = "budget.epochs"  # a trial has this setting if its schedule follows the budget, and the search may choose that
TIMED_RATE = 1e-9  # the learning rate of a trial that need not learn, at which no model diverges
SEEDS = (10_001, 10_002, 10_003)  # the seeds of trials; the reported runs have other seeds


@dataclass(frozen=True)
class Trial:
    """One short training.

    Args:
        case: identifies everything about the run except the other fields here.
        stop_epochs: the epoch count at which the trial is given up.
        kind: a "race" ends soon after the target. A "curve" ignores the target, and ends early if it has become flat.
            A "timing" is not evaluated, and takes only a few steps on the hardware of its case.
        first_epochs: the model is not evaluated before this epoch count, apart from the initial one.
        hurdle: (epochs, value). A race is given up at these epochs, unless its metric has passed that value.
        metric: the metric of a curve; "" for that of the case's target.
    """

    case: Hashable
    settings: Settings
    seed: int
    stop_epochs: float
    kind: Literal["race", "curve", "timing"] = "race"
    first_epochs: float = 0.0
    hurdle: tuple[float, float] | None = None
    metric: str = ""


@dataclass(frozen=True)
class Result:
    """The result of a trial.

    Args:
        epochs, time_s: the epochs and seconds to the target; infinite if the trial missed it or did not hold it. For a
            timing, the epochs that were timed, and their seconds.
        left: the final gap to the target, as a fraction of the initial gap; infinite after an error.
        spent_epochs: the epochs that the trial ran; infinite if a longer trial would get no further.
        error: why the trial diverged, failed or was refused, in one sentence.
        is_refused: whether the trial's settings cannot run at all.
        has_crashed: whether the error is another one than a divergence.
        record: the folder of the trial's record, if it has one.
        is_cut_short: whether the trial reached the target, but was stopped before it could show that it holds it.
        curve: its evaluations; none after an error.
        samples: the samples that it has trained on.
    """

    epochs: float = math.inf
    time_s: float = math.inf
    left: float = math.inf
    spent_epochs: float = math.inf
    error: str = ""
    is_refused: bool = False
    record: str = ""
    is_cut_short: bool = False
    has_crashed: bool = False
    curve: Curve = ()
    samples: int = 0

    @property
    def reached(self) -> bool:
        """Whether the trial reached the target."""
        return self.epochs < math.inf

    @property
    def epoch_s(self) -> float:
        """The seconds of an epoch; infinite if they are not known."""
        return self.time_s / self.epochs if self.reached else math.inf


type Search[Found] = Generator[list[Trial], list[Result], Found]  # `Search[X]` returns an X at its end


def build_from(cls: Any, entry: dict[str, Any]) -> Any:
    """Build a trial, its case or its result from those of its fields that a line of a journal has."""
    return cls(**{field.name: _decode_value(entry[field.name]) for field in fields(cls) if field.name in entry})


def _decode_value(value: Any) -> Any:
    if isinstance(value, list):
        return tuple(map(_decode_value, value))
    return math.inf if value == "inf" else value


def run_one(trial: Trial) -> Search[Result]:
    """Ask for one trial, and return its result."""
    (result,) = yield [trial]
    return result


def round_epochs(epochs: float) -> float:
    """Return a length with three digits, so that a repeated search asks for exactly the same trials."""
    return float(f"{epochs:.3g}")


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
