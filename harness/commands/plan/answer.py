"""The answer of `twinclock plan`, as lines of text and as JSON. Every figure in it is the simulator's."""

import math
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from functools import cached_property
from typing import Any

from harness.commands.plan.preference import SLOWER_NETWORK, TIGHT, preferred
from harness.commands.plan.question import AXES, PlanQuestion
from harness.commands.plan.search import MOST_GPUS, Found
from harness.commands.plan.simulation import KINDS, Prediction, describe_eager_step
from harness.commands.plan.weights import experts_of
from harness.compare.text.sentences import counted
from harness.core.declarations.memory_use import GIB
from harness.problems.outline import shapes_of
from harness.runner.prediction.evaluation import describe_assumptions
from harness.terminal.guesses import describe_missing_tests
from harness.terminal.numbers import choose_unit, round_to_digits
from harness.terminal.predicted import error_range

_DAY_S = 86_400
_REASONS = 3  # the most reasons that are printed for layouts that were refused
_LEFT = ("", "sharding", "checkpointing", "bottleneck")  # the columns of words, which are aligned left


def title(question: PlanQuestion) -> str:
    """Return the question in one line."""
    setup = question.setup
    hardware = question.hardware
    problem = setup.problem
    weights = list(shapes_of(setup.problem).parameters())
    total = sum(weight.numel() for weight in weights)
    trainable = sum(weight.numel() for weight in weights if weight.requires_grad)
    size = f"{_abbreviate(total)} parameters" + (f", {_abbreviate(trainable)} trainable" if trainable < total else "")
    first_ranks = [0, *sorted(hardware.compute_from_rank), question.gpus]  # where each kind of GPU begins, and the end
    names = [getattr(device.gpu, "name", "GPU") for device in hardware.devices]
    kinds = zip(names, first_ranks, first_ranks[1:], strict=False)
    gpus = " + ".join(f"{end - begin} x {name}" for name, begin, end in kinds)
    tokens = f" of {problem.tokens_per_sample:,} tokens" if problem.tokens_per_sample else ""
    assumptions = describe_assumptions(setup)
    preset = [setup.choices["algorithm"], assumptions["predicted/optimizer"], assumptions["predicted/compute_dtype"]]
    if float8 := assumptions.get("predicted/float8"):
        preset[-1] += f" and {float8} float8; MFU of the {preset[-1]} peak"
    name = problem.model if isinstance(getattr(problem, "model", None), str) else setup.choices["problem"]  # type: ignore[attr-defined]
    return f"{name} ({size}) on {gpus}; {question.global_batch:,} samples{tokens} a step; {', '.join(preset)}"


