"""Warns about a finished run that looks wrong: unstable steps, or a mistake in the algorithm."""

from collections.abc import Sequence

from harness.core.measuring.measures import (
    DIFFERS_AT,
    LOST_STATE,
    OVERLAP,
    SHARED_STATE,
    UNCHECKED_PLAN,
    UNEQUAL,
    UNWEIGHTED,
)
from harness.problems.streams.coverage import DIVIDE_AFTER_SHUFFLE
from harness.problems.streams.division import GIVE_A_SEED
from harness.problems.streams.sketch import measure_copies
from harness.problems.streams.stream import Stream
from harness.records.metrics import Row, Summary
from harness.runner.evaluation.failures import describe_unequal_copies
from harness.runner.evaluation.vanished_rate import describe_vanished_rate
from harness.runner.program.stream_division import divide_stream, get_stream, is_divided
from harness.runner.setup import Setup
from harness.runner.shard_sizes import blame_unequal_shards
from harness.target import BLEW_UP, Target
from harness.terminal.caveats import NO_EXCHANGE, Caveat

_EVEN = 0.02  # shares count as equal if they differ from an equal part of an epoch by at most this fraction


def find_warnings(
    setup: Setup, summary: Summary, rows: Sequence[Row], budget_samples: int | None, stall: str = ""
) -> list[Caveat]:
    """Return the warnings about a run that has ended.

    Args:
        budget_samples: the number of samples in the budget; None if the run trained no model, or ended early.
        stall: why the run was given up, if it was.
    """
    unsteady = _warn_about_loss(setup, summary, rows, stall)
    warnings = [
        _warn_about_readers(setup, summary),
        Caveat("samples", summary.get(UNWEIGHTED, "")),
        Caveat("uncompiled", summary.get("run/uncompiled", "")),
        Caveat("state", summary.get(LOST_STATE, "")),
        Caveat("state", summary.get(UNCHECKED_PLAN, "")),
        _describe_shared_state(summary),
        _describe_drift(summary),
        _warn_about_met_target(setup.settings.target, summary, rows),
        unsteady,
    ]
    if budget_samples is not None:
        warnings.append(_warn_about_no_exchange(setup, summary) or _warn_about_early_end(setup, summary))
    if budget_samples is not None and not unsteady:
        warnings.append(_warn_about_miscount(setup, summary, budget_samples))
    warnings.append(Caveat("samples", warn_about_repeats(setup, summary)))
    return [warning for warning in warnings if warning and warning.sentence]  # None or "" means that all is well


def _warn_about_met_target(target: Target, summary: Summary, rows: Sequence[Row]) -> Caveat | None:
    """Return a warning if the initial model meets the target, as it does if the metric should move the other way."""
    if "target/value" not in summary or not rows or target.gap(rows[0]) > 0:
        return None
    sentence = f"the initial model already meets the target {target}, with {rows[0][target.metric]:.4g}"
    if target.rises:
        fix = f"set target.mode=min if the metric should fall, or else raise {target.setting}"
    else:
        fix = f"set target.mode=max if the metric should rise, or else lower {target.setting}"
    return Caveat("met_at_start", sentence, fix)


def _describe_shared_state(summary: Summary) -> Caveat | None:
    """Return a warning if training has changed a class attribute of a user's rule, compressor or schedule."""
    if SHARED_STATE not in summary:
        return None
    names = " and ".join(summary[SHARED_STATE])
    cause = f"training has changed the class attribute {names}, which the baselines and all ranks in one process share"
    fix = "create it in __post_init__, or as a field with a default_factory"
    return Caveat("state", f"{cause}, so the result may be wrong", fix)


def _describe_drift(summary: Summary) -> Caveat | None:
    """Return a warning if replicas that should be equal ended with different parameters."""
    if UNEQUAL not in summary or "run/deaths" in summary:
        return None
    first, *others = summary[UNEQUAL]
    names = f"{first} and {len(others)} more" if others else first
    cause = "a forward pass that writes to a parameter, as Embedding(max_norm=...) does, changes only its own replica"
    sentence = f"the workers ended with different values of {names}, and the result is worker 0's; {cause}"
    return Caveat("state", sentence, "use torch.nn.utils.parametrize")


def _warn_about_loss(setup: Setup, summary: Summary, rows: Sequence[Row], stall: str) -> Caveat | None:
    """Return a warning if the loss stalled, rose, or did not hold the target."""
    unsteady = stall or _describe_rise(rows, BLEW_UP in summary) or _warn_about_lost_target(summary, rows)
    if not unsteady:
        return None
    vanished_rate = "" if BLEW_UP in summary else describe_vanished_rate(setup, summary.get("progress/sample", 0))
    steadier_settings = ", or ".join(setup.algorithm.suggest_steadier_settings())
    blame = "" if BLEW_UP in summary else blame_unequal_shards(setup)
    fix = f"{blame}; if that does not help, try {steadier_settings}" if blame else f"try {steadier_settings}"
    return Caveat("unsteady", unsteady, vanished_rate or fix)  # a vanished rate comes with a fix of its own


def _describe_rise(rows: Sequence[Row], has_blown_up: bool = False) -> str:
    """Return a phrase that says how far the loss rose; "" if it did not."""
    first = rows[0].get("train/loss")
    last = rows[-1].get("train/loss")
    if first is None or not last or last <= first:
        return ""
    verdict = ", so the run blew up and has no speedup" if has_blown_up else ""
    return f"train/loss rose from {first:.4g} to {last:.4g}{verdict}"


