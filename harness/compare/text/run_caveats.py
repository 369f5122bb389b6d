"""Makes doubts of the caveats of a comparison's runs. Each is stated once, with the rows that have it."""

import re
from collections.abc import Iterator, Sequence

from harness.compare.grouping.design import Design, order_value
from harness.compare.ranking.best_baseline import TUNED
from harness.compare.ranking.lines import RankedLine
from harness.compare.reading.run import ComparedRun
from harness.compare.text.doubts import FEW_SEEDS, MINOR, MISSED_TARGET, UNFAIR_RATE, WRONG_TIME, Doubt
from harness.compare.text.sentences import blank_details, counted, join_words
from harness.compare.text.tuning import TUNE_RATES, widen_tune_command
from harness.compare.verdict.repeating import repeat_sweep
from harness.terminal.caveats import NO_EXCHANGE, Caveat
from harness.terminal.speedup import FAIR

# Labels by the kind of caveat. These two replace the usual ones, since a comparison has other lines labelled baseline.
LABELS = {"short_baseline": "short baselines", "no_baseline": "no baseline"}
# Ranks by the kind of caveat. Any other kind says that a time or a result may be wrong.
RANKS = {"unfair": UNFAIR_RATE, "noisy_target": FEW_SEEDS}
RANKS |= dict.fromkeys((NO_EXCHANGE, "unsteady", "short_baseline", "no_baseline"), MISSED_TARGET)  # a missing result
RANKS |= dict.fromkeys(("old_baseline", "machines", "autograd", "unpriced", "slow_data"), MINOR)
RANKS |= dict.fromkeys(("uncompiled", "unlogged"), MINOR)
OF_BUSY_MACHINE = ("disturbed", "disturbed_baseline", "speed_change", "doubt")  # new timings remove these kinds
LISTED = 3  # the most values of a setting by which rows are named


def describe_run_caveats(lines: Sequence[RankedLine]) -> Iterator[Doubt]:
    """Yield a doubt for each caveat. If several rows have the same one, the first row's is quoted."""
    groups: dict[tuple[str, str], list[tuple[RankedLine, Caveat]]] = {}
    for line in lines:
        for caveat in line.caveats:
            groups.setdefault(identify_caveat(caveat), []).append((line, caveat))
    design = Design([line.cell for line in lines])
    runs = [run for line in lines for run in line.cell.runs]
    for group in groups.values():
        first, caveat = max(group, key=lambda pair: FAIR in pair[1].fix)  # prefer a job that offers a command
        affected = {id(line): line for line, _ in group}  # each line once, even if it has the caveat several times
        rows = _name_rows(list(affected.values()), lines, design)
        is_of_table = caveat.kind in ("speed_change", "machines")  # these concern the whole table, so name no rows
        sentence = caveat.sentence if is_of_table else f"in {rows}, {caveat.sentence}"
        if not is_of_table and any(other.sentence != caveat.sentence for _, other in group):
            sentence += " (one run is quoted)"
        doubt = Doubt(RANKS.get(caveat.kind, WRONG_TIME), LABELS.get(caveat.kind, caveat.traits.label), sentence)
        new_baseline = _list_baseline_overrides(runs, caveat)
        if caveat.fix.startswith(FAIR):
            command = widen_tune_command(caveat.fix.removeprefix(FAIR), first.cell.first_run, runs)
            yield Doubt(UNFAIR_RATE, doubt.label, sentence, TUNE_RATES, command)
        elif caveat.kind in OF_BUSY_MACHINE and (command := repeat_sweep(runs, new_baseline)):
            fix = caveat.fix if caveat.kind == "doubt" and new_baseline else "repeat the sweep on an idle machine"
            yield doubt._replace(fix=fix, command=command)
        else:
            yield doubt._replace(fix=caveat.fix)


def identify_caveat(caveat: Caveat) -> tuple[str, str]:
    """Return a key that the same caveat of other runs has too: its kind, and its sentence without the numbers."""
    # One mark in the ranking gets one note. "old_baseline" states an age, whose unit would tell equal caveats apart.
    if caveat.traits.mark or caveat.kind == "old_baseline":
        return caveat.kind, ""
    return caveat.kind, blank_details(caveat.sentence)


def _list_baseline_overrides(runs: Sequence[ComparedRun], caveat: Caveat) -> list[str]:
    """Return the override for the kind of baseline that a caveat asks for; [] if the runs have a tuned one."""
    is_tuned = any(run.summary.get(TUNED) for run in runs)
    return [] if is_tuned else re.findall(r"baseline=\w+", caveat.fix)


def _name_rows(affected: Sequence[RankedLine], lines: Sequence[RankedLine], design: Design) -> str:
    """Return words such as "2 real rows of gossip with 4 workers", which say what sets some rows apart."""
    if len(lines) > 1 and len(affected) == len(lines):
        return "all rows"
    is_on_one_of_two_clocks = len({line.cell.kind for line in affected}) < len({line.cell.kind for line in lines})
    noun = f"{affected[0].cell.kind} row" if is_on_one_of_two_clocks else "row"
    words = counted(len(affected), noun) if len(affected) > 1 else f"the {noun}"
    algorithms = list(dict.fromkeys(line.cell.option for line in affected))  # their names without settings
    if len(algorithms) == 1 or len(algorithms) < len({line.cell.option for line in lines}):
        words += f" of {join_words(algorithms)}"
    settings = []
    for factor in design.factors:
        values = {design.get_value(line.cell, factor) for line in affected}
        is_telling = len(values) < len({design.get_value(line.cell, factor) for line in lines})  # excludes some rows
        can_be_listed = len(values) <= LISTED and None not in values
        if factor != "algorithm" and is_telling and can_be_listed:
            settings.append(" or ".join(design.name_value(factor, value) for value in sorted(values, key=order_value)))
    return f"{words} with {join_words(settings)}" if settings else words
