"""Chooses the sample counts at which workers take probes; `probes.py` evaluates the probes."""

from dataclasses import replace

from harness.core.worker.index_sampler import chunk_size
from harness.core.worker.program import Program
from harness.runner.budget import USUAL_EPOCHS, USUAL_OBSERVATIONS, growing

# The largest gap between two probes of a native kernel, as a fraction of the samples so far. Each probe costs as much
# time as some 300 updates.
PIECE = 1 / 8
FIRST_PIECES = 64  # a native kernel has this many probes per epoch at first


def usual_chunk(num_samples: int, num_workers: int) -> int:
    """Return the chunk size of a native kernel in a run with the default budget."""
    samples = USUAL_EPOCHS * num_samples
    return chunk_size(samples, num_workers, round(samples / USUAL_OBSERVATIONS))


def with_probes(program: Program, step_samples: int, resolution: float) -> Program:
    """Return a program that probes every step at first, and later whenever the samples grow by `resolution`."""
    return replace(program, probes=growing(step_samples, resolution, program.budget_samples))


def with_kernel_probes(program: Program, num_workers: int, resolution: float) -> Program:
    """Return a program with probes for a native kernel, whose model can be observed only between its calls.

    The chunk size then does not depend on the budget, and the first chunks are cut into pieces.
    """
    num_samples, fraction = program.problem.num_samples, max(PIECE, resolution)
    chunk, least = usual_chunk(num_samples, num_workers), max(1, num_samples // (FIRST_PIECES * num_workers))
    cuts = growing(least, fraction, round(chunk / fraction)) if least < chunk else []
    early = [num_workers * each for each in cuts]
    later = [each for each in growing(chunk, resolution, program.budget_samples) if each > max(early, default=0)]
    while chunk > max(1, min(program.milestones[0], program.budget_samples // num_workers // 8)):
        chunk = -(-chunk // 2)  # halving keeps the chunk boundaries at about the same sample counts
    return replace(program, probes=[*early, *later], chunk=chunk, cuts=cuts)
