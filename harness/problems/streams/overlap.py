"""Compares the hashes of the samples that the readers of a stream have got in a run (`sketch`).

Equal samples in two shares prove nothing, since a dataset may hold a sample twice. But such copies also meet within one
share, whereas shares that overlap have equal samples only in common with each other.

An overlap goes unnoticed if it is below 5%, if the stream augments its samples at random, or if many samples are equal
anyway. It may also be missed in a run of a few steps, or of millions of samples per worker. Copies of an undivided
stream that loaders read are compared only in their first 32 samples.

An endless stream that deals its files to other workers in each of its rounds may be mistaken for an overlap. Only the
first epoch is compared, so `problem.epoch_samples` should be the length of a round.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping

WHOLE = "whole"  # the name of every reader of an undivided stream
Hashes = dict[int, tuple[int, int]]  # by position: a sample's hash, and the number of samples that it stands for

_LEAST_OVERLAP = 0.05  # a smaller fraction of equal samples may be copies that a dataset holds in different files
_LEAST_DIFFERING = 0.1  # a smaller fraction of hashes may differ because processors round differently


def find_first_difference(sketches: Iterable[tuple[str, Hashes]]) -> int | None:
    """Return a position at which readers of one name got different samples; None if they seem to agree."""
    first_by_reader: dict[str, Hashes] = {}
    for reader, hashes in sketches:
        first = first_by_reader.setdefault(reader, hashes)
        common = first.keys() & hashes.keys()
        differing = [position for position in common if first[position][0] != hashes[position][0]]
        if len(differing) > max(1, _LEAST_DIFFERING * len(common)):
            return min(differing)
    return None


def estimate_overlap(sketches: Mapping[str, Hashes]) -> float:
    """Return the fraction of the readers' samples that another reader got too; 0 if copies in the data explain it."""
    if len(sketches) < 2:
        return 0.0
    occurrences_by_hash = defaultdict[int, list[tuple[str, int]]](list)
    for reader, hashes in sketches.items():
        for sample_hash, weight in hashes.values():
            occurrences_by_hash[sample_hash].append((reader, weight))
    num_repeated = 0  # the hashes that one reader has got several times
    num_shared = 0  # the hashes that several readers have got, each only once
    all_samples = 0
    shared_samples = 0
    for occurrences in occurrences_by_hash.values():
        weights = sorted(weight for _, weight in occurrences)
        all_samples += sum(weights)
        if len({reader for reader, _ in occurrences}) < len(occurrences):
            num_repeated += 1
        elif len(occurrences) > 1:
            num_shared += 1
            shared_samples += weights[-1] * (sum(weights[:-1]) + weights[-2])
    # A copy falls to one of the other readers this many times as often as to its original's. With the margins, chance
    # passes this test in about one of 10,000 runs at worst.
    odds = len(sketches) - 1
    if num_shared <= 4 * odds * (num_repeated + 3) or shared_samples < _LEAST_OVERLAP * all_samples:
        return 0.0
    return min(1.0, shared_samples / all_samples)
