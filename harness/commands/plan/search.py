"""Simulates layouts in the order of their estimates, until no other one promises to be among the best."""

import math
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import islice
from typing import Any

from harness.commands.plan.effort import budget
from harness.commands.plan.estimates import Estimates
from harness.commands.plan.layouts import Candidate, layouts
from harness.commands.plan.model import MORE_SAMPLES, Model, on_one_gpu, probe
from harness.commands.plan.preference import USUAL_ERROR, Standing, preferred
from harness.commands.plan.question import PlanQuestion
from harness.commands.plan.simulation import Prediction, refusal
from harness.commands.plan.workers import Predict, count_workers, predicting
from harness.errors import UserError
from harness.terminal.progress import Progress

MOST_SIMULATED = 12  # simulations of a search, unless more layouts are to be printed, or too few fit
MOST_GPUS = 2**14  # the largest cluster that is tried if nothing fits
_MARGIN = 0.97  # factor of an estimated time, which allows for estimates that are a little too slow
_HOPELESS = 1.5  # a layout that is estimated to need this many times a GPU's memory is not looked at again
_CLEARLY = 0.03  # the fraction by which an estimate must beat all others to deserve more effort (see effort.py)
_LARGEST = 0.6  # the fraction of the remaining effort that a layout may take if it promises to be the fastest by far
_CHOICES = 64  # how many of the most promising layouts may be simulated next
_UNLIKE = 6  # among this many of the best, a layout is preferred if no other of its family is being simulated
_FRUGAL = 4  # how many of the smallest layouts are simulated before a cluster counts as too small


@dataclass
class Found:
    """The result of a search.

    Attributes:
        total: the number of layouts.
        refused: how many of them cannot be run or predicted, by the reason.
        larger: if nothing fits, the question for the fewest GPUs on which a layout does, and that layout's prediction.
        logits_bytes: if nothing fits, the estimated memory of the logits in the layout that lacks the least.
        passed_over: a layout that may be faster than all simulated ones, but was beyond the search's effort.
    """

    total: int
    simulated: list[Prediction] = field(default_factory=list)
    refused: Counter[str] = field(default_factory=Counter)
    larger: tuple[PlanQuestion, Prediction] | None = None
    logits_bytes: float = 0.0
    passed_over: Candidate | None = None

    @property
    def nearest(self) -> Prediction:
        """The simulated layout that leaves the most memory free, or lacks the least."""
        return min(self.simulated, key=lambda prediction: prediction.missing_bytes)

    @property
    def fitting(self) -> list[Prediction]:
        """The simulated layouts that fit, the best first (preference.py)."""
        fit = [prediction for prediction in self.simulated if prediction.missing_bytes <= 0]
        error_frac = min(fit, key=lambda prediction: prediction.step_s).tie_frac if fit else 0.0
        order = preferred([prediction.standing for prediction in fit], error_frac)
        return [fit[index] for index in order]


def search(question: PlanQuestion, top: int, everything: bool, progress: Progress) -> Found:
    """Find the `top` fastest layouts; with `everything`, simulate all that may fit.

    Raises:
        UserError: if no layout can be predicted.
    """
    for notice in question.setup.problem.notices():
        progress.say(f"note: {notice}")
    allowed = _Allowed()
    outcome = Found(0)
    if not (left := allowed.of(question, outcome)):
        raise _explain_no_layout(question, outcome)
    kinds = list(dict.fromkeys(layout.checkpointing for layout in left))
    probes = [probe(MORE_SAMPLES, kinds[0]), *(probe(1, kind) for kind in kinds)]
    most = len(left) if everything else min(len(left), max(MOST_SIMULATED, 2 * top))
    with progress.phase("plan", len(probes) + most, of="simulations at most", rate="") as update:
        update(0)
        with predicting(question) as predict_all:
            results = list(predict_all([(on_one_gpu, layout) for layout in probes]))
            for probed in results:
                if isinstance(probed, str):  # the reason why the probe has failed
                    raise UserError(probed)
            larger, *others = (probed for probed in results if isinstance(probed, Prediction))
            estimates = Estimates(Model(question, dict(zip(kinds, others, strict=True)), larger))
            done = partial(_advance, update, len(probes), outcome, most)
            _LayoutSearch(question, estimates, predict_all, outcome, left, done).simulate_fastest(top, most, everything)
            if not outcome.simulated:
                raise _explain_no_layout(question, outcome)
            if not outcome.fitting:
                outcome.logits_bytes = estimates.peak(outcome.nearest.layout).logits_bytes
                outcome.larger = _find_fewest_gpus(question, estimates, predict_all, allowed, done)
    return outcome


def _advance(update: Callable[[int], None], probes: int, outcome: Found, most: int) -> None:
    update(probes + min(len(outcome.simulated), most))


