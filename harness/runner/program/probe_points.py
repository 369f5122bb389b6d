"""Chooses the sample counts at which workers take probes; `probes.py` evaluates the probes."""

from dataclasses import replace

from harness.budget import USUAL_OBSERVATIONS, space_geometrically
from harness.core.worker.chunks import FIRST_CHUNKS
from harness.core.worker.program import Program
from harness.runner.setup import find_usual_chunk

# The chunks of all workers together have at most this fraction of the samples so far. Smaller chunks would slow real
# workers down: each call of a kernel costs as much time as some 300 updates.
PIECE = 1 / 8
FIRST_PIECES = 2 * FIRST_CHUNKS  # a native kernel has up to this many probes per epoch at first


def add_probes(program: Program, step_samples: int, resolution: float) -> Program:
    """Return a program that probes every step at first, and later whenever the samples grow by `resolution`."""
    return replace(program, probes=space_geometrically(step_samples, resolution, program.budget_samples))


def add_kernel_probes(program: Program, num_workers: int, resolution: float) -> Program:
    """Return a program with probes for a native kernel, whose model can be observed only between its calls.

    Chunks grow with the samples so far. So the workers finish theirs in turn, about one chunk apart.
    """
    num_samples = program.problem.num_samples
    chunk = find_usual_chunk(num_samples, num_workers)
    growth = min(max(resolution, 1 / USUAL_OBSERVATIONS), PIECE / num_workers)
    probes = space_geometrically(max(1, min(chunk, num_samples // FIRST_PIECES)), resolution, program.budget_samples)
    return replace(program, probes=probes, chunk=chunk, chunk_growth=growth)
