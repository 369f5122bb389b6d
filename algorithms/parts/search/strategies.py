"""Decides which trial of a search is trained next, and how far, without knowing workers, clocks or models.

    Rungs    n trials share the budget of a rung (a round of training) equally. The best 1 / eta of them go on to the
             next rung, which has the same budget (successive halving; Jamieson and Talwalkar, AISTATS 2016,
             Algorithm 1, with any eta for their 2). One rung alone is grid or random search.
    Asha     A free worker promotes a trial that is among the best 1 / eta of its rung and not promoted yet, looking at
             the highest rung first. Otherwise it begins a new trial (Li et al., MLSys 2020, Algorithm 2, with s = 0).

A trial whose loss is not finite is never promoted.
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from typing import override

from harness.state.stateful import Stateful

ROUNDING = 1e-9  # relative tolerance for floating-point error in the sizes of rungs


@dataclass(frozen=True)
class TrialStretch:
    """A stretch of one trial's training, which one worker runs.

    Args:
        trial: the number of the trial, from 0.
        begin: the number of samples that the trial has trained on before this job.
        end: the number of samples that the trial will have trained on after this job.
    """

    trial: int
    begin: int
    end: int


class Jobs(Stateful, ABC):
    """The jobs of a search, each of which trains one trial further."""

    @property
    @abstractmethod
    def over(self) -> bool:
        """Whether there will be no more jobs, whatever the running jobs report."""

    @abstractmethod
    def next(self) -> TrialStretch | None:
        """Return the next job, or None if that depends on running jobs or there are no more."""

    @abstractmethod
    def report(self, job: TrialStretch, loss: float) -> None:
        """Record the loss with which a job ended."""


class Rungs(Jobs):
    """Rungs with equal budgets, one after the other. All trials of a rung end before the next rung begins.

    Args:
        trials: n, the number of trials.
        reduction: eta, >= 2; None for a single rung.
        budget: the number of samples of all trials together.

    Attributes:
        sizes: the number of trials in each rung.
    """

    stateful = ("_budgets", "_reached", "_queue", "_losses", "_awaited")

    def __init__(self, trials: int, reduction: int | None, budget: int) -> None:
        self.sizes = [trials]
        while reduction is not None and self.sizes[-1] > reduction:
            self.sizes.append(math.ceil(self.sizes[-1] / reduction))
        self._budgets = _divide_evenly(budget, len(self.sizes))  # the samples of each rung that has not begun
        self._reached = dict.fromkeys(range(trials), 0)  # the samples of each trial, once its jobs have run
        self._queue: list[tuple[int, int, int]] = []  # the fields of the waiting jobs; the next job is last
        self._losses: dict[int, float] = {}  # the losses in the current rung, by trial
        self._awaited = 0  # the number of trials in the current rung
        self._begin_rung(range(trials))

    @property
    @override
    def over(self) -> bool:
        return not self._queue and not self._budgets

    @override
    def next(self) -> TrialStretch | None:
        return TrialStretch(*self._queue.pop()) if self._queue else None

    @override
    def report(self, job: TrialStretch, loss: float) -> None:
        self._losses[job.trial] = loss
        if len(self._losses) == self._awaited and self._budgets:
            next_rung = len(self.sizes) - len(self._budgets)
            self._begin_rung(rank_trials(self._losses)[: self.sizes[next_rung]])

    def _begin_rung(self, trials: Sequence[int]) -> None:
        budget = self._budgets.pop(0)
        self._awaited = len(trials)
        self._losses = {}
        if not trials:  # all trials have diverged
            self._budgets.clear()
        for trial, share in zip(trials, _divide_evenly(budget, len(trials)), strict=True):
            self._queue.append((trial, self._reached[trial], self._reached[trial] + share))
            self._reached[trial] += share
        self._queue.reverse()


class Asha(Jobs):
    """Asynchronous successive halving.

    Args:
        least: r, the number of samples of a new trial, >= 1. The samples of every rung are rounded to an integer.
        most: R, the number of samples of the longest trial, >= least.
        reduction: eta, >= 2: the best 1 / eta of a rung's trials are promoted.
        budget: the number of samples of all trials together. The last job may exceed it.
    """

    stateful = ("_losses", "_promoted", "_left", "_begun")

    def __init__(self, least: float, most: float, reduction: int, budget: int) -> None:
        self._ends = list[int]()  # the samples that a trial has trained on at the end of each rung
        end = least
        while end <= most * (1 + ROUNDING):
            self._ends.append(round(end))
            end *= reduction
        self._losses: list[dict[int, float]] = [{} for _ in self._ends]  # by rung, and then by trial
        self._promoted: list[set[int]] = [set() for _ in self._ends]  # the trials that have left each rung
        self._reduction = reduction
        self._left = budget  # the samples that no job has been given yet
        self._begun = 0  # the number of trials so far

    @property
    @override
    def over(self) -> bool:
        return self._left <= 0

    @override
    def next(self) -> TrialStretch | None:
        if self.over:
            return None
        job = self._promote_trial() or self._begin_trial()
        self._left -= job.end - job.begin
        return job

    @override
    def report(self, job: TrialStretch, loss: float) -> None:
        self._losses[self._ends.index(job.end)][job.trial] = loss

    def _promote_trial(self) -> TrialStretch | None:
        for rung in reversed(range(len(self._ends) - 1)):
            for trial in rank_trials(self._losses[rung])[: len(self._losses[rung]) // self._reduction]:
                if trial not in self._promoted[rung]:
                    self._promoted[rung].add(trial)
                    return TrialStretch(trial, self._ends[rung], self._ends[rung + 1])
        return None

    def _begin_trial(self) -> TrialStretch:
        self._begun += 1
        return TrialStretch(self._begun - 1, 0, self._ends[0])


def rank_trials(losses: dict[int, float]) -> list[int]:
    """Return the trials whose loss is finite, ordered by loss and then by number.

    >>> rank_trials({0: 0.5, 1: float("nan"), 2: 0.1, 3: 0.5})
    [2, 0, 3]
    """
    finite = [trial for trial in losses if math.isfinite(losses[trial])]
    return sorted(finite, key=lambda trial: (losses[trial], trial))


def _divide_evenly(amount: int, parts: int) -> list[int]:
    return [amount * (part + 1) // parts - amount * part // parts for part in range(parts)]