def _warn_about_lost_target(summary: Summary, rows: Sequence[Row]) -> str:
    """Return a warning if a run met its target, but did not stay there until its end; else ""."""
    target = Target.of(summary)
    if not summary.get("target/lost") or target.metric not in rows[-1] or target.gap(rows[0]) <= 0:
        return ""
    return f"the run only passed through its target, and ended with {target.metric} {rows[-1][target.metric]:.4g}"


def _warn_about_no_exchange(setup: Setup, summary: Summary) -> Caveat | None:
    """Return a warning if workers that should train one model together exchanged nothing."""
    algorithm = setup.algorithm
    # Workers need no messages if they share memory, or train separate models: an ensemble (several seeds) or a search.
    must_send = not algorithm.needs_shared_memory and len(algorithm.seeds(0)) == 1 and "search/trials" not in summary
    has_exchanged = "comm/bytes_total" in summary or "comm/bytes_per_update" in summary
    if setup.num_workers == 1 or has_exchanged or not must_send:
        return None
    whose = "the average of their models" if algorithm.decentralised else "that of worker 0"
    if algorithm.known_settings.evaluate == "outer":
        sentence = "the workers exchanged nothing, so the outer weights are those of the initial model"
        return Caveat(NO_EXCHANGE, sentence, "lower algorithm.period, or raise the budget")
    return Caveat(NO_EXCHANGE, f"the workers exchanged nothing: each trained alone, and the result is {whose}")


def _warn_about_early_end(setup: Setup, summary: Summary) -> Caveat | None:
    """Return a warning if the run ended before its replicas or groups of workers first averaged with each other."""
    steps = summary["progress/update"]
    first = setup.preflight.first_average  # the step in which the replicas first average
    if steps >= first or setup.num_workers == setup.preflight.replica_size:  # a single replica has none to average with
        return None
    sentence = f"the run ended after {steps} steps, and all its workers would first average after {first}"
    return Caveat(NO_EXCHANGE, sentence, "lower algorithm.period, or raise the budget")


def _warn_about_miscount(setup: Setup, summary: Summary, budget_samples: int) -> Caveat | None:
    """Return a warning if the algorithm has reported at most half of the budget's samples to `worker.observe`."""
    samples = summary["progress/sample"]
    if setup.algorithm.takes == "own" or "run/deaths" in summary or 2 * samples > budget_samples:
        return None  # an algorithm that picks its "own" samples, or a run whose workers died, may rightly have fewer
    observed = f"`train` observed {samples:,} of {budget_samples:,} samples, so that times are wrong"
    return Caveat("miscounted", observed, "call worker.observe(model, samples=len(batch)) after each update")


def _warn_about_readers(setup: Setup, summary: Summary) -> Caveat | None:
    """Return a warning if the shares of a stream seem to overlap, or its copies differ. A proof fails a new run."""
    stream = get_stream(setup)
    if stream is None:
        return None
    if DIFFERS_AT in summary and setup.problem._old_ways.only_warns_about_data:
        return Caveat("samples", describe_unequal_copies(stream.field, summary), GIVE_A_SEED)
    # Copies within the dataset look like overlap too, so the overlap must be at least twice their fraction.
    if OVERLAP not in summary or summary[OVERLAP] < 2 * measure_copies([stream[at] for at in range(len(stream))]):
        return None
    overlap = f"about {summary[OVERLAP]:.0%} of the samples went to several workers or loaders in one pass"
    return Caveat("samples", f"{overlap}, so the shares of {stream.field} probably overlap", DIVIDE_AFTER_SHUFFLE)


def warn_about_repeats(setup: Setup, summary: Summary) -> str:
    """Return a warning if the stream ended and was restarted at other than its declared length; else ""."""
    stream = get_stream(setup)
    if stream is not None and is_divided(setup):  # each worker reads its own share of the stream
        return _warn_about_shares(setup, stream, summary)
    length = round(summary.get("data/stream_samples_max", 0))  # the samples after which the stream ended, or 0
    if stream is None or length == stream.length or not 0 < length < summary["progress/sample"]:
        return ""
    ended = f"{stream.field} ended after {length:,} of the run's {summary['progress/sample']:,} samples"
    return f"{ended}, and began again: lower the budget, or set problem.epoch_samples={length} if that is meant"


def _warn_about_shares(setup: Setup, stream: Stream, summary: Summary) -> str:
    """Return a warning if the workers' shares of a stream began again, and are not equal parts of its length; or ""."""
    division = divide_stream(setup)
    if division is None or "data/stream_samples_max" not in summary:
        return ""
    if division.resuming == "anew" and stream.is_repeatable:  # a resampled WebDataset draws new shards for each pass
        return ""
    mean = summary["data/stream_samples_mean"]
    longest = summary["data/stream_samples_max"]
    even = (stream.length or 0) / division.shares  # the size of a share if the declared length is divided equally
    if stream.length and max(abs(mean - even), abs(longest - even)) < max(1, _EVEN * even):
        return ""
    sizes = f"{mean:,.0f} samples"
    if mean != longest:
        sizes += f" on average and {longest:,.0f} at most"
    taken = f"a worker took {summary['progress/sample'] / division.shares:,.0f}"
    fix = "lower the budget, or give the workers equal shards and set problem.epoch_samples to their sum"
    return f"shares of {stream.field} began again after {sizes}, since {taken}: {fix}"