class _Allowed:
    """Finds the layouts that `twinclock run` accepts. Each degree of an axis is checked once."""

    def __init__(self) -> None:
        self._reasons: dict[tuple, str] = {}

    def of(self, question: PlanQuestion, found: Found) -> list[Candidate]:
        allowed = []
        for layout in layouts(question):
            found.total += 1
            if reason := self._find_refusal(question, layout.tensor, layout.context, layout.pipeline):
                found.refused[reason] += 1
            else:
                allowed.append(layout)
        return allowed

    def _find_refusal(self, question: PlanQuestion, tensor: int, context: int, pipeline: int) -> str:
        if pipeline > 2 and question.searches("mesh.pipeline"):  # if any pipeline is refused, the shortest one is
            pipeline = 2
        for key in ((tensor, 1, 1), (1, 1, pipeline), (1, context, 1)):
            if key not in self._reasons:
                tensors, contexts, ranks = key  # at most one of these degrees is above 1
                smallest = Candidate(1, tensors, ranks, 1, ranks, "none", False, context=contexts)
                self._reasons[key] = refusal(question.with_gpus(smallest.gpus), smallest)
            if self._reasons[key]:
                return self._reasons[key]
        return ""


@dataclass
class _LayoutSearch:
    """The search on one cluster. It reads results in the order in which they were started, so it is reproducible."""

    question: PlanQuestion
    estimates: Estimates
    predict_all: Predict
    found: Found  # receives the results
    left: list[Candidate]  # the layouts that have been neither started nor refused
    done: Callable[[], None]  # called after each simulation, to advance the progress bar
    _running: deque[tuple[Candidate, Iterator[Prediction | str]]] = field(default_factory=deque)

    def simulate_fastest(self, top: int, most: int, everything: bool) -> None:
        """Keep the pool busy with promising layouts. If none of them fits, try those that need the least memory."""
        at_once = max(2, count_workers()) + 1
        limit_bytes = _HOPELESS * self._limit_bytes(is_pipeline=True)
        hopeful = [layout for layout in self.left if sum(self.estimates.peak(layout)[:2]) <= limit_bytes]
        while True:
            while len(self._running) < at_once:
                next_layout = self._choose_any(hopeful) if everything else self._choose_next(hopeful, top, most)
                if next_layout is None:
                    break
                self._start(next_layout)
            if not self._running:
                break
            self._finish()
        if self.found.fitting:
            self.found.passed_over = self._find_passed_over(hopeful)
        else:
            self.simulate_most_frugal(self.left)

    def simulate_most_frugal(self, among: Sequence[Candidate]) -> None:
        """Simulate the layouts of the least memory, until one fits."""
        for _ in range(_FRUGAL // 2):  # each round simulates two layouts
            ranked = sorted(self._select_untried(among), key=self.estimates.memory_bytes)
            for _ in range(0 if self.found.fitting else min(2, len(ranked))):
                ranked.remove(layout := self._choose_new_family(ranked))
                self._start(layout)
            while self._running:
                self._finish()

    def may_fit(self, among: Sequence[Candidate]) -> list[Candidate]:
        """Return the layouts that are estimated to fit."""
        limits = {is_pipeline: self._limit_bytes(is_pipeline) for is_pipeline in (False, True)}
        return [layout for layout in among if self.estimates.memory_bytes(layout) <= limits[layout.pipeline > 1]]

    def _limit_bytes(self, is_pipeline: bool) -> float:
        """Return the memory of a GPU. Only a pipeline gives different GPUs different loads."""
        return (max if is_pipeline else min)(device.memory_bytes for device in self.question.hardware.devices)

    def _select_untried(self, among: Sequence[Candidate]) -> list[Candidate]:
        left = set(self.left)
        return [layout for layout in among if layout in left]

    def _choose_any(self, among: Sequence[Candidate]) -> Candidate | None:
        return next(iter(self.may_fit(self._select_untried(among))), None)

    def _list_begun(self) -> list[Candidate]:
        return [*(prediction.layout for prediction in self.found.simulated), *(layout for layout, _ in self._running)]

    def _choose_next(self, among: Sequence[Candidate], top: int, most: int) -> Candidate | None:
        """Return the most promising layout that the search can afford; None if it should not simulate another now."""
        begun = self._list_begun()
        lacking = top - len(self.found.fitting) - len(self._running)  # how many more are needed to print `top` layouts
        limit = 2 * most if lacking > 0 else most
        if len(begun) >= limit or not (ranked := self._list_promising(among, top)):
            return None
        effort = self.estimates.effort
        effort_left = budget(self.question, top) - sum(map(effort, begun))
        cheapest = min(ranked, key=effort)
        allowance = min(effort_left, 2 * effort_left / max(1, lacking))
        affordable = [layout for layout in ranked if effort(layout) <= allowance]
        # A layout that is clearly faster than all simulated and affordable ones may take more than the allowance.
        beaten_s = min([*self._times_s()[:1], *map(self._estimate_s, affordable)], default=math.inf) / (1 + _CLEARLY)
        for layout in ranked:
            if effort(layout) <= _LARGEST * effort_left and self._estimate_s(layout) < beaten_s:
                return layout
        if affordable:
            return self._choose_new_family(affordable[:_UNLIKE])
        return cheapest if lacking > 0 else None

    def _find_passed_over(self, among: Sequence[Candidate]) -> Candidate | None:
        """Return the layout that promises the most, if it may be clearly faster than all that were simulated."""
        best = min(self.may_fit(self._select_untried(among)), key=self._estimate_s, default=None)
        return best if best and self._estimate_s(best) * (1 + 2 * _CLEARLY) < self._times_s()[0] else None

    def _times_s(self) -> list[float]:
        """Return the steps of the layouts that fit, and the estimates of those being simulated, in ascending order."""
        running_s = (self._estimate_s(layout) for layout, _ in self._running)
        return sorted([*(prediction.step_s for prediction in self.found.fitting), *running_s])

    def _list_promising(self, among: Sequence[Candidate], top: int) -> list[Candidate]:
        """Return the untried layouts, best first, that may be among the `top` fastest, or may win a tie for first."""
        fitting = self.found.fitting
        times_s = self._times_s()
        bound_s = times_s[top - 1] / _MARGIN if len(times_s) >= top else math.inf
        first = fitting[0].standing if fitting else Standing(math.inf, 0.0)
        error_frac = fitting[0].tie_frac if fitting else USUAL_ERROR
        tie_s = min((prediction.standing for prediction in fitting), default=first).rivals_s(error_frac)
        standings = {}
        for layout in self.may_fit(self._select_untried(among)):
            standing = self._estimate_standing(layout)
            if standing.step_s < bound_s or (standing.step_s <= tie_s and standing.among_ties < first.among_ties):
                standings[layout] = standing
        candidates = list(standings)
        order = preferred(list(standings.values()), error_frac)
        return [candidates[index] for index in islice(order, _CHOICES)]

    def _estimate_standing(self, layout: Candidate) -> Standing:
        used_frac = self.estimates.memory_bytes(layout) / self._limit_bytes(layout.pipeline > 1)
        return Standing(self._estimate_s(layout), 1 - used_frac, **self._find_risks(layout))

    def _find_risks(self, layout: Candidate) -> dict[str, Any]:
        network_s = self.estimates.network_s(self.question, layout)
        return {"network_s": network_s, "has_slow_pipeline": layout.pipeline > 1 and self.question.doubts_pipelines}

    def _estimate_s(self, layout: Candidate) -> float:
        return self.estimates.step_s(self.question, layout)

    def _choose_new_family(self, ranked: Sequence[Candidate]) -> Candidate:
        """Return the first layout of a family that is not running, since a running one will correct its estimates."""
        running = {_get_family(layout) for layout, _ in self._running}
        return next((layout for layout in ranked if _get_family(layout) not in running), ranked[0])

    def _start(self, layout: Candidate) -> None:
        self.left.remove(layout)
        change = partial(PlanQuestion.with_gpus, gpus=self.question.gpus)
        self._running.append((layout, self.predict_all([(change, layout)])))

    def _finish(self) -> None:
        layout, results = self._running.popleft()
        if isinstance(result := next(results), str):  # a refusal holds for the layout's whole family
            others = [other for other in self.left if _get_family(other) != _get_family(layout)]
            self.found.refused[result] += 1 + len(self.left) - len(others)
            self.left[:] = others
        else:
            self.found.simulated.append(replace(result, **self._find_risks(layout)))
            self.estimates.learn(self.question, result)
        self.done()


def _get_family(layout: Candidate) -> tuple:
    """Return the key of a layout's family, whose members differ only in micro-batches, checkpointing and ZeRO-1."""
    return layout.tensor, layout.pipeline, layout.sharding == "full", layout.stages, layout.context, layout.expert


def _find_fewest_gpus(
    question: PlanQuestion, estimates: Estimates, predict_all: Predict, allowed: _Allowed, done: Callable[[], None]
) -> tuple[PlanQuestion, Prediction] | None:
    """Return the smallest larger cluster on which a layout is found to fit, with that layout."""
    for gpus in _list_larger_clusters(question):
        larger = question.with_gpus(gpus)
        left = allowed.of(larger, outcome := Found(0))
        search = _LayoutSearch(larger, estimates, predict_all, outcome, left, done)
        search.simulate_most_frugal(search.may_fit(left))
        if outcome.fitting:
            return larger, outcome.fitting[0]
    return None


def _list_larger_clusters(question: PlanQuestion) -> Iterator[int]:
    """Yield numbers of GPUs: any within the first host, and then whole hosts."""
    per_host = getattr(question.hardware.network, "devices_per_host", 1)
    return (gpus for gpus in range(question.gpus + 1, MOST_GPUS + 1) if gpus < per_host or gpus % per_host == 0)


def _explain_no_layout(question: PlanQuestion, outcome: Found) -> UserError:
    if outcome.refused:
        return UserError(f"no layout on {question.gpus} GPUs can be predicted: {outcome.refused.most_common(1)[0][0]}")
    size = f" in micro-batches of {question.micro_batch}" if question.micro_batch else ""
    pins = "".join(f", with {setting}" for setting in question.settings if setting.startswith("algorithm.mesh"))
    sizes = f"--global-batch {question.global_batch}{size} and hardware.num_workers={question.gpus}"
    fix = f"choose a global batch such as {question.gpus * (question.micro_batch or 1)}, or other degrees"
    return UserError(f"no layout divides {sizes} evenly{pins}: {fix}")