@dataclass(frozen=True)
class Answer:
    """The result of a search, for a user.

    Args:
        top: how many layouts are printed.
        tokens: the tokens of the whole training; None if unknown.
        price: the price of one GPU hour; None if unknown.
    """

    question: PlanQuestion
    found: Found
    top: int
    tokens: float | None = None
    price: float | None = None

    def entries(self) -> list[dict[str, Any]]:
        """Return the layouts that fit, the best first."""
        return [self.entry(prediction) for prediction in self.found.fitting]

    def entry(self, found: Prediction, question: PlanQuestion | None = None) -> dict[str, Any]:
        """Return all figures of a layout, as `--json` writes them. A figure that is unknown is None.

        Weights and gradients are what a GPU holds after the last backward pass. Master weights count as the
        optimizer's, except under FSDP without a pipeline. Activations are the rest of the peak.
        """
        question = question or self.question
        fitting = self.found.fitting
        per_sample = question.setup.problem.tokens_per_sample
        tokens_per_s = None if per_sample is None else per_sample * question.global_batch / found.step_s
        days = self.tokens / tokens_per_s / _DAY_S if self.tokens and tokens_per_s else None
        is_tie = found in fitting and found.step_s <= self._fastest.step_s * (1 + self._fastest.tie_frac)
        cost = days * 24 * question.gpus * self.price if days and self.price else None
        return asdict(found.layout) | {
            "step_s": found.step_s,
            "tokens_per_s": tokens_per_s,
            "samples_per_s": question.global_batch / found.step_s,
            "mfu": found.metrics.get("predicted/mfu"),
            "memory_bytes": found.memory_bytes,
            "memory_by_kind": found.memory_by_kind,
            "free_bytes": -found.missing_bytes,
            "free_frac": found.free_frac,
            "bottleneck": found.bottleneck,
            "ties_with_best": is_tie,
            "days": days,
            "cost": cost,
            "scaled_by": question.setup.scaling.note or None,
            "command": " ".join([found.layout.command(question), *found.settings]),
        }

    def ranks(self) -> list[str]:
        """Return the ranks of the layouts that fit, with "=" after those that tie for the first."""
        ties = [entry["ties_with_best"] for entry in self.entries()]
        mark = "=" if sum(ties) > 1 else ""
        return [f"{number}{mark if is_tie else ''}" for number, is_tie in enumerate(ties, start=1)]

    def lines(self) -> list[str]:
        """Return the text below the title."""
        entries = self.entries()[: self.top] or [self.entry(self.found.nearest)]
        ranks = self.ranks()[: self.top]
        if self.found.larger is not None:
            larger_question, prediction = self.found.larger
            entries.append(self.entry(prediction, larger_question))
        if not self.found.fitting:  # the rows are then labelled by the sizes of their clusters
            ranks = [counted(_count_gpus(entry), "GPU") for entry in entries]
        commands = [f"{rank.rstrip('=')}: {entry['command']}" for rank, entry in zip(ranks, entries, strict=True)]
        return ["", *_format_table(ranks, entries), "", *commands, "", *self.remarks()]

    def remarks(self) -> list[str]:
        """Return the sentences that follow the table."""
        skew = self.question.algorithm.expert_skew
        load = "evenly loaded" if skew == 1 else f"evenly loaded, but with {skew:g} times the mean on the busiest GPU"
        on_experts = [f"Experts are assumed to be {load}."] if experts_of(self.question.setup.problem).layers else []
        note = self.question.setup.scaling.note
        on_scaling = [f"Scaled by {note}."] if note else []
        missing = [describe_missing_tests(best.metrics) for best in self.found.fitting[:1]]
        on_tests = [f"In layout 1, {note}." for note in missing if note]
        verdict = self._describe_ranking() if self.found.fitting else self._describe_shortage()
        return [*on_scaling, *on_tests, *verdict, *on_experts, *self._eager, *self._describe_coverage()]

    @cached_property
    def _eager(self) -> list[str]:
        notes = [describe_eager_step(self.question, best) for best in self.found.fitting[:1]]
        return [f"In layout 1, {note}." for note in notes if note]

    @property
    def _fastest(self) -> Prediction:
        return min(self.found.fitting, key=lambda prediction: prediction.step_s)

    @property
    def _ties(self) -> int:
        return sum(entry["ties_with_best"] for entry in self.entries())

    def _describe_ranking(self) -> list[str]:
        first = self.found.fitting[0]
        fastest = self._fastest
        limit = self._format_limit(first)
        sentences = [f"Times are virtual. Memory is the peak of the fullest GPU, which has {limit} for tensors."]
        if not fastest.error_frac:
            ties = f" Layouts within {fastest.tie_frac:.0%} count as a tie (=)." if self._ties > 1 else ""
            sentences.append(f"The error of such predictions is not known.{ties}")
        else:
            error = f"the known error of a step is {fastest.error_frac:.0%} in the median,"
            error += f" and 8 in 10 were {error_range(fastest.metrics)} ({fastest['error_basis']})"
            verdict = f"The {self._ties} fastest (=) are a tie" if self._ties > 1 else "No tie"
            sentences.append(f"{verdict}: {error}.")
        if fastest.has_slow_pipeline and not first.has_slow_pipeline:
            reason = "on this many GPUs, this framework's were slower than predicted"
            sentences.append(f"Ties with a pipeline come last: {reason}.")
        elif first is not fastest and first is self._first_as_modelled:
            slower = f"is {first.step_s / fastest.step_s - 1:.1%} slower than the fastest"
            free = f"leaves {first.free_frac:.0%} of the memory free instead of {fastest.free_frac:.0%}"
            sentences.append(f"Room to spare comes first: layout 1 {slower}, and {free}.")
        if first.has_slow_pipeline and self.question.searches("mesh.pipeline"):
            risk = "On this many GPUs, this framework's often took several times as long as predicted"
            sentences.append(f"Layout 1 has a pipeline. {risk}: also plan with algorithm.mesh.pipeline=1.")
        sentences += self._describe_network_risk()
        if (other := self.found.passed_over) is not None:
            sentences.append(f"This layout may be faster, but is slow to simulate: {other.command(self.question)}")
        if first.free_frac < TIGHT:
            sentences.append(f"Layout 1 leaves only {first.free_frac:.0%} of the memory free, and may run out of it.")
        return sentences

    @property
    def _first_as_modelled(self) -> Prediction:
        """The layout that would come first if the network were known to be as modelled."""
        fitting = self.found.fitting
        standings = [prediction.standing._replace(network_s=0.0) for prediction in fitting]
        return fitting[next(preferred(standings, self._fastest.tie_frac))]

    def _describe_network_risk(self) -> list[str]:
        """Return a sentence if a slower network between hosts changes which layout is best."""
        fitting = self.found.fitting
        modelled = fitting.index(self._first_as_modelled)
        safest = fitting.index(min(fitting, key=lambda prediction: prediction.standing.among_ties))
        if fitting[safest].network_s >= fitting[modelled].network_s:
            return []
        return [
            f"The choice depends on the network: {self._name_layout(modelled)} is best as it is modelled, and "
            f"{self._name_layout(safest)} if large groups are up to {SLOWER_NETWORK} times slower, as some are. "
            "To decide, add measured.collectives=FOLDER with the output of nccl-tests: all_reduce_perf, "
            "all_gather_perf and reduce_scatter_perf."
        ]

    def _name_layout(self, index: int) -> str:
        return f"layout {index + 1}" + (" (see --json)" if index >= self.top else "")

    def _describe_shortage(self) -> list[str]:
        nearest = self.found.nearest
        needs = f"{nearest.memory_bytes / GIB:.1f} GiB, {nearest.missing_bytes / GIB:.3g} GiB more"
        limit = self._format_limit(nearest)
        shortage = f"Nothing fits: the layout with the least memory needs {needs} than a GPU's {limit}."
        if self.found.logits_bytes > nearest.missing_bytes:
            shortage += f" Its logits take about {self.found.logits_bytes / GIB:.3g} GiB{self._chunks}."
        if self.found.larger is None:
            fix = "shorten the samples, or choose GPUs with more memory (hardware/compute)"
            return [shortage, f"No layout was found to fit on up to {MOST_GPUS:,} such GPUs: {fix}."]
        gpus = self.found.larger[0].gpus
        fix = f"plan with hardware.num_workers={gpus}"
        return [shortage, f"The smallest cluster on which a layout fits has {gpus} GPUs: {fix}. Times are virtual."]

    @property
    def _chunks(self) -> str:
        may_chunk = getattr(self.question.setup.problem, "loss_chunk_tokens", 0) is None
        return ": set problem.loss_chunk_tokens=1024 to compute the loss in chunks" if may_chunk else ""

    def _describe_coverage(self) -> list[str]:
        outcome = self.found
        simulated = len(outcome.simulated)
        refused = outcome.refused.total()
        counts = [f"{simulated} were simulated, of which {len(outcome.fitting)} fit"]
        left_out = outcome.total - simulated - refused
        counts += [f"{left_out} were left out by estimates of their time and memory"] if left_out else []
        counts += [f"{refused} were refused"] if refused else []
        reasons = [f"  refused ({count}): {reason}" for reason, count in outcome.refused.most_common(_REASONS)]
        preset = self.question.setup.choices["algorithm"]
        fixed = ", ".join(self.question.not_offered)
        not_searched = [f"Not searched with algorithm={preset}: {fixed}."] if fixed else []
        return [*not_searched, f"Of {outcome.total:,} layouts, {'; '.join(counts)}.", *reasons]

    @staticmethod
    def _format_limit(prediction: Prediction) -> str:
        return f"{(prediction.memory_bytes - prediction.missing_bytes) / GIB:.1f} GiB"


