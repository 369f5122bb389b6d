"""Chooses the sample counts of probes: extra evaluations that locate a run's target (`evaluation/probes.py`).

A native kernel (a compiled training loop) processes a chunk of samples in each call, and can be observed only between
chunks. A run with smaller steps, whose baseline is such a kernel, takes its probes at the same counts, so that equal
curves reach the target at equal counts.
"""

import math
import sys
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import replace

from harness.budget import USUAL_OBSERVATIONS, space_geometrically
from harness.core.program.program import Program
from harness.core.worker.samples.chunks import FIRST_CHUNKS, Chunking, ChunkSize
from harness.runner.setup import Setup, find_usual_chunk
from harness.tuning.trials import Trial

# The chunks of all workers together have at most this fraction of the samples so far. Smaller chunks would slow real
# workers down: each call of a kernel costs as much time as some 300 updates.
PIECE = 1 / 8
FIRST_PIECES = 2 * FIRST_CHUNKS  # a native kernel has up to this many probes per epoch at first


def plan_probes(setup: Setup, program: Program, resolution: float) -> Program:
    """Return a program with its probes. Evaluation points move to them, unless their places matter to the user."""
    if setup.algorithm.releases_gil(setup.problem):
        program = add_kernel_probes(program, setup.num_workers, resolution)
    elif _has_smaller_steps_than_baseline(setup):
        program = _add_baseline_probes(program, setup.step_samples, resolution)
    else:
        program = add_probes(program, setup.step_samples, resolution)
    if setup.trial is not None:
        return _keep_probes_of_trial(program, setup.trial, setup.step_samples)
    budget = setup.settings.budget
    is_chosen = budget.has_even_rows and budget.observations != USUAL_OBSERVATIONS  # the user has chosen the points
    if is_chosen or budget.patience is not None or program.steering_metrics:
        return program
    return _move_rows_to_probes(program)


def add_probes(program: Program, step_samples: int, resolution: float) -> Program:
    """Return a program that probes every step at first, and later whenever the samples grow by `resolution`."""
    return replace(program, probes=space_geometrically(step_samples, resolution, program.budget_samples))


def add_kernel_probes(program: Program, num_workers: int, resolution: float) -> Program:
    """Return a program with probes for a native kernel, whose model can be observed only between its calls.

    Chunks grow with the samples so far. So the workers finish their chunks in turn, about one chunk apart.
    """
    num_samples = program.problem.num_samples
    chunk = find_usual_chunk(num_samples, num_workers)
    growth = min(1 / USUAL_OBSERVATIONS, PIECE / num_workers)  # a chunk's size, as a fraction of the samples so far
    first_probe = max(1, min(chunk, num_samples // FIRST_PIECES))
    probes = space_geometrically(first_probe, resolution, program.budget_samples)
    if num_workers == 1:  # the chunks of a single worker are known in advance; no budget shortens the last ones here
        rule = Chunking(num_samples, budget=sys.maxsize, num_workers=1, growth=growth, piece=chunk)
        probes = _move_to_chunk_ends(probes, ChunkSize(chunk, rule))
    probes = [samples for samples in probes if samples <= program.budget_samples]
    return replace(program, probes=probes, chunk=chunk, chunk_growth=growth)


def _add_baseline_probes(program: Program, step_samples: int, resolution: float) -> Program:
    """Return a program that probes its first minibatch, and then the steps at which a sequential kernel is probed."""
    steps = {math.ceil(samples / step_samples) for samples in add_kernel_probes(program, 1, resolution).probes}
    if step_samples > 1:
        steps.add(1)
    return replace(program, probes=[step * step_samples for step in sorted(steps)])


def _keep_probes_of_trial(program: Program, trial: Trial, step_samples: int) -> Program:
    """Return a program without the probes that a trial does not need, and with one at its hurdle."""
    num_samples = program.problem.num_samples
    probes = {samples for samples in program.probes if samples >= trial.first_epochs * num_samples}
    if trial.hurdle is not None and not program.algorithm.releases_gil(program.problem):
        probes.add(step_samples * max(1, math.ceil(trial.hurdle[0] * num_samples / step_samples)))
    return replace(program, probes=sorted(samples for samples in probes if samples <= program.budget_samples))


def _move_rows_to_probes(program: Program) -> Program:
    """Move each evaluation point onto a probe if the two are each other's nearest, so that they share a snapshot.

    Probes never move, so that the time to the target does not depend on the history. Nor do the first and last point.
    """
    milestones = list(program.milestones)
    for number in range(1, len(milestones) - 1):
        probe = _find_nearest(program.probes, program.milestones[number])
        if _find_nearest(program.milestones, probe) == program.milestones[number]:
            milestones[number] = probe
    return replace(program, milestones=milestones)


def _has_smaller_steps_than_baseline(setup: Setup) -> bool:
    """Return whether a run has smaller steps than the chunks of the kernel of its baseline."""
    problem = setup.problem
    first_chunk = min(find_usual_chunk(problem.num_samples, 1), problem.num_samples // FIRST_CHUNKS)
    return problem.kernel is not None and setup.hardware.runs_kernels and setup.step_samples < first_chunk


def _move_to_chunk_ends(points: list[int], chunks: ChunkSize) -> list[int]:
    """Return the sample counts at which a single worker ends the chunks that contain these points."""
    ends = [0]
    for point in points:
        end = ends[-1]
        while end < point:
            size = chunks.after(end)  # the size of the next chunk; as an int, `chunks` is the largest size
            num_chunks = math.ceil((point - end) / size) if size == int(chunks) else 1  # skip all equal chunks at once
            end += size * num_chunks
        ends.append(end)
    return sorted(set(ends[1:]))


def _find_nearest(points: Sequence[int], samples: int) -> int:
    """Return the point of an increasing sequence that is nearest to a sample count; that count if there is none."""
    after = bisect_left(points, samples)
    return min(points[max(0, after - 1) : after + 1], key=lambda point: abs(point - samples), default=samples)
