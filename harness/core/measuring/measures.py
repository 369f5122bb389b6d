"""The values that workers measure during a run, and the statistics of them that the summary reports."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from harness.core.measuring.tally import Tally, count_values, has_histogram
from harness.errors import UserError
from harness.problems.streams.overlap import WHOLE, Hashes, estimate_overlap, find_first_difference

Measures = Mapping[str, Any]  # maps a key of docs/reference/metrics.md to a `Tally`, a list or a `Conclusion`
# These are prefixes, to which a rank appends its number to get keys of its own. `_merge_keys_of_ranks` combines them.
CHECKSUMS = "checksums of rank "  # the checksums of its parameters, which should be equal on all ranks
USERS_SUMMARY = "wandb.summary of rank "  # the values that the user's code has put into `wandb.summary`
SKETCHES = "sketches of rank "  # the hashes of the samples that it has read from a stream
LOSS_WARNING = "loss warning of rank "  # a warning that a term of the loss lacks a weight
PLAN_WARNING = "plan warning of rank "  # a warning that the tensor plan may no longer fit
FINAL_TEST = "final test"  # the workers' metrics on the whole test set, or the text of an error; no key of the summary
# These are keys of the run's summary.
OVERLAP = "data/overlap"  # the estimated fraction of a divided stream's samples that several readers got
DIFFERS_AT = "data/differs_at"  # the position at which readers of the same stream got different samples
UNWEIGHTED = "run/unweighted_loss"  # the first `LOSS_WARNING`
UNCHECKED_PLAN = "run/unchecked_plan"  # the first `PLAN_WARNING`
UNEQUAL = "run/unequal_parameters"  # the parameters whose `CHECKSUMS` differ
LOST_STATE = "run/lost_state"  # the state of users' parts that a resume could not restore
SHARED_STATE = "run/shared_state"  # the class attributes of users' parts that training has changed


@dataclass(frozen=True)
class Conclusion:
    """A single value, set by `worker.conclude`, that the summary reports unchanged."""

    value: Any


def check_kind(measures: Measures, key: str, kind: type) -> None:
    """Raise a UserError if a key is used with both `Worker.measure` (`kind` Tally) and `conclude` (Conclusion)."""
    is_concluding = kind is Conclusion
    if key in measures and isinstance(measures[key], Conclusion) != is_concluding:
        raise UserError(f"{key!r} is recorded by both worker.measure and worker.conclude: use one of them, or two keys")


def copied(measures: Measures) -> Measures:
    """Return a copy of the measures that later measurements do not change."""
    copies = dict(measures)
    for key, measure in copies.items():
        if isinstance(measure, Tally):
            copies[key] = Tally(measure.pairs, list(measure.recent))
        elif isinstance(measure, list):
            copies[key] = list(measure)
    return copies


def so_far(measures: Sequence[Measures]) -> list[Measures]:
    """Return the conclusions of all ranks, and the measures that every measuring rank has recorded.

    This summarizes a run that has not finished.

    >>> so_far([{"sync": [1.0], "wait": [2.0]}, {"sync": [3.0]}, {}])
    [{'sync': [1.0]}, {'sync': [3.0]}]
    """
    key_sets = []  # the keys of each rank that has measured anything
    for of_rank in measures:
        if any(isinstance(value, list | Tally) for value in of_rank.values()):
            key_sets.append(set(of_rank))
    common = set.intersection(*key_sets) if key_sets else set()
    return [_select_measures(of_rank, common) for of_rank in measures if of_rank]


def _select_measures(measures: Measures, keys: set[str]) -> Measures:
    return {key: value for key, value in measures.items() if key in keys or isinstance(value, Conclusion)}


def distributions(measures: Sequence[Measures]) -> dict[str, Any]:
    """Return mean, 95th percentile and maximum of every measure over all ranks, given one mapping per rank.

    Integer measures also get a histogram of 0, 1, 2, ... if all values are in [0, `tally.MOST_BINS`). Conclusions are
    returned unchanged, except that `CHECKSUMS` become the names of the parameters that differ between ranks.
    `SKETCHES` are compared too. If several ranks have the same kind of warning, or have set the same key of
    `wandb.summary`, the first rank's value counts.

    Raises:
        UserError: if two ranks set the same key with `worker.conclude`, since only one value would be kept.

    >>> distributions([{"async/staleness": [0, 1]}, {"async/staleness": [3]}])["async/staleness_hist"]
    [1, 1, 0, 1]
    """
    summary: dict[str, Any] = {}
    for of_rank in measures:
        conclusions = {key: value for key, value in of_rank.items() if isinstance(value, Conclusion)}
        for key, conclusion in conclusions.items():
            if key in summary:
                fix = "use one rank, or worker.measure"
                raise UserError(f"{key!r} is recorded by worker.conclude on several ranks: {fix}")
            summary[key] = conclusion.value
    all_keys = set[str]().union(*measures)
    for key in sorted(all_keys - set(summary)):  # the keys that are no conclusions
        values, counts = count_values(of_rank[key] for of_rank in measures if key in of_rank)
        if len(values):
            # The values ascend, so this is the first one at which the running count reaches 95% of the total.
            p95 = values[np.searchsorted(100 * np.cumsum(counts), 95 * counts.sum())]
            mean = np.average(values.astype(float), weights=counts)
            summary |= {f"{key}_mean": float(mean), f"{key}_p95": p95.item(), f"{key}_max": values[-1].item()}
            if has_histogram(values):
                summary[f"{key}_hist"] = np.bincount(values, counts).astype(np.int64).tolist()
    return _merge_keys_of_ranks(summary)


def _merge_keys_of_ranks(summary: dict[str, Any]) -> dict[str, Any]:
    """Replace the keys that name a rank, such as those of `CHECKSUMS`, by keys for the whole run."""
    for values in _pop_prefixed(summary, USERS_SUMMARY):
        summary = values | summary  # a key that is in the summary already keeps its value
    replicas = _pop_prefixed(summary, CHECKSUMS)
    unequal = []
    for checksums in replicas:
        unequal += [name for name in checksums if checksums[name] != replicas[0].get(name)]
    if unequal:
        summary[UNEQUAL] = list(dict.fromkeys(unequal))  # each name once
    for prefix, key in ((LOSS_WARNING, UNWEIGHTED), (PLAN_WARNING, UNCHECKED_PLAN)):
        for warning in _pop_prefixed(summary, prefix):
            summary.setdefault(key, warning)
    sketches: list[tuple[str, Hashes]] = []  # (reader, hashes), for each worker or loader that has read a stream
    for hashes_by_reader in _pop_prefixed(summary, SKETCHES):
        sketches += hashes_by_reader.items()
    return summary | _compare_sketches(sketches)


def _pop_prefixed(summary: dict[str, Any], prefix: str) -> list[Any]:
    return [summary.pop(key) for key in list(summary) if key.startswith(prefix)]


def _compare_sketches(sketches: list[tuple[str, Hashes]]) -> dict[str, Any]:
    """Return the summary's keys for a stream that was read wrongly, or {}. `WHOLE` names readers of all of it."""
    position = find_first_difference(sketches)
    if position is not None:
        return {DIFFERS_AT: position}
    overlap = estimate_overlap({reader: hashes for reader, hashes in sketches if reader != WHOLE})
    return {OVERLAP: overlap} if overlap else {}
