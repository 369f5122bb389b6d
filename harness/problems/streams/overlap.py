"""Checks after a run that the readers of a stream got the right samples, by the hashes that `sketch` has kept.

A reader is a worker or one of its loaders. Readers with the same name must get the same samples. Readers with different
names should not *overlap*, that is, read the same part of the stream. Equal samples do not prove an overlap, since a
dataset may hold duplicates. But duplicates also occur within one reader, and an overlap occurs only between readers.

An overlap goes unnoticed if it is below 5%, if the stream augments its samples at random, or if many samples are equal
anyway. It may also be missed in a run of a few steps, or of millions of samples per worker. If loaders read an
undivided stream, only their first 32 samples are compared.

An endless stream may give its files to other workers after each round through them, which may look like an overlap.
Only the first epoch is compared, so `problem.epoch_samples` should be the length of such a round.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping

WHOLE = "whole"  # the name of every reader of an undivided stream
Hashes = dict[int, tuple[int, int]]  # position -> (hash, weight); the weight is 32 if about one sample in 32 was hashed

LEAST_OVERLAP = 0.05  # a smaller fraction of equal samples may be duplicates that a dataset holds in different files
_LEAST_DIFFERING = 0.1  # a smaller fraction of hashes may differ because processors round differently


def find_first_difference(sketches: Iterable[tuple[str, Hashes]]) -> int | None:
    """Return a position at which readers with the same name got different samples; None if they seem to agree."""
    first_by_reader: dict[str, Hashes] = {}
    for reader, hashes in sketches:
        first = first_by_reader.setdefault(reader, hashes)  # later readers with this name are compared with the first
        common = first.keys() & hashes.keys()
        differing = [position for position in common if first[position][0] != hashes[position][0]]  # [0] is the hash
        if len(differing) > max(1, _LEAST_DIFFERING * len(common)):
            return min(differing)
    return None


def estimate_overlap(sketches: Mapping[str, Hashes]) -> float:
    """Return the fraction of the readers' samples that another reader got too; 0 if duplicates explain it."""
    if len(sketches) < 2:
        return 0.0
    occurrences_by_hash = defaultdict[int, list[tuple[str, int]]](list)
    for reader, hashes in sketches.items():
        for sample_hash, weight in hashes.values():
            occurrences_by_hash[sample_hash].append((reader, weight))
    num_repeated = 0  # the number of hashes that one reader got several times, which must be duplicates
    num_shared = 0  # the number of hashes that several readers got, each only once
    all_samples = 0  # an estimate of the number of samples that were read, from the weights
    shared_samples = 0  # an estimate of how many of them another reader got too
    for occurrences in occurrences_by_hash.values():
        weights = sorted(weight for _, weight in occurrences)
        all_samples += sum(weights)
        if len({reader for reader, _ in occurrences}) < len(occurrences):
            num_repeated += 1
        elif len(occurrences) > 1:
            num_shared += 1
            # A match is noticed only if both readers have hashed the sample. So each occurrence counts with its own
            # weight times the largest weight among the other occurrences.
            shared_samples += weights[-1] * (sum(weights[:-1]) + weights[-2])
    # A duplicate is `odds` times as likely to go to another reader as to the reader of its original. So duplicates
    # explain about odds * num_repeated shared hashes. The margins 4 and 3 limit false alarms to about 1 run in 10,000.
    odds = len(sketches) - 1
    most_by_chance = 4 * odds * (num_repeated + 3)
    if num_shared <= most_by_chance or shared_samples < LEAST_OVERLAP * all_samples:
        return 0.0
    return min(1.0, shared_samples / all_samples)
