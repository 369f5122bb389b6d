"""The answer of a tuning in words, and its predictions, for its report. `ending.py` prints less."""

import math
from collections.abc import Iterator, Sequence

from harness.commands.tune.answer import MeasuredRow, TunedRows, why_not
from harness.commands.tune.efficiency import explain_efficiencies
from harness.commands.tune.scaling import ScalingRows
from harness.runner.program.timed_as import describe_sources
from harness.runner.setup import Setup
from harness.terminal.numbers import format_ratio, seconds, written
from harness.tuning.critical_batch import CriticalBatch
from harness.tuning.trials import RATE

Cells = dict[str, str]  # the texts of a table's row, by their headings


def title(contest: TunedRows) -> str:
    """Return a title that names the problem, its target and its clock."""
    return title_of_problem([contest])


def title_of_problem(contests: Sequence[TunedRows]) -> str:
    """Return the title of the contests of one problem and target, which differ in their clock."""
    clocks = " and ".join(contest.setup.hardware.clock_kind for contest in contests)
    return f"{name_problem(contests[0])}, {clocks} time until {contests[0].setup.settings.target}"


def name_problem(contest: TunedRows) -> str:
    """Return a contest's problem, with the settings that tell it from the others of its tuning."""
    setup = contest.setup
    variant = [word for word in contest.rows[0].winner.row.varied if word.startswith(("problem.", "weights."))]
    variant += [] if setup.timed_as is None else [f"timed as {setup.choices['timed_as']}"]
    return " ".join([setup.choices["problem"], *variant])


def sentences(contest: TunedRows, scalings: Sequence[ScalingRows]) -> Iterator[tuple[str, str]]:
    """Yield what only a tuning says about its ranking, as pairs of a label and a sentence."""
    baseline = contest.baseline
    yield from _describe_conditions(contest.setup)
    if baseline is None:
        yield "baseline", f"none, so there is no speedup: {why_not(contest.sequential)}"
    else:
        time = format_time(contest, baseline.mean().value)
        time += f" ({format_interval(baseline)})" if baseline.mean().is_known else ""
        settings = format_tuned(baseline, with_rate=True)
        yield "baseline", f"sequential, {settings}, {time}{_describe_missed_seeds(baseline)}"
    yield from (("efficiency", text) for text in explain_efficiencies(contest))
    for scaling in scalings:
        if scaling.fit is not None:
            yield "scaling", f"{name_of(scaling, scalings)}: {critical_batch(scaling)}"


def _describe_conditions(setup: Setup) -> Iterator[tuple[str, str]]:
    """Yield a label and a sentence for a target that the tuning has taken, and for the sources of its times."""
    if setup.taken_from is not None:
        yield "target", f"none was set; {' '.join(setup.taken_from.list_overrides())} {setup.taken_from.explain()}"
    if setup.timed_as is not None:
        yield "timed as", describe_sources(setup)
    if setup.scaling.note:
        yield "scaled by", setup.scaling.note


def critical_batch(scaling: ScalingRows) -> str:
    """Return a text that gives an algorithm's critical batch size, or the reason why it has none."""
    fit = scaling.fit
    assert fit is not None
    if not fit.holds:
        return f"no critical batch size, since the steps are up to {fit.error:.0%} off the fit; nothing is predicted"
    return describe_critical_batch(fit)


def describe_critical_batch(fit: CriticalBatch) -> str:
    """Return a text that gives a fit's critical batch size with its interval, or else its only known bound."""
    if fit.low == 0 and fit.high == math.inf:
        return "critical batch size unknown"
    if fit.low == 0:
        return f"critical batch size below {written(fit.high, 2)}"
    if fit.high == math.inf:
        return f"critical batch size above {written(fit.low, 2)}"
    interval = f"{written(fit.low, 2)} to {written(fit.high, 2)}"
    return f"critical batch size {written(fit.batch, 2)} ({interval}), at least {written(fit.least_steps, 2)} steps"


def name_of(scaling: ScalingRows, among: Sequence[ScalingRows]) -> str:
    """Return an algorithm's name, with its hardware if `among` has several kinds of hardware."""
    name, hardware, *varied = scaling.series
    has_several_machines = len({other.series[1] for other in among}) > 1
    return " ".join([name, *varied]) + (f" on {hardware}" if has_several_machines else "")


def predictions(contest: TunedRows, scalings: Sequence[ScalingRows]) -> list[Cells]:
    """Return a row of cells for each number of workers that is predicted."""
    rows = []
    for scaling in scalings:
        for entry in scaling.predictions:
            cells = {"algorithm": name_of(scaling, scalings), "workers": str(entry["num_workers"])}
            cells["predicted steps"] = written(entry["steps_to_target"])
            cells["time to target"] = format_time(contest, entry["time_to_target_s"])
            cells["speedup"] = format_factor(entry["speedup"])
            cells["stat. efficiency"] = format_factor(entry["statistical_efficiency"])
            rows.append(cells)
    return rows


def _describe_missed_seeds(baseline: MeasuredRow) -> str:
    if baseline.is_whole:
        return ""
    return f"; only {len(baseline.summaries)} of {len(baseline.winner.runs)} seeds held the target"


def format_tuned(row: MeasuredRow, with_rate: bool) -> str:
    """Return a row's tuned settings, such as "period=8 learning_rate=0.5"."""
    settings = [(key, value) for key, value in row.winner.settings if with_rate or key != RATE]
    return " ".join(f"{key.removeprefix('algorithm.')}={value:g}" for key, value in settings)


def format_time(contest: TunedRows, time_s: float | None) -> str:
    """Return a time with its unit and the contest's clock; "" for None."""
    return "" if time_s is None else seconds(time_s, {"time/clock": contest.setup.hardware.clock_kind})


def format_interval(row: MeasuredRow) -> str:
    """Return the 95% interval of a row's time in percent of its mean; "" if it is unknown."""
    mean = row.mean() if row.summaries else None
    if mean is None or not mean.is_known:
        return ""
    return f"{mean.low / mean.value - 1:+.0%} to {mean.high / mean.value - 1:+.0%}"


def format_factor(value: float | None) -> str:
    """Return a ratio with two digits; "" for None."""
    return "" if value is None else format_ratio(value, digits=2)
