"""Simulates layouts in the order of their estimates, until no other one promises to be among the best."""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial

from harness.commands.plan.estimates import Estimates
from harness.commands.plan.layouts import Layout, layouts
from harness.commands.plan.model import MORE_SAMPLES, Model, on_one_gpu, probe
from harness.commands.plan.question import Question
from harness.commands.plan.simulation import Prediction, predict, refusal
from harness.commands.plan.workers import Predict, cores, predicting
from harness.errors import UserError
from harness.terminal.progress import Progress

MOST_SIMULATED = 12  # simulations of a search, unless more layouts are to be printed, or too few fit
MOST_GPUS = 2**14  # the largest cluster that is tried if nothing fits
_MARGIN = 0.97  # factor of an estimated time, which allows for estimates that are a little too slow
_FRUGAL = 4  # how many of the smallest layouts are simulated before a cluster counts as too small


@dataclass
class Found:
    """The result of a search.

    Attributes:
        total: the number of layouts.
        refused: how many of them cannot be run or predicted, by the reason.
        larger: if nothing fits, the question for the fewest GPUs on which a layout does, and that layout's prediction.
    """

    total: int
    simulated: list[Prediction] = field(default_factory=list)
    refused: Counter[str] = field(default_factory=Counter)
    larger: tuple[Question, Prediction] | None = None

    @property
    def fitting(self) -> list[Prediction]:
        """The simulated layouts that fit, the fastest first."""
        return sorted((each for each in self.simulated if each.missing_bytes <= 0), key=lambda each: each.step_s)


def search(question: Question, top: int, everything: bool, progress: Progress) -> Found:
    """Find the `top` fastest layouts; with `everything`, simulate all that may fit.

    Raises:
        UserError: if no layout can be predicted.
    """
    for notice in question.setup.problem.notices():
        progress.say(f"note: {notice}")
    allowed = _Allowed()
    if not (left := allowed.of(question, found := Found(0))):
        raise _no_layout(question, found)
    kinds = [*dict.fromkeys(each.checkpointing for each in left)]
    probes = [probe(MORE_SAMPLES, kinds[0]), *(probe(1, kind) for kind in kinds)]
    most = len(left) if everything else min(len(left), max(MOST_SIMULATED, 2 * top))
    with progress.phase("plan", len(probes) + most, of="simulations at most", rate="") as update:
        update(0)
        results = [predict(on_one_gpu(question), probes[0])]  # before workers are forked, so that they begin warm
        with predicting(question) as predict_all:
            update(1)
            results += predict_all([(on_one_gpu, each) for each in probes[1:]])
            if failures := [each for each in results if isinstance(each, str)]:
                raise UserError(failures[0])
            larger, *others = (each for each in results if isinstance(each, Prediction))
            estimates = Estimates(Model(question, dict(zip(kinds, others, strict=True)), larger))
            done = partial(_advance, update, len(probes), found, most)
            _Search(question, estimates, predict_all, found, left, done).fastest(top, most, everything)
            if not found.simulated:
                raise _no_layout(question, found)
            if not found.fitting:
                found.larger = _fewest_gpus(question, estimates, predict_all, allowed, done)
    return found


def _advance(update: Callable[[int], None], probes: int, found: Found, most: int) -> None:
    update(probes + min(len(found.simulated), most))


class _Allowed:
    """Finds the layouts that `twinclock run` accepts. Each tensor and pipeline degree is checked once."""

    def __init__(self) -> None:
        self._reasons: dict[tuple, str] = {}

    def of(self, question: Question, found: Found) -> list[Layout]:
        allowed = []
        for layout in layouts(question):
            found.total += 1
            if reason := self._reason(question, layout.tensor, 1) or self._reason(question, 1, layout.pipeline):
                found.refused[reason] += 1
            else:
                allowed.append(layout)
        return allowed

    def _reason(self, question: Question, tensor: int, pipeline: int) -> str:
        if (tensor, pipeline) not in self._reasons:
            smallest = Layout(1, tensor, pipeline, 1, pipeline, "none", False)
            is_known = pipeline > 1 and (1, 2) in self._reasons and "algorithm.mesh.pipeline" not in question.pinned
            reason = self._reasons[1, 2] if is_known else refusal(question.with_gpus(tensor * pipeline), smallest)
            self._reasons[tensor, pipeline] = reason
        return self._reasons[tensor, pipeline]