def cells(entry: dict[str, Any], among: Sequence[dict[str, Any]] = ()) -> dict[str, str]:
    """Return the figures of a layout as text, by the heading of their column.

    Args:
        among: the other layouts of its table. The columns "context" and "expert" appear only if some layout uses them.
    """
    stages = f" x{entry['stages']}" if entry["stages"] > 1 else ""
    row = {"data": f"{entry['data']}", "tensor": f"{entry['tensor']}", "pipeline": f"{entry['pipeline']}{stages}"}
    for axis in ("context", "expert"):
        if any(layout[axis] > 1 for layout in (entry, *among)):
            row[axis] = f"{entry[axis]}"
    row |= {"micro-batch": f"{entry['micro_batch']}", "sharding": entry["sharding"]}
    row["checkpointing"] = {"False": "none", "True": "full"}.get(str(entry["checkpointing"]), entry["checkpointing"])
    row["step, s"] = f"{entry['step_s']:.4g}"
    unit = "tokens" if entry["tokens_per_s"] else "samples"
    row[f"{unit}/s"] = _abbreviate(entry[f"{unit}_per_s"])
    if entry["mfu"]:
        row["MFU"] = f"{entry['mfu']:.1%}"
    parts = " + ".join(f"{entry['memory_by_kind'][kind] / GIB:4.1f}" for kind in KINDS)
    row["GiB = weights + gradients + optimizer + activations"] = f"{entry['memory_bytes'] / GIB:.1f} = {parts}"
    row["free"] = f"{entry['free_frac']:.0%}"
    row["bottleneck"] = entry["bottleneck"]
    if entry["days"]:
        row["days"] = _format_days(entry["days"])
    if entry["cost"]:
        row["cost"] = _format_cost(entry["cost"])
    return row


