"""Tests from outside whether the shares of a stream divide it, by the hashes of their samples.

The shares together must hold as many different samples as equally many samples of the undivided stream do. They
*overlap* if they hold fewer, since some samples go to several readers. So a stream passes if it has duplicates, if it
samples with replacement, or if it begins again. One that is randomly augmented proves nothing.

If `data=partitioned` cannot help, because the stream has no seed or the run is over, only the loss of samples from a
whole pass counts. A stream then also passes if each rank reads all of it in an order of its own.
"""

import math
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from harness.errors import UserError
from harness.problems.streams.libraries import SeededWebDataset
from harness.problems.streams.overlap import LEAST_OVERLAP
from harness.problems.streams.part import Division, Part
from harness.problems.streams.sketch import hash_samples
from harness.problems.streams.stream import Stream

DIVIDE_AFTER_SHUFFLE = "shuffle with the same seed on all ranks, and then divide the samples or files among them"
FIRST_SAMPLES = 1024  # two readers of a shuffled stream of `MOST_SAMPLES` have about ten of these in common
FIRST_S = 0.5  # the longest time for reading those of one reader
MOST_SAMPLES = 100_000  # before a run, no longer pass is read
MOST_S = 10.0  # the longest time for a proof before a run
_CHUNK = 16  # the samples between two looks at the clock
_DEVIATIONS = 5  # shares may lack this many standard deviations of samples by chance


def check_first_samples(stream: Stream, division: Division) -> None:
    """Refuse shares that overlap. More than the first samples are read only if two readers have some in common."""
    readers = _list_readers(division)
    if len(readers) < 2:
        return
    overlap = ""
    with suppress(UserError):  # the run reports a damaged sample, if it gets that far
        first, _ = _read_pass(Part(stream.source, division, *readers[0]), FIRST_SAMPLES, time.monotonic() + FIRST_S)
        last, _ = _read_pass(Part(stream.source, division, *readers[-1]), FIRST_SAMPLES, time.monotonic() + FIRST_S)
        num_common = len(set(first) & set(last))
        # If one reader repeats samples as often, the stream has few different ones, and less reading suffices.
        most_samples = MOST_SAMPLES if num_common > 2 * (len(first) - len(set(first))) else MOST_SAMPLES // 10
        if num_common:
            overlap = prove_overlap(stream, division, most_samples, MOST_S, needs_whole_pass=stream.is_unseeded)
    if overlap:
        raise UserError(overlap)


def prove_overlap(stream: Stream, division: Division, most_samples: int, most_s: float, needs_whole_pass: bool) -> str:
    """Return the sentence of an error if the shares overlap; "" if they do not, or if that cannot be proved.

    Args:
        most_samples: the most samples that are read of the undivided stream.
        most_s: the longest time for all reading.
        needs_whole_pass: whether only the loss of samples from a whole pass counts.
    """
    readers = _list_readers(division)
    with suppress(UserError):  # a stream that cannot be read proves nothing
        one_reader = replace(division, shares=1, loaders=min(division.loaders, 1))
        undivided = Part(stream.source, one_reader, share=0, loader=0)
        if isinstance(undivided.dataset, SeededWebDataset) and undivided.dataset.is_resampled:
            return ""  # its readers are meant to draw their shards independently
        whole, has_ended = _read_pass(undivided, most_samples, time.monotonic() + most_s / 2)
        share_samples = most_samples if needs_whole_pass else len(whole) // len(readers)
        parts = []
        for share, loader in readers:
            if needs_whole_pass and not has_ended:
                return ""
            deadline_s = time.monotonic() + most_s / 2 / len(readers)
            hashes, has_ended = _read_pass(Part(stream.source, division, share, loader), share_samples, deadline_s)
            parts.append(hashes)
        if not needs_whole_pass:
            return _describe_overlap(stream, whole[: sum(map(len, parts))], parts)
        if has_ended and set[int]().union(*parts) <= set(whole):
            return _describe_overlap(stream, whole, parts)
    return ""


def _describe_overlap(stream: Stream, whole: list[int], parts: Sequence[list[int]]) -> str:
    """Return a sentence on the samples that several readers get, and that they lack for it; "" if either are few."""
    counts = Counter(whole)
    readers_by_hash = Counter(sample_hash for hashes in parts for sample_hash in set(hashes))
    num_shared = sum(count > 1 for count in readers_by_hash.values())
    num_missing = len(counts) - len(readers_by_hash)
    # In random draws, the variance of the number of different samples is about the smaller of these two numbers.
    num_repeated = len(whole) - len(counts)
    num_single = sum(count == 1 for count in counts.values())
    most_by_chance = _DEVIATIONS * math.sqrt(1 + min(num_repeated, num_single))
    if min(num_shared, num_missing) <= max(LEAST_OVERLAP * len(counts), most_by_chance):
        return ""
    shared = f"{num_shared / len(counts):.0%} of its samples go to several workers or loaders"
    fix = DIVIDE_AFTER_SHUFFLE if stream.is_unseeded else f"use data=partitioned, or {DIVIDE_AFTER_SHUFFLE}"
    return f"the shares of {stream.field} overlap, so that {shared}, and {num_missing / len(counts):.0%} to none: {fix}"


def _list_readers(division: Division) -> list[tuple[int, int]]:
    """Return the share and the loader of each reader."""
    return [(share, loader) for share in range(division.shares) for loader in range(max(1, division.loaders))]


def _read_pass(part: Part, most_samples: int, deadline_s: float) -> tuple[list[int], bool]:
    """Return the hashes of a reader's first pass, and whether that pass has ended within the limits."""
    hashes: list[int] = []
    while len(hashes) < most_samples:
        chunk = part.read(min(_CHUNK, most_samples - len(hashes)))
        hashes += hash_samples(chunk.samples)
        if chunk.ends_pass:
            return hashes, True
        if time.monotonic() > deadline_s:
            break
    return hashes, False
