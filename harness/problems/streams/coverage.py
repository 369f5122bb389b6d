"""Proves that the shares of a stream overlap, by reading a whole pass of each share and of the undivided stream.

It is a proof only if the shares give some samples to several readers, and others to none. So a stream passes if it has
duplicates, if it samples with replacement, or if each rank reads all of it in an order of its own. A stream that is
endless, too long or randomly augmented proves nothing.
"""

import time
from collections import Counter
from contextlib import suppress
from dataclasses import replace

from harness.errors import UserError
from harness.problems.streams.libraries import SeededWebDataset
from harness.problems.streams.overlap import LEAST_OVERLAP
from harness.problems.streams.part import Division, Part, StreamSource
from harness.problems.streams.sketch import hash_samples

DIVIDE_AFTER_SHUFFLE = "shuffle with the same seed on all ranks, and then divide the samples or files among them"
FIRST_SAMPLES = 1024  # two readers of a shuffled stream of `MOST_SAMPLES` have about ten of these in common
FIRST_S = 0.5  # the longest time for reading those of one reader
MOST_SAMPLES = 100_000  # before a run, no longer pass is read
MOST_S = 10.0  # the longest time for a proof before a run
_CHUNK = 16  # the samples between two looks at the clock


def check_first_samples(source: StreamSource, division: Division) -> None:
    """Refuse shares that overlap. Whole passes are read only if two readers begin with some equal samples."""
    readers = _list_readers(division)
    if len(readers) < 2:
        return
    overlap = ""
    with suppress(UserError):  # the run reports a damaged sample, if it gets that far
        first, _ = _read_pass(Part(source, division, *readers[0]), FIRST_SAMPLES, time.monotonic() + FIRST_S)
        last, _ = _read_pass(Part(source, division, *readers[-1]), FIRST_SAMPLES, time.monotonic() + FIRST_S)
        num_repeated = first.total() - len(first)  # duplicates in the data also come twice to one reader
        if len(first.keys() & last.keys()) > 2 * num_repeated:
            overlap = prove_overlap(source, division, MOST_SAMPLES, MOST_S)
    if overlap:
        raise UserError(overlap)


def prove_overlap(source: StreamSource, division: Division, most_samples: int, most_s: float) -> str:
    """Return the sentence of an error if the shares overlap; "" if they do not, or if that cannot be proved.

    Args:
        most_samples: the length of the longest pass that is read.
        most_s: the longest time for reading all passes.
    """
    deadline_s = time.monotonic() + most_s
    readers_by_hash = Counter[int]()
    with suppress(UserError):  # a stream that cannot be read to its end proves nothing
        undivided = Part(source, replace(division, shares=1, loaders=min(division.loaders, 1)), share=0, loader=0)
        if isinstance(undivided.dataset, SeededWebDataset) and undivided.dataset.is_resampled:
            return ""  # its readers are meant to draw their shards independently
        whole, has_ended = _read_pass(undivided, most_samples, deadline_s)
        for share, loader in _list_readers(division):
            if not has_ended:
                break
            counts, has_ended = _read_pass(Part(source, division, share, loader), most_samples, deadline_s)
            readers_by_hash.update(counts.keys())
        if has_ended and readers_by_hash.keys() <= whole.keys():
            return _describe_overlap(source.field, whole, readers_by_hash)
    return ""


def _describe_overlap(field: str, whole: Counter[int], readers_by_hash: Counter[int]) -> str:
    """Return a sentence on the samples of a pass that several readers get, and that none gets; "" if either are few."""
    num_shared = sum(count == 1 and readers_by_hash[sample_hash] > 1 for sample_hash, count in whole.items())
    shared_frac = num_shared / max(1, len(whole))
    missing_frac = 1 - len(readers_by_hash) / max(1, len(whole))
    if min(shared_frac, missing_frac) <= LEAST_OVERLAP:
        return ""
    shared = f"{shared_frac:.0%} of its samples go to several workers or loaders"
    return f"the shares of {field} overlap, so that {shared}, and {missing_frac:.0%} to none: {DIVIDE_AFTER_SHUFFLE}"


def _list_readers(division: Division) -> list[tuple[int, int]]:
    """Return the share and the loader of each reader."""
    return [(share, loader) for share in range(division.shares) for loader in range(max(1, division.loaders))]


def _read_pass(part: Part, most_samples: int, deadline_s: float) -> tuple[Counter[int], bool]:
    """Return how often each hash comes in a reader's first pass, and whether that pass has ended within the limits."""
    counts = Counter[int]()
    for _ in range(0, most_samples, _CHUNK):
        chunk = part.read(_CHUNK)
        counts.update(hash_samples(chunk.samples))
        if chunk.ends_pass:
            return counts, True
        if time.monotonic() > deadline_s:
            break
    return counts, False
