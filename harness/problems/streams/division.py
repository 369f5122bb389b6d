"""Finds out how a stream divides itself, by reading its first samples as different ranks and loaders.

Two readers with the same first samples are assumed to get the same stream. A stream that differs at every reading is
assumed to divide itself if it asks for its rank or its loader's id. `coverage` and `overlap` check both assumptions.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import NamedTuple

from harness.environment.patching import patch
from harness.errors import UserError
from harness.problems.streams.libraries import (
    SeededWebDataset,
    count_undivided_files,
    has_cut,
    has_shuffle_buffer,
    has_slice,
    is_of_datasets,
)
from harness.problems.streams.part import Division, Part, Resuming, StreamSource, Way
from harness.problems.streams.samples import Fingerprint
from harness.problems.streams.share import describe_empty_share

GIVE_A_SEED = "give its generator or its shuffle a seed where the stream is made, or draw from the global generators"
_COMPARED = 32  # the number of first samples that are compared
REPETITIONS = 3  # an unseeded shuffle of a few files often begins with the same one


class _ProbedPart(NamedTuple):
    """A `Part` that has read its first samples, and what its dataset did meanwhile."""

    part: Part
    first: list[Fingerprint]  # the fingerprints of these samples
    asks_for_rank: bool  # whether the dataset has read its rank, from the process group or the variable RANK
    has_state: bool  # whether it can save its position
    draws: bool  # whether it has drawn from the global generators after its first sample

    def matches(self, other: _ProbedPart) -> bool:
        return len(self.first) == len(other.first) and all(
            map(Fingerprint.matches, self.first, other.first, strict=True)
        )


def find_division(source: StreamSource, is_repeatable: bool, workers: int, shares: int, loaders: int) -> Division:
    """Return how to divide a stream into shares. One that does not divide itself among loaders gets a single loader.

    Raises:
        UserError: if different workers would get the same samples, or the ranks of a replica different ones.
    """
    division = Division(way="rank", shares=shares, loaders=min(loaders, 1))  # a first guess, which is corrected below
    dry_run = _try_part(source, division, share=0, loader=0)
    unseeded = f"{source.field} differs each time that it is made"
    if workers > shares:  # several ranks split one model, and read the same share
        repetitions = (_try_part(source, division, share=0, loader=0) for _ in range(REPETITIONS))
        if not is_repeatable or not all(map(dry_run.matches, repetitions)):
            raise UserError(f"{unseeded}, and the ranks that split a model need equal samples: {GIVE_A_SEED}")
    if not is_repeatable and is_of_datasets(dry_run.part.dataset) and max(shares, loaders) > 1:
        raise UserError(f"{unseeded}, so its readers may not agree on the order of its shards: {GIVE_A_SEED}")
    if shares > 1:
        way = _compare_ways(source, division, dry_run) if is_repeatable else _guess_way(source, division, dry_run)
        division = replace(division, way=way)
    if loaders > 1 and _divides_among_loaders(source, replace(division, loaders=loaders), is_repeatable):
        division = replace(division, loaders=loaders)
    # The flags below describe the dataset that a worker reads. If a library splits it, the dry run's is still unsplit.
    dataset = Part(source, division, share=0, loader=0).dataset if division.way == "library" else dry_run.part.dataset
    return replace(
        division,
        resuming=_choose_resuming(dry_run, is_repeatable),
        draws=dry_run.draws,
        loses_buffer=has_shuffle_buffer(dataset),
        undivided_files=count_undivided_files(dataset),
        has_cut=has_cut(dataset),
        has_slice=has_slice(dataset),
    )


def _compare_ways(source: StreamSource, division: Division, dry_run: _ProbedPart) -> Way:
    """Return the first `Division.way` with which the first and the last share begin with different samples."""
    has_library = isinstance(dry_run.part.dataset, SeededWebDataset) or is_of_datasets(dry_run.part.dataset)
    ways: list[Way] = ["rank", "library", "worker_info"] if has_library else ["rank", "worker_info"]
    for way in ways:
        tried = replace(division, way=way)
        first = dry_run if way == "rank" else _try_part(source, tried, share=0, loader=0)  # `dry_run` has tried "rank"
        asks_for_loader = first.part.info is not None and first.part.info.gave_id
        ignores_rank = way == "rank" and not first.asks_for_rank
        if ignores_rank or (way == "worker_info" and not asks_for_loader):
            continue  # the dataset never reads the number that tells shares apart, so they could differ only by chance
        last = _try_part(source, tried, share=division.shares - 1, loader=0)
        if not last.first:
            raise UserError(describe_empty_share(source.field, division.shares - 1, division.shares))
        if not first.matches(last):
            return way
    effect = "with data=sharded all workers would train on the same samples"
    fix = "use data=partitioned, or let it choose its files by torch.distributed.get_rank() and get_world_size()"
    raise UserError(f"{source.field} does not divide itself, so {effect}: {fix}")


def _guess_way(source: StreamSource, division: Division, dry_run: _ProbedPart) -> Way:
    """Return `Division.way` for a stream that differs at every reading, by whether it asks for its rank or loader."""
    if isinstance(dry_run.part.dataset, SeededWebDataset):
        return "library"
    if dry_run.asks_for_rank:
        return "rank"
    if _divides_among_loaders(source, replace(division, way="worker_info"), is_repeatable=False):
        return "worker_info"
    fault = f"{source.field} differs each time that it is made and does not divide itself"
    fix = f"let it choose its files by torch.distributed.get_rank(), or {GIVE_A_SEED}"
    raise UserError(f"{fault}, so workers would repeat each other's samples: {fix}")


def _divides_among_loaders(source: StreamSource, division: Division, is_repeatable: bool) -> bool:
    """Return whether the dataset asks for its loader's id and, if repeatable, gives two loaders different samples."""
    first = _try_part(source, division, share=0, loader=0)
    assert first.part.info is not None
    if first.part.info.gave_id and is_repeatable:
        return not first.matches(_try_part(source, division, share=0, loader=1))
    return first.part.info.gave_id


def _choose_resuming(dry_run: _ProbedPart, is_repeatable: bool) -> Resuming:
    dataset = dry_run.part.dataset
    if dry_run.has_state:
        return "state"
    if not is_repeatable or (isinstance(dataset, SeededWebDataset) and dataset.is_resampled):
        return "anew"
    return "pass" if hasattr(dataset, "set_epoch") else "start"


def _try_part(source: StreamSource, division: Division, share: int, loader: int) -> _ProbedPart:
    """Read the first samples that one loader of one share would get."""
    with _watch_environment() as variables:
        part = Part(source, division, share, loader)
        if part.info is not None:
            part.info.seed = source.seed  # with a seed per loader, random augmentation would look like a division
        samples = part.read(1).samples  # this begins the pass, so an iterator exists, and any first shuffle is done
        has_state = part.has_state
        generators = part.generators
        if samples:
            samples += part.read(_COMPARED - 1).samples
    asks_for_rank = part.group.gave_rank or "RANK" in variables
    return _ProbedPart(
        part, list(map(Fingerprint.of, samples)), asks_for_rank, has_state, part.has_drawn_since(generators)
    )


@contextmanager
def _watch_environment() -> Iterator[set[str]]:
    """Collect the names of the environment variables that a block reads from `os.environ`."""
    names = set()
    original = type(os.environ).__getitem__

    def get_variable(environment: os._Environ[str], name: str) -> str:
        names.add(name)
        return original(environment, name)

    with patch(type(os.environ), "__getitem__", get_variable):
        yield names
