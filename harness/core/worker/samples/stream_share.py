"""Opens a worker's share of a divided stream (harness/problems/streams/share.py)."""

from collections.abc import Sequence

from harness.core.contract.place import Place
from harness.core.program.program import Program
from harness.problems.streams.part import Part
from harness.problems.streams.share import PartReader, StreamShare


def open_share(place: Place, program: Program) -> StreamShare:
    """Return a worker's share, which the problem's stream reads from now on for the worker's sample indices.

    A simulated worker reads the parts of all its loaders itself, and so gets the samples of a real one.
    """
    stream = program.problem.training_stream
    division = program.division
    assert stream is not None and division is not None
    index = program.share(place)[0]
    parts: Sequence[PartReader]
    if place.loaders is not None:
        parts = place.loaders.read_parts(program.loader.prefetch_factor)
    else:
        parts = [Part(stream.source, division, index, loader) for loader in range(max(1, division.loaders))]
    batch_size = max(1, program.algorithm.batch_size)
    kept = stream.window_samples // division.shares
    share = StreamShare(parts, stream.field, division, index, batch_size, kept, program.attempt.folder is not None)
    stream.shares[place.rank] = share
    return share