@dataclass
class _Search:
    """The search on one cluster."""

    question: Question
    estimates: Estimates
    predict_all: Predict
    found: Found
    left: list[Layout]
    done: Callable[[], None]

    def fastest(self, top: int, most: int, everything: bool) -> None:
        at_once = max(2, len(cores()))
        while (
            everything or sum(_effort(each.layout) for each in self.found.simulated) < most or self._has_few(top, most)
        ):
            times_s = [each.step_s for each in self.found.fitting]
            bound_s = times_s[top - 1] if len(times_s) >= top and not everything else float("inf")
            ranked = sorted(((self._estimate_s(each), each) for each in self._may_fit()), key=lambda pair: pair[0])
            if not (chosen := _unlike([each for time_s, each in ranked if _MARGIN * time_s < bound_s], at_once)):
                break
            self._simulate(chosen)
        if not self.found.fitting:
            self.most_frugal(self.left)

    def _has_few(self, top: int, most: int) -> bool:
        return len(self.found.fitting) < top and len(self.found.simulated) < 2 * most

    def most_frugal(self, among: Sequence[Layout]) -> None:
        """Simulate the layouts of the least memory, until one fits."""
        for _ in range(_FRUGAL // 2):
            ranked = sorted({*among} & {*self.left}, key=lambda each: (self.estimates.memory_bytes(each), repr(each)))
            if ranked and not self.found.fitting:
                self._simulate(_unlike(ranked, 2))

    def _estimate_s(self, layout: Layout) -> float:
        # Equal estimates are decided for the larger micro-batch, whose kernels are more efficient.
        return self.estimates.step_s(self.question, layout) * (1 + 1e-3 / layout.micro_batch)

    def _may_fit(self) -> list[Layout]:
        limits = [each.memory_bytes for each in self.question.hardware.devices]
        room = {False: min(limits), True: max(limits)}  # only a pipeline gives different GPUs different loads
        return [each for each in self.left if self.estimates.memory_bytes(each) <= room[each.pipeline > 1]]

    def _simulate(self, chosen: Sequence[Layout]) -> None:
        change = partial(Question.with_gpus, gpus=self.question.gpus)
        for layout, result in zip(chosen, self.predict_all([(change, each) for each in chosen]), strict=True):
            self.left.remove(layout)
            if isinstance(result, str):  # it holds for every size of a micro-batch and every kind of checkpointing
                same = [each for each in self.left if _family(each) == _family(layout)]
                self.left[:] = [each for each in self.left if each not in same]
                self.found.refused[result] += 1 + len(same)
            else:
                self.found.simulated.append(result)
                self.estimates.learn(self.question, result)
            self.done()


def _effort(layout: Layout) -> int:
    """Return the cost of simulating a layout, in ordinary simulations. Collectives that share links take longer."""
    return 3 if layout.sharding == "full" and layout.tensor > 1 and layout.pipeline == 1 else 1


def _family(layout: Layout) -> tuple:
    return layout.tensor, layout.pipeline, layout.sharding, layout.stages


def _unlike(ranked: Sequence[Layout], count: int) -> list[Layout]:
    """Return the first layouts, one of each family, since a simulation corrects the estimates of its family."""
    firsts: dict[tuple, Layout] = {}
    for layout in ranked:
        firsts.setdefault(_family(layout), layout)
    return [*dict.fromkeys([*firsts.values(), *ranked])][:count]


def _fewest_gpus(
    question: Question, estimates: Estimates, predict_all: Predict, allowed: _Allowed, done: Callable[[], None]
) -> tuple[Question, Prediction] | None:
    """Return the smallest larger cluster on which a layout is found to fit, with that layout."""
    for gpus in _larger_clusters(question):
        larger = question.with_gpus(gpus)
        left = allowed.of(larger, found := Found(0))
        search = _Search(larger, estimates, predict_all, found, left, done)
        search.most_frugal(search._may_fit())
        if found.fitting:
            return larger, found.fitting[0]
    return None


def _larger_clusters(question: Question) -> Iterator[int]:
    """Yield numbers of GPUs: any within the first host, and then whole hosts."""
    per_host = getattr(question.hardware.network, "devices_per_host", 1)
    return (gpus for gpus in range(question.gpus + 1, MOST_GPUS + 1) if gpus < per_host or gpus % per_host == 0)


def _no_layout(question: Question, found: Found) -> UserError:
    if found.refused:
        return UserError(f"no layout on {question.gpus} GPUs can be predicted: {found.refused.most_common(1)[0][0]}")
    size = f" in micro-batches of {question.micro_batch}" * bool(question.micro_batch)
    pins = "".join(f", with {each}" for each in question.settings if each.startswith("algorithm.mesh"))
    return UserError(
        f"no layout divides --global-batch {question.global_batch}{size} and hardware.num_workers={question.gpus} "
        f"evenly{pins}: choose a global batch such as {question.gpus * (question.micro_batch or 1)}, or other degrees"
    )
