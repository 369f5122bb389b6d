"""Opens a worker's share of a divided stream (harness/problems/streams/share.py), and reports what it has read."""

from collections.abc import Sequence

from harness.core.contract.place import Place
from harness.core.measuring.measures import SKETCHES, Conclusion
from harness.core.program.program import Program
from harness.problems.streams.part import Part
from harness.problems.streams.share import PartReader, StreamShare
from harness.problems.streams.sketch import Sketch

_COMPARED_RANKS = 64  # the first ranks suffice to show a mistake in a stream, and comparing all would take long


def open_share(place: Place, program: Program) -> StreamShare:
    """Open and return a worker's share. From now on the problem's stream reads that worker's samples from it.

    A simulated worker reads the parts of all its loaders itself, and so gets the samples of a real one.
    """
    stream = program.problem.training_stream
    division = program.division
    assert stream is not None and division is not None
    index, _ = program.share(place)
    parts: Sequence[PartReader]
    if place.loaders is not None:
        parts = place.loaders.read_parts(program.loader.prefetch_factor)
    else:
        parts = [Part(stream.source, division, index, loader) for loader in range(max(1, division.loaders))]
    batch_size = max(1, program.algorithm.batch_size)
    window_samples = stream.window_samples // division.shares
    saves = program.attempt.folder is not None
    share = StreamShare(parts, stream.field, division, index, batch_size, window_samples, saves, stream.length)
    stream.shares[place.rank] = share
    return share


def report_sketches(place: Place, sketches: Sequence[Sketch]) -> None:
    """Add the hashes of the samples that a rank has read to its measures, so that the run can compare its ranks."""
    if sketches and place.rank < _COMPARED_RANKS:
        with place.clock.paused():
            hashes = {sketch.reader: sketch.finish() for sketch in sketches}
        place.measures[f"{SKETCHES}{place.rank}"] = Conclusion(hashes)
