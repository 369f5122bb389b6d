"""Explains why a tuned row needs far fewer samples than the tuned baseline, which parallelism alone cannot cause."""

from collections.abc import Iterator
from dataclasses import replace

from harness.commands.tune.answer import MeasuredRow, TunedRows
from harness.compare.text.sentences import counted
from harness.runner.baselines.setups import make_matching_baseline

WELL_ABOVE = 1.2  # a statistical efficiency from this value on is explained; seeds alone often move it by 10%
EFFICIENCY = "statistical_efficiency"  # its name in `MeasuredRow.speedups`


def explain_efficiencies(contest: TunedRows) -> Iterator[str]:
    """Yield a sentence for each reason why rows have a statistical efficiency well above 1."""
    baseline = contest.baseline
    rows_by_reason: dict[str, list[tuple[float, str]]] = {}
    for row in contest.rows:
        if baseline and row.speedups and row.speedups[EFFICIENCY].value >= WELL_ABOVE:
            efficiency_and_name = row.speedups[EFFICIENCY].value, str(row.winner.row)
            rows_by_reason.setdefault(_find_reason(row, baseline), []).append(efficiency_and_name)
    for reason, rows in rows_by_reason.items():
        efficiency, name = max(rows)
        others = f", and above {WELL_ABOVE} in {counted(len(rows) - 1, 'more row')}" if rows[1:] else ""
        yield f"{efficiency:.2f} for {name}{others}: {reason}"


def _find_reason(row: MeasuredRow, baseline: MeasuredRow) -> str:
    """Return the first difference between a row and the baseline that can account for the row's fewer samples."""
    algorithm = row.winner.row.setup.algorithm
    update_samples = row.global_batch if algorithm.is_sgd and not algorithm.decentralised else row.batch_size
    if baseline.global_batch > update_samples:
        batch = f"the baseline is fastest with a larger batch, {baseline.global_batch:,}"
        return f"{batch}, which needs more samples but takes less time for each"
    if not has_same_optimizer(row, baseline):
        return "the fastest sequential run has another optimizer, schedule or kernel, which needs more samples"
    if row.speedups[EFFICIENCY].low <= 1:
        return "these seeds do not distinguish that from 1; use more --seeds"
    if not algorithm.is_sgd or algorithm.decentralised or not algorithm.synchronous:
        return "its update rule is not the baseline's, and needs fewer samples; a sequential run could use it too"
    if baseline.global_batch < update_samples:
        return f"the baseline has a smaller batch, {baseline.global_batch:,}, whose steps are noisier"
    return "the baseline has the same batch, so compare the learning rates: its search may have missed the best one"


def has_same_optimizer(row: MeasuredRow, baseline: MeasuredRow) -> bool:
    """Return whether a row's sequential version differs from the baseline only in learning rate and batch size."""
    of_row = make_matching_baseline(row.winner.row.setup).algorithm
    of_baseline = make_matching_baseline(baseline.winner.row.setup).algorithm
    return replace(of_row, learning_rate=1.0, batch_size=1) == replace(of_baseline, learning_rate=1.0, batch_size=1)