def _format_days(days: float) -> str:
    return f"{days:.3f}" if round(days, 3) < 10 else f"{days:,.1f}"


def _format_cost(cost: float) -> str:
    return f"{cost:.2f}" if round(cost, 2) < 100 else f"{cost:,.0f}"


def _count_gpus(entry: dict[str, Any]) -> int:
    return math.prod(entry[axis] for axis in AXES if axis != "expert")  # expert parallelism adds no GPUs


def _format_table(ranks: Sequence[str], entries: Sequence[dict[str, Any]]) -> list[str]:
    """Return the lines of the table of layouts. Its headings take two lines."""
    rows = [{"": rank} | cells(entry, entries) for rank, entry in zip(ranks, entries, strict=True)]
    broken = {name: ("GiB = weights + gradients", "+ optimizer + activations") for name in rows[0] if "GiB" in name}
    broken |= {"micro-batch": ("micro-", "batch"), "checkpointing": ("check-", "pointing")}
    by_column = zip(*(row.values() for row in rows), strict=True)
    columns = []
    for name, figures in zip(rows[0], by_column, strict=True):
        texts = [*broken.get(name, ("", name)), *figures]
        width = max(map(len, texts))
        pad = str.ljust if name in _LEFT else str.rjust
        columns.append([pad(text, width) for text in texts])
    return ["  ".join(line).rstrip() for line in zip(*columns, strict=True)]


def _abbreviate(number: float) -> str:
    """Return three digits and a letter.

    >>> _abbreviate(8.03e9), _abbreviate(412_345), _abbreviate(12)
    ('8.03B', '412k', '12')
    """
    letter, scale = choose_unit(number, {"B": 1e9, "M": 1e6, "k": 1e3, "": 1.0})
    if round_to_digits(number) >= 1e12:
        return f"{number / scale:.0f}{letter}"
    return f"{number / scale:.3g}{letter}"
